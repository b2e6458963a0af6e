//! Webhooks of one key, to an HTTPS receiver that answers at once. A key's events are posted one
//! at a time, so every delay in a request lowers the rate.

use rcgen::ExtendedKeyUsagePurpose::ServerAuth;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::{ServerConfig, ServerConnection, StreamOwned};
use std::io::{self, BufRead as _, BufReader, Read, Write};
use std::net::TcpListener;
use std::sync::Arc;
use std::time::Instant;
use testkit::authority::Authority;
use testkit::report::Report;
use testkit::service::backlog::{Backlog, app};
use testkit::wait::LIMIT;
use tokio::sync::mpsc::{UnboundedSender, unbounded_channel};

const PAYLOAD_BYTES: [usize; 4] = [100, 2_000, 22_000, 100_000];

/// Reports the delivery rate for each payload size.
pub(crate) async fn measure(report: &mut Report, events: usize) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    let authority = Authority::create("web CA");
    let (sender, mut arrivals) = unbounded_channel();
    listen(listener, &authority, sender);

    let ca = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&ca, &authority.pem).unwrap();
    let url = format!("https://localhost:{}/events", address.port());
    let settings = format!("url = '{url}'\nca = 'secret://file{}'", ca.path().display());

    for bytes in PAYLOAD_BYTES {
        // The fixture subscribes the address over plain HTTP, and the edit switches it to HTTPS.
        let (partitions, kafka_settings, subscription_settings) = (1, "", "");
        let app = app(partitions, &[address], kafka_settings, subscription_settings).await;
        app.edit(&format!("url = 'http://{address}/events'"), &settings);

        // The records go straight to the topic, before the subscription starts.
        Backlog { bytes, keys: 1, ..Backlog::new("key", 0..partitions, events) }.write(&app);
        let _serving = app.serve();

        let mut times = Vec::new();
        while times.len() < events {
            times.extend(tokio::time::timeout(LIMIT, arrivals.recv()).await.unwrap());
        }

        let rate = (events - 1) as f64 / (times[events - 1] - times[0]).as_secs_f64();
        report.value(&format!("https_one_key_{bytes}_bytes"), rate, "events/s");
    }
}

/// Serves HTTPS with a certificate of `authority`, and sends the time of each request's arrival.
#[expect(deprecated, reason = "the alternative would link a third cryptography library")]
fn listen(listener: TcpListener, authority: &Authority, arrivals: UnboundedSender<Instant>) {
    let (certificate, key) = authority.issue("localhost", ServerAuth);
    let certificate = CertificateDer::from_pem_slice(certificate.as_bytes()).unwrap();
    let key = PrivateKeyDer::from_pem_slice(key.as_bytes()).unwrap();

    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let config = ServerConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_no_client_auth()
        .with_single_cert(vec![certificate], key)
        .map(Arc::new)
        .unwrap();

    std::thread::spawn(move || {
        for socket in listener.incoming().flatten() {
            socket.set_nodelay(true).unwrap();
            let tls = ServerConnection::new(Arc::clone(&config)).unwrap();
            let arrivals = arrivals.clone();
            std::thread::spawn(move || respond(StreamOwned::new(tls, socket), &arrivals));
        }
    });
}

/// Accepts every request until the connection is closed.
fn respond(stream: impl Read + Write, arrivals: &UnboundedSender<Instant>) -> io::Result<()> {
    let mut stream = BufReader::new(stream);
    loop {
        let mut head = String::new();
        // Read up to the empty line that ends the headers.
        while stream.read_line(&mut head)? > "\r\n".len() {}
        let Some(length) = head.lines().find_map(|line| line.strip_prefix("content-length: "))
        else {
            return Ok(());
        };

        stream.read_exact(&mut vec![0; length.parse().unwrap()])?;
        arrivals.send(Instant::now()).unwrap();

        stream.get_mut().write_all(b"HTTP/1.1 204 No Content\r\n\r\n")?;
        stream.get_mut().flush()?;
    }
}
