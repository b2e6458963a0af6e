//! The client against scripted proxies and servers on loopback.

use super::*;
use rustls::pki_types::PrivatePkcs8KeyDer;
use rustls::{ClientConfig, RootCertStore, ServerConfig, ServerConnection, StreamOwned};
use std::io::{BufRead as _, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::LazyLock;
use std::thread::JoinHandle;

/// The end of the proxy's header for `ada:hunter2`, in lower case, as `respond` returns it.
const CREDENTIALS: &str = "authorization: basic ywrhomh1bnrlcji=";

/// A client configuration that trusts a self-signed certificate, and a server's that presents it.
#[expect(deprecated, reason = "the alternative would link a third cryptography library")]
pub(crate) static TLS: LazyLock<(ClientConfig, Arc<ServerConfig>)> = LazyLock::new(|| {
    let key = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).unwrap();
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let mut roots = RootCertStore::empty();
    roots.add(key.cert.der().clone()).unwrap();

    let client = ClientConfig::builder_with_provider(Arc::clone(&provider))
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_root_certificates(roots)
        .with_no_client_auth();

    let private = PrivatePkcs8KeyDer::from(key.signing_key.serialize_der());
    let server = ServerConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_no_client_auth()
        .with_single_cert(vec![key.cert.der().clone()], private.into())
        .unwrap();
    (client, Arc::new(server))
});

pub(crate) fn trusted() -> Result<ClientConfig, Error> {
    Ok(TLS.0.clone())
}

/// A client that proxies loopback URLs too.
fn client(scheme: &str, proxy: &str) -> Client {
    let url = format!("{scheme}://ada:hunter2@{proxy}");
    let mut proxies = Proxies::read(|name| name.starts_with("HTTP").then(|| url.clone()));
    proxies.exempt = |_| false;
    Client::new(trusted, proxies).unwrap()
}

/// Runs `script` on each of the first `connections`; returns the address and the scripts' results.
pub(crate) fn listen<T: Send + 'static>(
    connections: usize,
    script: impl Fn(TcpStream) -> T + Send + 'static,
) -> (String, JoinHandle<Vec<T>>) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let serve = move || {
        listener.incoming().take(connections).map(|stream| script(stream.unwrap())).collect()
    };
    (address, std::thread::spawn(serve))
}

pub(crate) fn secure<S: Read + Write>(stream: S) -> impl Read + Write {
    StreamOwned::new(ServerConnection::new(Arc::clone(&TLS.1)).unwrap(), stream)
}

/// Answers one request; returns its head in lower case.
pub(crate) fn respond(mut stream: impl Read + Write, status: u16, body: &str) -> String {
    let lines = BufReader::new(&mut stream).lines().map(Result::unwrap);
    let head: Vec<_> = lines.take_while(|line| !line.is_empty()).collect();
    let response = format!(
        "HTTP/1.1 {status} Any\r\nconnection: close\r\ncontent-length: {}\r\n\r\n{body}",
        body.len()
    );
    stream.write_all(response.as_bytes()).unwrap();
    stream.flush().unwrap();
    head.join("\n").to_lowercase()
}

/// Fetches a body of at most 16 bytes.
pub(crate) async fn get(client: &Client, url: String) -> Result<Bytes, Error> {
    let request = Request::get(url).body("").unwrap();
    Ok(client.fetch(request, 16, Duration::from_secs(60)).await?.into_body())
}

#[tokio::test]
async fn tunnels_https_and_keeps_proxy_credentials_from_the_server() {
    fn tunnel(mut stream: impl Read + Write) -> (String, String) {
        (respond(&mut stream, 200, ""), respond(secure(stream), 200, "tunnelled"))
    }

    for scheme in ["http", "https"] {
        let (server, _) = listen(1, drop);
        let (proxy, proxy_thread) = listen(1, move |stream| match scheme {
            "http" => tunnel(stream),
            _ => tunnel(secure(stream)),
        });
        let body = get(&client(scheme, &proxy), format!("https://{server}/keys")).await;
        assert_eq!(body.unwrap(), "tunnelled");

        let (outer, inner) = proxy_thread.join().unwrap().remove(0);
        assert!(outer.starts_with(&format!("connect {server} ")), "{outer}");
        assert!(outer.contains(CREDENTIALS), "{outer}");
        assert_eq!(inner, format!("get /keys http/1.1\nhost: {server}"));
    }
}

#[tokio::test]
async fn forwards_plain_http_in_absolute_form() {
    let (server, _) = listen(1, drop);
    let (proxy, proxy_thread) = listen(1, |stream| respond(stream, 200, "forwarded"));
    let body = get(&client("http", &proxy), format!("http://{server}/a")).await;
    assert_eq!(body.unwrap(), "forwarded");
    let route = client("http", &proxy).route(&Uri::from_static("http://a.test/secret"));
    assert_eq!(route, format!("a.test (through the proxy http://{proxy}/; see NO_PROXY)"));
    let head = proxy_thread.join().unwrap().remove(0);
    assert!(head.starts_with(&format!("get http://{server}/a ")), "{head}");
    assert!(head.contains(CREDENTIALS), "{head}");
}

#[tokio::test]
async fn reports_a_proxy_refusal_without_secrets_and_does_not_bypass_it() {
    let (server, _) = listen(1, |stream| respond(secure(stream), 200, "direct"));
    let (proxy, _) = listen(1, |stream| respond(stream, 407, ""));
    let error =
        get(&client("http", &proxy), format!("https://{server}/?token=hunter2")).await.unwrap_err();
    assert!(matches!(error, Error::Connect(_)));
    let causes =
        std::iter::successors(Some(&error as &dyn std::error::Error), |error| error.source());
    let text: String = causes.map(ToString::to_string).collect();
    assert!(text.contains(&proxy) && text.contains("authorization required"), "{text}");
    assert!(!format!("{text}{error:?}").contains("hunter2"), "{text}");
}

#[tokio::test]
async fn bounds_response_size_and_time() {
    let client = Client::new(trusted, Proxies::read(|_| None)).unwrap();
    let (server, _) = listen(1, |stream| respond(stream, 200, &"x".repeat(17)));
    let large = get(&client, format!("http://{server}/")).await;
    assert!(matches!(large, Err(Error::TooLarge(16))), "{large:?}");

    let silent = TcpListener::bind("127.0.0.1:0").unwrap();
    let request = Request::get(format!("http://{}/", silent.local_addr().unwrap()));
    let late = client.fetch(request.body("").unwrap(), 16, Duration::from_secs(1)).await;
    assert!(matches!(late, Err(Error::Timeout(_))), "{late:?}");
}
