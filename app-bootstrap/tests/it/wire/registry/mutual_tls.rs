//! The registry client presents the profile's client certificate, and explains a missing or
//! unusable key.

use super::{add_destination, use_registry};
use crate::app::TestApp;
use crate::wire::assert_fails;
use rcgen::ExtendedKeyUsagePurpose::ClientAuth;
use rustls::{ServerConnection, StreamOwned};
use serde_json::json;
use std::io::{self, BufRead as _, BufReader, Read, Write};
use std::net::TcpListener;
use std::sync::Arc;
use testkit::authority::Authority;

/// Returns the URL of a registry that answers every request with one schema.
pub(crate) fn start(ca: &Authority) -> String {
    let config = crate::pem::requiring_a_certificate(ca);
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let port = listener.local_addr().unwrap().port();

    std::thread::spawn(move || {
        for socket in listener.incoming().flatten() {
            let tls = ServerConnection::new(Arc::clone(&config)).unwrap();
            drop(respond(StreamOwned::new(tls, socket)));
        }
    });
    format!("https://localhost:{port}")
}

fn respond(stream: impl Read + Write) -> io::Result<()> {
    let mut stream = BufReader::new(stream);
    // Skip the request up to the blank line that ends its headers.
    while stream.read_line(&mut String::new())? > "\r\n".len() {}
    let schema = json!({"type": "record", "name": "Order", "fields": []});
    let body = json!({"schema": schema.to_string()}).to_string();
    let (length, stream) = (body.len(), stream.get_mut());
    write!(
        stream,
        "HTTP/1.1 200 OK\r\ncontent-length: {length}\r\nconnection: close\r\n\r\n{body}"
    )?;
    stream.flush()
}

#[tokio::test(flavor = "multi_thread")]
async fn presents_a_client_certificate_and_explains_an_unusable_one() {
    let (app, ca) = (TestApp::migrated().await, Authority::create("registry CA"));
    add_destination(&app, "avro").await;
    use_registry(&app, &start(&ca));

    // Writes a PEM file. The first call for a key also adds it to the profile's `[registry]` table.
    let set_pem = |key: &str, pem: &str| {
        let file = app.path().join(format!("registry-{key}.pem"));
        if !file.exists() {
            let line = format!("[registry]\n{key} = 'secret://file{}'", file.display());
            app.edit("[registry]", &line);
        }
        std::fs::write(file, pem).unwrap();
    };

    let fetch_schema =
        "contracts add --name shop.avro --to avro --aggregate order --subject orders";
    let fetch_schema = Vec::from_iter(fetch_schema.split(' '));
    let (certificate, key) = ca.issue("relay", ClientAuth);

    set_pem("ca", &ca.pem);
    assert_fails(&app, &fetch_schema, "the schema registry is unavailable");
    set_pem("certificate", &certificate);
    assert_fails(&app, &fetch_schema, "registry.certificate needs it");

    set_pem("key", "sesame");
    assert_fails(&app, &fetch_schema, "must be an unencrypted PEM private key");
    let (_, unrelated_key) = ca.issue("other", ClientAuth);
    set_pem("key", &unrelated_key);
    assert_fails(&app, &fetch_schema, "cannot use the client certificate");

    set_pem("key", &key);
    app.run(&fetch_schema);
}
