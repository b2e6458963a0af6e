//! A token issuer that publishes its keys, and can add one.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use rcgen::ExtendedKeyUsagePurpose::ServerAuth;
use ring::rand::SystemRandom;
use ring::signature::{Ed25519KeyPair, KeyPair as _};
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::{ServerConfig, ServerConnection, StreamOwned};
use serde_json::{Value, json};
use std::io::{self, BufRead as _, BufReader, Read, Write};
use std::net::{SocketAddr, TcpListener};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::UNIX_EPOCH;
use testkit::authority::Authority;

pub(super) const NAME: &str = "https://login.test/";
pub(super) const AUDIENCE: &str = "countersign";

pub(super) struct MockIssuer {
    pub(super) address: SocketAddr,
    keys: Arc<Mutex<Vec<Value>>>,
}

impl MockIssuer {
    /// With a CA it serves HTTPS, as `localhost`.
    pub(super) fn start(ca: Option<&Authority>) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let issuer = Self { address: listener.local_addr().unwrap(), keys: Arc::default() };

        let tls = ca.map(server_config);
        let keys = Arc::clone(&issuer.keys);
        thread::spawn(move || {
            for socket in listener.incoming().flatten() {
                let body = json!({ "keys": *keys.lock().unwrap() }).to_string();
                let tls = tls.clone().map(|tls| ServerConnection::new(tls).unwrap());
                thread::spawn(move || match tls {
                    Some(tls) => respond(StreamOwned::new(tls, socket), &body),
                    None => respond(socket, &body),
                });
            }
        });
        issuer
    }

    /// Publishes a new key, and returns a token that is signed with it.
    pub(super) fn rotate(&self) -> String {
        let document = Ed25519KeyPair::generate_pkcs8(&SystemRandom::new()).unwrap();
        let key = Ed25519KeyPair::from_pkcs8(document.as_ref()).unwrap();
        let id = testkit::unique_name("key");
        let public = URL_SAFE_NO_PAD.encode(key.public_key());
        let jwk = json!({ "kty": "OKP", "crv": "Ed25519", "kid": id, "x": public });
        self.keys.lock().unwrap().push(jwk);

        let header = json!({ "alg": "EdDSA", "kid": id });
        let claims = json!({
            "iss": NAME,
            "aud": AUDIENCE,
            "sub": "ada",
            "exp": UNIX_EPOCH.elapsed().unwrap().as_secs() + 3_600,
            "roles": ["viewer"],
        });
        let input = [header, claims].map(|part| URL_SAFE_NO_PAD.encode(part.to_string())).join(".");
        let signature = URL_SAFE_NO_PAD.encode(key.sign(input.as_bytes()));
        format!("{input}.{signature}")
    }
}

#[expect(deprecated, reason = "the product uses this provider too")]
fn server_config(ca: &Authority) -> Arc<ServerConfig> {
    let (certificate, key) = ca.issue("issuer", ServerAuth);
    let certificate = CertificateDer::from_pem_slice(certificate.as_bytes()).unwrap();
    let key = PrivateKeyDer::from_pem_slice(key.as_bytes()).unwrap();

    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let config = ServerConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_no_client_auth()
        .with_single_cert(vec![certificate], key);
    Arc::new(config.unwrap())
}

/// Skips the request's head, up to its empty line, and answers with `body`.
fn respond(stream: impl Read + Write, body: &str) -> io::Result<()> {
    let mut request = BufReader::new(stream);
    while request.read_line(&mut String::new())? > "\r\n".len() {}

    let response = format!(
        "HTTP/1.1 200 OK\r\ncontent-length: {}\r\nconnection: close\r\n\r\n{body}",
        body.len()
    );
    let stream = request.get_mut();
    stream.write_all(response.as_bytes())?;
    stream.flush()
}
