//! One test's installation, set up as `docs/guides/deployment.md` describes: a project
//! folder with its profile (`countersign.toml`) and secret files, a database, a topic, and an HTTPS
//! server that receives the events of the subscription `billing`.

use crate::authority::Authority;
use crate::https::Https;
use crate::services::{BROKER, POSTGRES, SECRET, execute};
use crate::wait_until;
use rcgen::ExtendedKeyUsagePurpose::ClientAuth;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use std::fs::{self, File};
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};

/// The exit code of `preflight` when a check fails.
const EXIT_UNHEALTHY: i32 = 7;

pub(crate) struct Deployment {
    /// The name of the database and of the topic.
    pub(crate) name: &'static str,
    binary: String,
    pub(crate) https: Https,
    folder: tempfile::TempDir,
}

impl Deployment {
    /// Creates the topic, an empty database and the project's files.
    pub(crate) fn empty(name: &'static str) -> Self {
        let binary = std::env::var("COUNTERSIGN_TEST_DEPLOYABLE").expect(
            "this test needs the deployable binary; run it with \
             `cargo xtask test --test production`",
        );
        let deployment =
            Self { name, binary, https: Https::start(), folder: tempfile::tempdir().unwrap() };

        BROKER.create_topic(name, "delete");
        execute(&POSTGRES.superuser_url, &format!("CREATE DATABASE {name} OWNER owner"));
        deployment.run("init .");
        deployment.run("contracts lock");
        deployment.secret("system-cas", &deployment.https.ca);
        deployment.configure(&deployment.plain("plain"), "");
        deployment
    }

    /// Also migrates the database as its owner, and grants each role to a separate user.
    pub(crate) fn new(name: &'static str) -> Self {
        let deployment = Self::empty(name);
        let owner = POSTGRES.url("owner", name);
        deployment.run(&format!("migrate --database {}", deployment.secret("owner", &owner)));

        for (user, roles) in [
            ("app", "countersign_business"),
            ("relay", "countersign_relay, countersign_consumer"),
            ("operator", "countersign_operator"),
        ] {
            execute(
                &owner,
                &format!("CREATE ROLE {name}_{user} LOGIN PASSWORD '{SECRET}' IN ROLE {roles}"),
            );
        }
        deployment
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    /// Writes a secret file and returns its reference.
    pub(crate) fn secret(&self, name: &str, text: &str) -> String {
        testkit::replace_file(self.path(name), text);
        format!("secret://file{}", self.path(name).display())
    }

    fn database_url(&self, user: &str) -> String {
        POSTGRES.url(&format!("{}_{user}", self.name), self.name)
    }

    /// Writes the profile. `kafka` is the body of `[kafka]`; `subscription` continues
    /// `[subscriptions.billing]`.
    pub(crate) fn configure(&self, kafka: &str, subscription: &str) {
        let [relay, operator] =
            ["relay", "operator"].map(|user| self.secret(user, &self.database_url(user)));
        let signing = self.secret("signing", "MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSw");
        let (topic, url) = (self.name, &self.https.url);
        let profile = format!(
            "environment = 'production'\nruntime-directory = 'run'\n\
             database = '{relay}'\noperators.database = '{operator}'\npostgres.shared-users = true\n\
             [kafka]\n{kafka}\n\
             [destinations.shop-events]\ntopic = '{topic}'\nminimum-in-sync-replicas = 1\n\
             [subscriptions.billing]\ndestination = 'shop-events'\ncontracts = ['shop.order.placed']\n\
             url = '{url}/events'\nsecret = '{signing}'\n{subscription}\n"
        );
        testkit::replace_file(self.path("countersign.toml"), profile);
    }

    pub(crate) fn edit_profile(&self, from: &str, to: &str) {
        let file = self.path("countersign.toml");
        let text = fs::read_to_string(&file).unwrap();
        assert!(text.contains(from), "{from}");
        testkit::replace_file(file, text.replace(from, to));
    }

    /// The keys that reach and verify one of the broker's listeners.
    pub(crate) fn listener(&self, port: u16) -> String {
        format!("brokers = ['localhost:{port}']\nca = '{}'\n", self.secret("ca", &BROKER.ca.pem))
    }

    /// The `[kafka]` keys of a user name and its password.
    pub(crate) fn user(&self, name: &str) -> String {
        format!(
            "username = '{}'\npassword = '{}'\n",
            self.secret("username", name),
            self.secret("password", SECRET)
        )
    }

    /// A `[kafka]` body for SASL/PLAIN over TLS.
    pub(crate) fn plain(&self, user: &str) -> String {
        self.listener(BROKER.sasl_port) + "mechanism = 'PLAIN'\n" + &self.user(user)
    }

    /// A `[kafka]` body for OAUTHBEARER, as the client `relay`.
    pub(crate) fn oauth(&self) -> String {
        format!(
            "{}mechanism = 'OAUTHBEARER'\noauth.token-url = '{}/token'\noauth.scopes = ['kafka']\n{}",
            self.listener(BROKER.sasl_port),
            self.https.url,
            self.oauth_client("relay")
        )
    }

    /// The keys of an OAuth client's credentials. Its secret is in the file `NAME.secret`.
    pub(crate) fn oauth_client(&self, name: &str) -> String {
        let id = self.secret(&format!("{name}.id"), name);
        let secret = self.secret(&format!("{name}.secret"), SECRET);
        format!("oauth.client-id = '{id}'\noauth.client-secret = '{secret}'\n")
    }

    /// A `[kafka]` body with a new client certificate that `issuer` signs.
    pub(crate) fn mutual_tls(&self, issuer: &Authority) -> String {
        let (certificate, key) = issuer.issue("relay", ClientAuth);
        let (certificate, key) =
            (self.secret("certificate", &certificate), self.secret("key", &key));
        format!(
            "{}certificate = '{certificate}'\nkey = '{key}'\n",
            self.listener(BROKER.mutual_tls_port)
        )
    }

    /// The environment has fake AWS keys and nothing of the developer's.
    fn command(&self, arguments: &str) -> Command {
        let mut command = Command::new(&self.binary);
        command
            .args(arguments.split(' '))
            .current_dir(&self.folder)
            .env_clear()
            .env("HOME", self.folder.path())
            .env("USER", "tester")
            .env("SSL_CERT_FILE", self.path("system-cas"))
            .env("AWS_EC2_METADATA_DISABLED", "true")
            .env("AWS_ACCESS_KEY_ID", "AKIDEXAMPLE")
            .env("AWS_SECRET_ACCESS_KEY", SECRET);
        command
    }

    /// Returns the exit code and the output, which must not contain a secret.
    pub(crate) fn output(&self, arguments: &str) -> (Option<i32>, String) {
        let output = self.command(arguments).output().unwrap();
        let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        assert_no_secret(&text);
        (output.status.code(), text)
    }

    #[track_caller]
    pub(crate) fn run(&self, arguments: &str) -> String {
        let (code, text) = self.output(arguments);
        assert_eq!(code, Some(0), "{arguments}: {text}");
        text
    }

    /// Asserts that preflight reports a failed check (marked `!`) that contains all of `parts`.
    #[track_caller]
    pub(crate) fn assert_preflight_reports(&self, parts: &[&str]) {
        let (code, text) = self.output("preflight");
        let found = text
            .lines()
            .any(|line| line.starts_with('!') && parts.iter().all(|part| line.contains(part)));
        assert!(found && code == Some(EXIT_UNHEALTHY), "expected {parts:?}, got {code:?}:\n{text}");
    }

    /// Publishes the contracts, passes preflight and starts `serve`.
    pub(crate) fn start(&self) -> Relay {
        self.run("contracts publish");
        self.run("preflight");
        self.serve()
    }

    pub(crate) fn serve(&self) -> Relay {
        let log = self.path("serve.log");
        let child = self
            .command("serve")
            .stdout(Stdio::null())
            .stderr(File::create(&log).unwrap())
            .spawn()
            .unwrap();
        Relay { child, log }
    }

    /// The running process's description of itself, or null if there is none.
    pub(crate) fn describe(&self) -> Value {
        let (_, text) = self.output("describe --json");
        serde_json::from_str(text.lines().next().unwrap_or_default()).unwrap_or_default()
    }

    /// Appends events for the customers `PREFIX-1` to `PREFIX-COUNT`.
    pub(crate) fn append(&self, prefix: &str, count: u32) {
        let append = |n| {
            format!(
                r#"SELECT countersign.append('shop.order.placed', '{prefix}-{n}', '{{"customer": "{prefix}-{n}", "total": "1", "lines": []}}');"#
            )
        };
        execute(&self.database_url("app"), &(1..=count).map(append).collect::<String>());
    }

    #[track_caller]
    pub(crate) fn await_received(&self, prefix: &str, count: u32) {
        wait_until(&format!("the service received every {prefix} event"), || {
            (1..=count).all(|n| self.https.state().received.contains(&format!("{prefix}-{n}")))
        });
    }

    /// Appends five events, and waits until the subscriber has them.
    #[track_caller]
    pub(crate) fn assert_delivers(&self, prefix: &str) {
        self.append(prefix, 5);
        self.await_received(prefix, 5);
    }
}

/// A `serve` process, killed on drop.
pub(crate) struct Relay {
    child: Child,
    log: PathBuf,
}

impl Relay {
    pub(crate) fn log(&self) -> String {
        fs::read_to_string(&self.log).unwrap()
    }

    #[track_caller]
    pub(crate) fn await_log(&self, parts: &[&str]) {
        wait_until(&format!("a log line contains {parts:?}"), || {
            self.log().lines().any(|line| parts.iter().all(|part| line.contains(part)))
        });
    }

    pub(crate) fn reload(&self) {
        kill_process(Pid::from_child(&self.child), Signal::HUP).unwrap();
    }

    /// Asserts a clean shutdown and a log without secrets.
    pub(crate) fn stop(mut self) {
        kill_process(Pid::from_child(&self.child), Signal::TERM).unwrap();
        wait_until("the relay exits", || self.child.try_wait().unwrap().is_some());
        assert!(self.child.wait().unwrap().success());
        assert_no_secret(&self.log());
    }
}

impl Drop for Relay {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
        // The test harness shows this only for a failed test.
        eprintln!("{}", self.log());
    }
}

fn assert_no_secret(text: &str) {
    // The last two begin a JWT and an MSK token.
    for secret in [SECRET, "PRIVATE KEY", "eyJhbGci", "aHR0cHM6"] {
        assert!(!text.contains(secret), "{secret} leaked: {text}");
    }
}
