//! The binary follows the standard proxy and OpenTelemetry variables.

use crate::app::{TestApp, eventually};
use rustls::pki_types::PrivatePkcs8KeyDer;
use rustls::{ServerConfig, ServerConnection, StreamOwned};
use std::net::TcpListener;
use std::sync::{Arc, Mutex};
use testkit::http::{read_request, respond};

/// A proxy that answers as `https://service.test` itself, a name that only it knows.
struct Proxy {
    url: String,
    /// The path of its self-signed certificate.
    ca: String,
    /// The head and body of every request so far.
    requests: Arc<Mutex<String>>,
}

#[tokio::test(flavor = "multi_thread")]
async fn webhooks_jwks_traces_and_remote_commands_use_https_proxy() {
    let app = TestApp::ready().await;
    let proxy = Proxy::start(&app);
    let profile = r#"[operators]
        listen = "127.0.0.1:0"
        issuer = "https://service.test/"
        keys = "https://service.test/keys"
        [subscriptions.billing]
        destination = "shop-events"
        contracts = ["shop.order.placed"]
        url = "https://service.test/events"
        secret = "MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSw"
        [kafka]"#;
    app.edit("[kafka]", profile);
    let relay = app.serve_with("countersign.toml", &proxy.variables());
    append_sampled(&app).await;

    let address = eventually("the operator API listens", async || {
        let log = relay.log();
        let (_, rest) = log.split_once(" address=")?;
        let (address, _) = rest.split_once(char::is_whitespace)?;
        Some(address.to_owned())
    })
    .await;

    let remote = |server: &str| {
        let mut command = app.command(&["inbox", "list", "--server", server]);
        // Its header, {"alg":"ES256","kid":"k1"}, makes the relay fetch the keys.
        let token = "eyJhbGciOiJFUzI1NiIsImtpZCI6ImsxIn0.e30.AA";
        command.envs(proxy.variables()).env("COUNTERSIGN_TOKEN", token);
        command
    };
    let proxied = remote("https://service.test").output().unwrap();
    assert!(proxied.status.success(), "{proxied:?}");

    // A loopback address bypasses the proxy and reaches the relay, which rejects the token.
    let direct = remote(&format!("http://{address}")).output().unwrap();
    assert!(String::from_utf8_lossy(&direct.stderr).contains("NO_TOKEN"), "{direct:?}");

    for request in [
        "POST /events ",
        "GET /keys ",
        "POST /v1/traces ",
        "GET /internal/operations/messaging/inbox",
    ] {
        eventually(request, async || {
            proxy.requests.lock().unwrap().contains(request).then_some(())
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn traces_follow_exporter_and_service_name_variables() {
    let app = TestApp::ready().await;
    let attribute = ("OTEL_RESOURCE_ATTRIBUTES", "team=shop,service.name=from-attribute");
    // Each case has its variables, and the exported service name unless nothing is exported.
    let cases: [(&[_], _); 4] = [
        (&[("OTEL_TRACES_EXPORTER", "otlp")], Some("countersign")),
        (&[attribute], Some("from-attribute")),
        (&[attribute, ("OTEL_SERVICE_NAME", "from-name")], Some("from-name")),
        (&[("OTEL_TRACES_EXPORTER", "none")], None),
    ];

    for ((variables, service), records_so_far) in cases.into_iter().zip(1..) {
        let proxy = Proxy::start(&app);
        let relay = app.serve_with("countersign.toml", &[&proxy.variables(), variables].concat());
        append_sampled(&app).await;
        app.records(records_so_far).await;

        // Shutdown flushes the remaining spans.
        assert_eq!(relay.stop().await, Some(0));
        let requests = proxy.requests.lock().unwrap();

        // In Protobuf the value follows its key after two pairs of tag and length. The last of
        // those four bytes is the value's length.
        let exported = requests.split_once("service.name").map(|(_, rest)| {
            let (tags_and_lengths, value) = rest.split_at(4);
            let length = usize::from(tags_and_lengths.as_bytes()[3]);
            &value[..length]
        });
        assert_eq!(exported, service, "{variables:?}");
    }
}

impl Proxy {
    #[expect(deprecated, reason = "the alternative would link a third cryptography library")]
    fn start(app: &TestApp) -> Self {
        let key = rcgen::generate_simple_self_signed(["service.test".to_owned()]).unwrap();
        let ca = app.path().join("ca.pem").display().to_string();
        std::fs::write(&ca, key.cert.pem()).unwrap();

        let private = PrivatePkcs8KeyDer::from(key.signing_key.serialize_der());
        let tls =
            ServerConfig::builder_with_provider(rustls::crypto::ring::default_provider().into())
                .with_safe_default_protocol_versions()
                .unwrap()
                .with_no_client_auth()
                .with_single_cert(vec![key.cert.der().clone()], private.into())
                .map(Arc::new)
                .unwrap();

        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());

        let requests = Arc::new(Mutex::new(String::new()));
        let shared = Arc::clone(&requests);

        std::thread::spawn(move || {
            for mut stream in listener.incoming().flatten() {
                let Some((head, _)) = read_request(&mut stream) else {
                    continue;
                };
                assert!(head.starts_with("CONNECT service.test:443 "), "{head}");

                respond(&mut stream, 200, "");
                let mut stream =
                    StreamOwned::new(ServerConnection::new(Arc::clone(&tls)).unwrap(), stream);
                let Some((head, body)) = read_request(&mut stream) else {
                    continue;
                };

                shared.lock().unwrap().extend([&head, &*String::from_utf8_lossy(&body)]);
                // One answer serves as both an empty key set and an empty `inbox list`.
                let body =
                    if head.starts_with("GET") { r#"{"keys": [], "records": []}"# } else { "" };
                respond(stream, 200, body);
            }
        });
        Self { url, ca, requests }
    }

    fn variables(&self) -> [(&str, &str); 6] {
        [
            ("HTTPS_PROXY", &self.url),
            ("HTTP_PROXY", &self.url),
            ("NO_PROXY", "other.test"),
            ("SSL_CERT_FILE", &self.ca),
            ("OTEL_EXPORTER_OTLP_ENDPOINT", "https://service.test"),
            ("OTEL_BSP_SCHEDULE_DELAY", "100"),
        ]
    }
}

/// Appends an event whose trace is sampled (flags `01`), so that the relay exports a span for it.
async fn append_sampled(app: &TestApp) {
    let append = r#"SELECT countersign.append('shop.order.placed', 'order-1', '{"customer": "Ada", "total": "1", "lines": []}',
        traceparent => '00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01')"#;
    sqlx::query(append).execute(&mut app.connect().await).await.unwrap();
}
