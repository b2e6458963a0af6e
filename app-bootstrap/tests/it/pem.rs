//! Every profile setting that takes a certificate accepts the same variations of PEM. The tests run
//! `preflight` against a TLS server that requires a client certificate: its handshake succeeds only
//! if the CA, the certificate and the key were all read.

use crate::app::{LIMIT, TestApp};
use rcgen::ExtendedKeyUsagePurpose::{ClientAuth, ServerAuth};
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::server::WebPkiClientVerifier;
use rustls::{RootCertStore, ServerConfig, ServerConnection};
use std::fs::{self, File};
use std::io::{Read as _, Write as _};
use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;
use testkit::authority::Authority;
use tokio::net::TcpListener;
use tokio::time::timeout;

type Form = fn(&str) -> String;

/// Each is applied to the CA, the certificate and the key.
const FORMS: [(&str, Form); 6] = [
    ("plain", str::to_owned),
    ("Windows", |pem| format!("\u{feff}{}", pem.replace('\n', "\r\n"))),
    ("surrounded by text", |pem| format!("subject=CN = a\n# comment\n{pem}end")),
    ("indented", |pem| prefixed("    ", pem)),
    ("on one line", |pem| pem.replace('\n', " ")),
    ("after a commented copy", |pem| prefixed("# ", pem) + pem),
];

fn prefixed(prefix: &str, pem: &str) -> String {
    pem.lines().flat_map(|line| [prefix, line, "\n"]).collect()
}

/// Files with the right CA and a spare one, and whether the right one is trusted.
fn bundles(right: &str, spare: &str) -> [(&'static str, String, bool); 6] {
    [
        ("joined", [spare.trim_end(), right].concat(), true),
        ("with an indented spare", right.to_owned() + &prefixed("  ", spare), true),
        ("BEGIN commented out", format!("{spare}# {right}"), false),
        ("BEGIN in a comment", format!("{spare}# old: {right}"), false),
        ("nothing but a comment", format!("#{right}"), false),
        ("damaged", right.replacen("MI", "**", 1), false),
    ]
}

/// An application in which one dependency is configured with the files `ca`, `certificate` and
/// `key`. The file `system` stands in for the system's CAs.
struct Client {
    app: TestApp,
    ca: Authority,
    /// `PORT` stands for the server's port.
    profile: String,
}

impl Client {
    /// `edit` gets the app and the settings `ca`, `certificate` and `key`.
    async fn new(edit: impl FnOnce(&TestApp, &str)) -> Self {
        let app = TestApp::ready().await;
        let setting = |key| format!("{key} = 'secret://file{}/{key}'\n", app.path().display());
        edit(&app, &["ca", "certificate", "key"].map(setting).concat());

        let profile = fs::read_to_string(app.path().join("countersign.toml")).unwrap();
        Self { app, ca: Authority::create("right"), profile }
    }

    fn write(&self, name: &str, content: &(impl AsRef<[u8]> + ?Sized)) {
        fs::write(self.app.path().join(name), content).unwrap();
    }

    /// Tries each of [`FORMS`], UTF-16 files, and each of the CA [`bundles`].
    async fn assert_reads_every_form(&self) {
        let (certificate, key) = self.ca.issue("client", ClientAuth);
        let spare = Authority::create("spare").pem;
        let mut failed_cases = Vec::new();

        self.write("system", &spare);
        for (name, form) in FORMS.into_iter().rev() {
            self.write("ca", &form(&self.ca.pem));
            self.write("certificate", &form(&certificate));
            self.write("key", &form(&key));
            if !self.connects().await {
                failed_cases.push(name);
            }
        }

        // Write all three as UTF-16 with a byte order mark.
        for (name, pem) in [("ca", &self.ca.pem), ("certificate", &certificate), ("key", &key)] {
            let marked = format!("\u{feff}{pem}");
            self.write(name, &Vec::from_iter(marked.encode_utf16().flat_map(u16::to_le_bytes)));
        }
        if !self.connects().await {
            failed_cases.push("UTF-16");
        }

        // The cases below vary only the CA.
        self.write("certificate", &certificate);
        self.write("key", &key);

        // The system's file has the right CA exactly where the bundle must not be trusted, so a
        // client that fell back to it would connect where it must not. The bundles are skipped if
        // the profile names no CA file, as with `sslmode=require`.
        let has_ca = self.profile.contains("ca'") || self.profile.contains("sslrootcert");
        for (name, text, is_trusted) in bundles(&self.ca.pem, &spare).into_iter().filter(|_| has_ca)
        {
            self.write("system", if is_trusted { &spare } else { &self.ca.pem });
            self.write("ca", &text);
            if self.connects().await != is_trusted {
                failed_cases.push(name);
            }
        }
        assert_eq!(failed_cases, [""; 0]);
    }

    /// Runs `preflight` until its first handshake has ended, or it exits without one.
    async fn connects(&self) -> bool {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = listener.local_addr().unwrap().port().to_string();
        self.write("countersign.toml", &self.profile.replace("PORT", &port));

        let mut command = self.app.command(&["preflight"]);
        command.env("SSL_CERT_FILE", self.app.path().join("system")).env_remove("SSL_CERT_DIR");
        let mut process = command.stdout(Stdio::null()).spawn().unwrap();

        let is_connected = loop {
            if let Ok(accepted) = timeout(Duration::from_millis(50), listener.accept()).await {
                let (socket, _) = accepted.unwrap();
                break self.handshake(socket.into_std().unwrap()).is_ok();
            }
            if process.try_wait().unwrap().is_some() {
                break false;
            }
        };

        process.kill().unwrap();
        process.wait().unwrap();
        is_connected
    }

    fn handshake(&self, mut socket: std::net::TcpStream) -> std::io::Result<()> {
        socket.set_nonblocking(false)?;
        socket.set_read_timeout(Some(LIMIT))?;

        // PostgreSQL's client first asks for TLS, in a message of eight bytes that starts with 0.
        let mut first = [1];
        socket.peek(&mut first)?;
        if first == [0] {
            socket.read_exact(&mut [0; 8])?;
            socket.write_all(b"S")?;
        }

        let mut tls = ServerConnection::new(requiring_a_certificate(&self.ca)).unwrap();
        tls.complete_io(&mut socket).map(drop)
    }
}

/// A server for `localhost`. `ca` has issued its certificate, and must have issued its clients'.
#[expect(deprecated, reason = "the alternative would link a third cryptography library")]
pub(crate) fn requiring_a_certificate(ca: &Authority) -> Arc<ServerConfig> {
    let der = |pem: &str| CertificateDer::from_pem_slice(pem.as_bytes()).unwrap();
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let mut roots = RootCertStore::empty();
    roots.add(der(&ca.pem)).unwrap();

    let verifier = WebPkiClientVerifier::builder_with_provider(roots.into(), provider.clone());
    let (certificate, key) = ca.issue("server", ServerAuth);
    let key = PrivateKeyDer::from_pem_slice(key.as_bytes()).unwrap();
    let config = ServerConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_client_cert_verifier(verifier.build().unwrap())
        .with_single_cert(vec![der(&certificate)], key);
    Arc::new(config.unwrap())
}

#[tokio::test(flavor = "multi_thread")]
async fn postgresql_reads_every_form() {
    for mode in ["verify-full&sslrootcert=ca", "require"] {
        let url =
            format!("postgres://localhost:PORT/a?sslcert=certificate&sslkey=key&sslmode={mode}");
        let client = Client::new(|app, _| app.edit("secret://env/DATABASE_URL", &url)).await;
        client.assert_reads_every_form().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn kafka_reads_every_form() {
    let client = Client::new(|app, files| {
        app.edit(&app.brokers, "localhost:PORT");
        app.edit("[kafka]", &format!("[kafka]\n{files}"));
    });
    client.await.assert_reads_every_form().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_registry_reads_every_form() {
    let client = Client::new(|app, files| {
        app.edit("[kafka]", &format!("[registry]\nurl = 'https://localhost:PORT'\n{files}[kafka]"));
    });
    client.await.assert_reads_every_form().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_webhook_reads_every_form() {
    let client = Client::new(|app, files| {
        // This receiver only writes the subscription, whose URL is then replaced.
        let unused = crate::receiver::Receiver::start(Duration::ZERO);
        unused.subscribe(app, "billing", files);
        app.edit(&format!("http://{}", unused.address), "https://localhost:PORT");
    });
    client.await.assert_reads_every_form().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn nats_reads_every_form() {
    const PROFILE: &str = "
        environment = 'development'
        database = 'secret://env/DATABASE_URL'
        [nats]
        servers = ['tls://localhost:PORT']
        tls-first = 'true'
        ca-file = 'ca'
        certificate-file = 'certificate'
        key-file = 'key'
        [destinations.shop-events]
        stream = 'SHOP'
        subject = 'shop.events'";

    let client =
        Client::new(|app, _| fs::write(app.path().join("countersign.toml"), PROFILE).unwrap());
    client.await.assert_reads_every_form().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn limits_sslcert_and_sslkey_without_sslrootcert() {
    let app = TestApp::ready().await;
    File::create(app.path().join("huge")).unwrap().set_len(200 * 1024 * 1024).unwrap();

    for (command, parameter) in [("migrate", "sslcert"), ("status", "sslkey")] {
        let url = format!("{}?sslmode=require&{parameter}=huge", app.url);
        let expected = format!("the {parameter} file exceeds the limit of 4 MiB");
        crate::wire::assert_fails(&app, &[command, "--database", &url], &expected);
    }
}
