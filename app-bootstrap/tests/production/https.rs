//! An HTTPS server that is both the subscribing service and the OAuth token endpoint.

use crate::authority::Authority;
use crate::services::SECRET;
use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use rcgen::ExtendedKeyUsagePurpose::ServerAuth;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::{ServerConfig, ServerConnection, StreamOwned};
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, BufRead as _, BufReader, Read, Write};
use std::net::TcpListener;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::UNIX_EPOCH;

pub(crate) struct Https {
    pub(crate) url: String,
    pub(crate) ca: String,
    state: Arc<Mutex<State>>,
}

#[derive(Default)]
pub(crate) struct State {
    /// The `customer` of each accepted event.
    pub(crate) received: BTreeSet<String>,
    /// The `customer` whose events are answered with 422.
    pub(crate) rejected: Option<&'static str>,
    /// The secret of every OAuth client.
    pub(crate) client_secret: String,
    /// The lifetime of newly issued tokens.
    pub(crate) token_seconds: u64,
    /// When the most recent token expires, in Unix seconds.
    pub(crate) last_expiry: u64,
}

impl Https {
    #[expect(deprecated, reason = "the alternative would link a third cryptography library")]
    pub(crate) fn start() -> Self {
        let ca = Authority::create("web CA");
        let (certificate, key) = ca.issue("localhost", ServerAuth);
        let config =
            ServerConfig::builder_with_provider(Arc::new(rustls::crypto::ring::default_provider()))
                .with_safe_default_protocol_versions()
                .unwrap()
                .with_no_client_auth()
                .with_single_cert(
                    vec![CertificateDer::from_pem_slice(certificate.as_bytes()).unwrap()],
                    PrivateKeyDer::from_pem_slice(key.as_bytes()).unwrap(),
                );
        let config = Arc::new(config.unwrap());

        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let url = format!("https://localhost:{}", listener.local_addr().unwrap().port());
        let state = Arc::new(Mutex::new(State {
            client_secret: SECRET.to_owned(),
            token_seconds: 3_600,
            ..State::default()
        }));

        let shared = Arc::clone(&state);
        std::thread::spawn(move || {
            for socket in listener.incoming().flatten() {
                let (tls, state) =
                    (ServerConnection::new(Arc::clone(&config)).unwrap(), Arc::clone(&shared));
                std::thread::spawn(move || respond(StreamOwned::new(tls, socket), &state));
            }
        });
        Self { url, ca: ca.pem, state }
    }

    pub(crate) fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap()
    }
}

fn respond(stream: impl Read + Write, state: &Mutex<State>) -> io::Result<()> {
    let mut stream = BufReader::new(stream);
    let mut head = String::new();
    // Read up to the blank line that ends the headers.
    while stream.read_line(&mut head)? > "\r\n".len() {}
    let headers: BTreeMap<_, _> = head.lines().filter_map(|line| line.split_once(": ")).collect();
    let Some(length) = headers.get("content-length") else {
        return Ok(());
    };

    let mut body = vec![0; length.parse().unwrap()];
    stream.read_exact(&mut body)?;
    let (status, body) = if head.starts_with("POST /token ") {
        state.lock().unwrap().issue_token(headers["authorization"], &body)
    } else {
        (state.lock().unwrap().receive(&body), json!({}))
    };

    let length = body.to_string().len();
    let response = format!(
        "HTTP/1.1 {status} Test\r\ncontent-length: {length}\r\nconnection: close\r\n\r\n{body}"
    );
    stream.get_mut().write_all(response.as_bytes())?;
    stream.get_mut().flush()
}

impl State {
    fn receive(&mut self, envelope: &[u8]) -> u16 {
        let envelope: Value = serde_json::from_slice(envelope).unwrap();
        let customer = envelope["payload"]["customer"].as_str().unwrap();
        if self.rejected == Some(customer) {
            return 422;
        }
        self.received.insert(customer.to_owned());
        200
    }

    /// Issues an unsigned JWT. The broker's default validator checks its subject, scope and expiry.
    fn issue_token(&mut self, authorization: &str, form: &[u8]) -> (u16, Value) {
        let basic = STANDARD.decode(authorization.strip_prefix("Basic ").unwrap()).unwrap();
        let (client, secret) = str::from_utf8(&basic).unwrap().split_once(':').unwrap();
        let form: BTreeMap<_, _> = url::form_urlencoded::parse(form).collect();
        if secret != self.client_secret || form["grant_type"] != "client_credentials" {
            // The error repeats the secret, so that a client that logs it fails the leak check.
            return (401, json!({ "error": "invalid_client", "error_description": secret }));
        }

        // The extra second makes up for rounding the current time down.
        self.last_expiry = UNIX_EPOCH.elapsed().unwrap().as_secs() + 1 + self.token_seconds;
        let claims = json!({ "sub": client, "scope": form["scope"], "exp": self.last_expiry });
        let [header, claims] =
            [json!({ "alg": "none" }), claims].map(|part| URL_SAFE_NO_PAD.encode(part.to_string()));
        (
            200,
            json!({ "access_token": format!("{header}.{claims}."), "token_type": "Bearer", "expires_in": self.token_seconds }),
        )
    }
}
