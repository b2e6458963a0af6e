//! While it runs NATS operations, `serve` must pick up new credentials and server addresses without
//! a restart, even after the old ones have stopped working. Its readiness shows whether it is
//! connected, and it logs rejected credentials once. `operation start` picks up a renewed
//! credentials file when it reconnects.
//!
//! A `Site` is a copy of the example with its own NATS server. Its operation `inspect` asks three
//! peers, and is decided once two have approved.

use super::{INPUT, Serve, Site, get};
use crate::bundle;
use crate::issuer::Issuer;
use crate::server::{Nats, VERSIONS, until};
use serde_json::{Value, json};

// Files of the example bundle, `examples/plant`, of which each test has a copy.
// An edit `[file, old, new]` replaces the first occurrence of `old` in the file.
const PLANNER: &str = "planner/asyncapi/asyncapi.yaml";

/// The version and the checksums of the newest tested NATS server.
const NEWEST_SERVER: (&str, &str) = VERSIONS[1];

const EXIT_SUCCESS: i32 = 0;

/// A peer's approval of an operation. `branch`, `attempt` and `fence` identify the request that it
/// answers, which is the first to that peer.
fn approval(operation_id: Value, peer: &str) -> String {
    json!({"op": operation_id, "branch": peer, "attempt": 1, "peer": peer, "fence": 1, "approved": true}).to_string()
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Readiness {
    Ready,
    Unready,
}

#[test]
fn serve_follows_new_credentials_servers_and_databases_while_the_old_ones_are_dead() {
    let (site, [port]) = (Site::new(&[]), testkit::ports::reserve());
    site.provision();
    let write = |name: &str, text: &str| {
        let file = site.plant.folder().with_file_name(name);
        testkit::replace_file(&file, text);
        file.display().to_string()
    };

    // The operations are stored in PostgreSQL, whose URL is in a secret file.
    let (runtime, name) =
        (tokio::runtime::Runtime::new().unwrap(), testkit::unique_name("executor"));
    let admin = testkit::postgres::url(&testkit::postgres::server(), &name);
    let execute = |sql: String| runtime.block_on(testkit::postgres::execute(&admin, &sql));
    let url = |password: &str| testkit::postgres::with_login(&admin, &name, password);
    runtime.block_on(testkit::postgres::create_migrated(&name));
    execute(format!("CREATE ROLE {name} LOGIN PASSWORD 'first' IN ROLE countersign_executor"));

    let database = write("database", &url("first"));
    let configure = |server: &Nats, login: &str| {
        let text = format!(
            "environment = 'development'\nmetrics.listen = '127.0.0.1:{port}'\n[nats]\nbundle = 'plant'\n\
             servers = ['{}']\ngroups.day.peers = ['ada', 'bob', 'cyd']\ndatabase = 'secret://file{database}'\n{login}",
            server.url()
        );
        write("countersign.toml", &text);
    };

    let wait_until_serve_is = |readiness: Readiness| {
        let is_ready = readiness == Readiness::Ready;
        until("the readiness changes", || {
            get(port, "/livez")?;
            (get(port, "/readyz").is_some() == is_ready).then_some(())
        })
    };

    // Two provisioned servers accept both a password and an NKey.
    let key = nkeys::KeyPair::new_user();
    let users = json!([{"user": "ops", "password": "current"}, {"nkey": key.public_key()}]);
    let [first, second] = [(); 2]
        .map(|()| Nats::configured(NEWEST_SERVER, &format!("authorization {{ users: {users} }}")));
    for server in [&first, &second] {
        let url = server.url().replace("//", "//ops:current@");
        let arguments = ["provision", "plant", "--apply", "--value=peer=ada", "--server", &url];
        assert_eq!(bundle(&site.plant, &arguments).code, Some(0));
    }

    // `serve` starts with a wrong NATS password, which is then corrected.
    let password = write("password", "revoked");
    configure(&first, &format!("user = 'ops'\npassword = 'secret://file{password}'"));
    let log = std::fs::File::create(site.plant.folder().with_file_name("log")).unwrap();

    // Only a build with the feature `qualification` lets a test shorten the reload interval.
    testkit::require_qualification();
    let mut serve = site.command(&["serve"]);
    serve.env("COUNTERSIGN_TEST_MAX_INTERVAL_MS", "300").env_remove("RUST_LOG");
    let _serve = Serve(serve.stderr(log).spawn().unwrap());
    wait_until_serve_is(Readiness::Unready);
    write("password", "current");
    wait_until_serve_is(Readiness::Ready);

    // The first server stops. The profile moves to the second, at first with an unknown NKey.
    drop(first);
    wait_until_serve_is(Readiness::Unready);
    write("user.nk", &nkeys::KeyPair::new_user().seed().unwrap());
    configure(&second, "nkey-file = 'user.nk'");
    site.wait_for_log("stay in use: cannot connect to the NATS server: the login to NATS failed");
    write("user.nk", &key.seed().unwrap());
    wait_until_serve_is(Readiness::Ready);

    // The database password changes before the secret file does.
    execute(format!("ALTER ROLE {name} PASSWORD 'second'"));
    execute(format!(
        "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE usename = '{name}'"
    ));
    wait_until_serve_is(Readiness::Unready);
    write("database", &url("second"));
    wait_until_serve_is(Readiness::Ready);

    // The second server stops too. On a third, without a login, `serve` decides an operation
    // after the two approvals that it needs.
    drop(second);
    configure(&site.nats, "");
    let start = ["start", "inspect", "--key", "a", "--input", INPUT, "--no-wait"];
    let id = site.json(EXIT_SUCCESS, &start)["id"].clone();
    for peer in ["ada", "bob"] {
        site.nats.request(&format!("crew.{peer}.answer"), &approval(id.clone(), peer));
    }
    site.wait_for_log("operation decided");
}

#[test]
fn serve_explains_rejected_credentials() {
    let mut site = Site::new(&[]);
    site.nats = Nats::configured(NEWEST_SERVER, "authorization { user: ops, password: hunter2 }");
    site.configure("");
    let _serve = site.spawn(&["serve"]);
    let log = site.wait_for_log("authorization violation). Check the user and password");
    assert_eq!(log.matches("authorization violation").count(), 1, "{log}");
}

/// The server closes the connection when the JWT expires, and the results arrive after that.
#[test]
fn start_reconnects_with_a_renewed_credentials_file() {
    let mut site = Site::new(&[
        [PLANNER, "deadlineMs: 1800000", "deadlineMs: 60000"],
        [PLANNER, "recoveryGraceMs: 600000", "recoveryGraceMs: 1000"],
    ]);
    let issuer = Issuer::new();
    site.nats = Nats::configured(NEWEST_SERVER, &issuer.server_config());
    site.configure("credentials-file = 'planner.creds'");

    // The test itself uses credentials that never expire.
    let lasting = site.plant.folder().with_file_name("lasting.creds");
    testkit::replace_file(&lasting, issuer.credentials(None));
    let url = site.nats.url();
    let provision = ["provision", "plant", "--apply", "--value=peer=ada", "--server", &url];
    let login = ["--credentials", "lasting.creds"];
    assert_eq!(bundle(&site.plant, &[&provision[..], &login].concat()).code, Some(0));

    // The command starts with credentials that expire while it waits for the peers.
    let file = lasting.with_file_name("planner.creds");
    let lifetime_seconds = 20;
    let expiry = time::OffsetDateTime::now_utc().unix_timestamp() + lifetime_seconds;
    testkit::replace_file(&file, issuer.credentials(Some(expiry)));
    let mut start = site.spawn(&["operation", "start", "inspect", "--key=a", "--input", INPUT]);
    let log = site.wait_for_log("waiting for op");
    let (_, from_id) = log.split_once("waiting for ").unwrap();
    let id = from_id.lines().next().unwrap();

    // The peers answer while it is disconnected, and only then is its file renewed.
    site.wait_for_log("disconnected from NATS");
    tokio::runtime::Runtime::new().unwrap().block_on(async {
        let options = async_nats::ConnectOptions::with_credentials_file(&lasting).await.unwrap();
        let client = options.connect(&url).await.unwrap();
        for peer in ["ada", "bob"] {
            let answer = approval(json!(id), peer);
            client.request(format!("crew.{peer}.answer"), answer.into()).await.unwrap();
        }
    });
    testkit::replace_file(&file, issuer.credentials(None));

    let Serve(process) = &mut start;
    assert_eq!(process.wait().unwrap().code(), Some(0));
}
