//! Connection reuse and CA reloads, against servers on loopback.

use super::*;
use crate::pool::{LIFETIME, SHORTEST_LIFETIME};
use crate::tests::{TLS, get, listen, respond, secure, trusted};
use rustls::{ClientConfig, RootCertStore};
use std::io::{BufRead as _, BufReader, Write as _};
use std::net::TcpListener;
use std::sync::atomic::{AtomicU8, AtomicUsize, Ordering};

/// The status with which a script leaves a request unanswered.
const NO_ANSWER: u16 = 0;

/// Starts a server that keeps its connections open, and returns its URL and its request counter.
/// `script` gets the number of a connection and of a request on it, both from 0, and returns a
/// status, or `None` to close the connection. Each response's body is its connection's number.
fn serve(script: fn(usize, usize) -> Option<u16>) -> (String, Arc<AtomicUsize>) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://{}/", listener.local_addr().unwrap());

    let requests = Arc::new(AtomicUsize::new(0));
    let counter = Arc::clone(&requests);

    std::thread::spawn(move || {
        for (connection, stream) in listener.incoming().flatten().enumerate() {
            let counter = Arc::clone(&counter);
            std::thread::spawn(move || {
                let lines = BufReader::new(&stream).lines().map_while(Result::ok);
                for (request, _) in lines.filter(String::is_empty).enumerate() {
                    counter.fetch_add(1, Ordering::SeqCst);
                    let status = script(connection, request)?;
                    let response =
                        format!("HTTP/1.1 {status} Any\r\ncontent-length: 1\r\n\r\n{connection}");
                    if status != NO_ANSWER {
                        (&stream).write_all(response.as_bytes()).ok()?;
                    }
                }
                Some(())
            });
        }
    });
    (url, requests)
}

fn client() -> Client {
    Client::new(trusted, Proxies::read(|_| None)).unwrap()
}

const NOT_IDEMPOTENT: Option<Idempotent> = None;

/// Returns the number of the connection that answered.
async fn post(client: &Client, url: &str, mark: Option<Idempotent>) -> Result<Bytes, Error> {
    let mut request = Request::post(url).body("").unwrap();
    if let Some(mark) = mark {
        request.extensions_mut().insert(mark);
    }
    let response = client.fetch(request, 1, Duration::from_secs(60)).await;
    // Lets the connection return to the pool.
    for _ in 0..10 {
        tokio::task::yield_now().await;
    }
    Ok(response?.into_body())
}

#[tokio::test]
async fn reuses_a_working_connection_until_its_lifetime_ends() {
    let (client, (url, _)) = (client(), serve(|_, _| Some(200)));
    // Each step makes the pool older by some seconds, and names the connection that must answer.
    for (age, connection) in [(0, "0"), (1, "0"), (LIFETIME.as_secs(), "1"), (0, "1")] {
        client.pool.advance(Duration::from_secs(age));
        assert_eq!(post(&client, &url, NOT_IDEMPOTENT).await.unwrap(), connection);
    }
}

#[tokio::test]
async fn drops_connections_after_an_error_status_but_not_after_throttling() {
    let (client, (url, _)) = (client(), serve(|connection, _| Some([503, 404, 429][connection])));
    for connection in ["0", "1", "2", "2"] {
        assert_eq!(post(&client, &url, NOT_IDEMPOTENT).await.unwrap(), connection);
        client.pool.advance(SHORTEST_LIFETIME);
    }
}

#[tokio::test]
async fn drops_idle_connections_after_a_timeout_on_another() {
    let (silent, _) = serve(|_, _| Some(NO_ANSWER));
    let (client, (url, _)) = (client(), serve(|_, _| Some(200)));
    assert_eq!(post(&client, &url, NOT_IDEMPOTENT).await.unwrap(), "0");
    let request = Request::get(silent).body("").unwrap();
    let late = client.fetch(request, 1, Duration::from_secs(1)).await;
    assert!(matches!(late, Err(Error::Timeout(_))), "{late:?}");
    client.pool.advance(SHORTEST_LIFETIME);
    assert_eq!(post(&client, &url, NOT_IDEMPOTENT).await.unwrap(), "1");
}

#[tokio::test]
async fn resends_an_idempotent_request_only_if_a_reused_connection_was_closed() {
    for is_idempotent in [true, false] {
        let (client, (url, _)) = (client(), serve(|_, request| (request == 0).then_some(200)));
        assert_eq!(post(&client, &url, is_idempotent.then_some(Idempotent)).await.unwrap(), "0");
        let second = post(&client, &url, is_idempotent.then_some(Idempotent)).await.ok();
        assert_eq!(second, is_idempotent.then(|| Bytes::from("1")));
    }

    // A request that fails on a new connection is not sent again.
    let (url, requests) = serve(|_, _| None);
    let closed = post(&client(), &url, Some(Idempotent)).await;
    assert!(matches!(closed, Err(Error::Exchange(_))), "{closed:?}");
    assert_eq!(requests.load(Ordering::SeqCst), 1);
}

#[tokio::test]
async fn reloads_the_cas_after_a_failed_handshake_and_periodically() {
    const OTHER_CA: u8 = 0;
    const SERVER_CA: u8 = 1;
    const UNREADABLE: u8 = 2;
    static BUNDLE: AtomicU8 = AtomicU8::new(OTHER_CA);

    let load = || match BUNDLE.load(Ordering::SeqCst) {
        SERVER_CA => trusted(),
        UNREADABLE => Err(Error::Roots("half written".into())),
        _ => Ok(ClientConfig::builder_with_provider(Arc::clone(TLS.0.crypto_provider()))
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_root_certificates(RootCertStore::empty())
            .with_no_client_auth()),
    };
    let client = Client::new(load, Proxies::read(|_| None)).unwrap();

    // Each step replaces the CA bundle and makes the pool older. An unreadable bundle leaves the
    // previous CAs in use.
    for (bundle, age, is_trusted) in [
        (OTHER_CA, Duration::ZERO, false),
        (SERVER_CA, SHORTEST_LIFETIME, true),
        (UNREADABLE, LIFETIME, true),
        (OTHER_CA, LIFETIME, false),
    ] {
        BUNDLE.store(bundle, Ordering::SeqCst);
        client.pool.advance(age);
        // A TLS server for one connection, which only attempts the handshake if it must fail.
        let (server, _) = listen(1, move |stream| {
            if is_trusted {
                drop(respond(secure(stream), 200, ""))
            } else {
                drop(std::io::Read::read(&mut secure(stream), &mut [0]))
            }
        });
        let result = get(&client, format!("https://{server}/")).await;

        if is_trusted {
            assert!(result.is_ok(), "{bundle}: {result:?}");
        } else {
            assert!(matches!(result, Err(Error::Connect(_))), "{result:?}");
        }
    }
}
