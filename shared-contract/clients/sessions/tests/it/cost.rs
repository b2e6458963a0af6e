//! The cost of the session service: a command takes two transactions, a session's state is fetched
//! only on request, a commit wakes event streams without a poll, and requests are rate-limited.
//!
//! `Shop` is a running service, and `Client` its WebSocket client. `client.submit` takes the
//! session, the command's id, its name and its input. An *event stream* pushes a session's history
//! over HTTP, and a *view* returns its state.

use crate::client::{Client, order};
use crate::database::{DEADLINE, SessionDatabase, service_pool};
use crate::shop::{PROFILE, Shop, TOKEN};
use crate::waiting::event_stream;
use countersign_sessions::{Actor, Command, PATH, Service};
use serde_json::{Value, json};
use sqlx::PgPool;
use sqlx::postgres::{PgConnectOptions, PgSslMode};
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::time::Instant;
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::timeout;

fn echo() -> Actor {
    Actor::new("orders", PROFILE, "1")
        .handle("echo", async |_, command: Command<Value>| Ok(command.input))
}

/// What a service has sent to the database, and received from it.
#[derive(Default)]
struct Traffic {
    transactions: AtomicUsize,
    received_bytes: AtomicUsize,
}

/// Connects through a proxy that counts the traffic.
async fn counting_pool(database: &str, traffic: Arc<Traffic>) -> PgPool {
    let options = PgConnectOptions::clone(&service_pool(database).connect_options());
    let postgres = (options.get_host().to_owned(), options.get_port());
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let port = listener.local_addr().unwrap().port();

    tokio::spawn(async move {
        while let Ok((client, _)) = listener.accept().await {
            let server = TcpStream::connect(&postgres).await.unwrap();
            tokio::spawn(forward(client, server, Arc::clone(&traffic)));
        }
    });
    PgPool::connect_lazy_with(options.host("127.0.0.1").port(port).ssl_mode(PgSslMode::Disable))
}

async fn forward(client: TcpStream, server: TcpStream, traffic: Arc<Traffic>) -> io::Result<()> {
    client.set_nodelay(true)?;
    server.set_nodelay(true)?;
    let (from_client, to_client) = client.into_split();
    let (from_server, to_server) = server.into_split();

    let requests = copy(from_client, to_server, |sent| {
        let begun = String::from_utf8_lossy(sent).matches("BEGIN ").count();
        traffic.transactions.fetch_add(begun, SeqCst);
    });
    let replies = copy(from_server, to_client, |received| {
        traffic.received_bytes.fetch_add(received.len(), SeqCst);
    });
    tokio::try_join!(requests, replies).map(drop)
}

async fn copy(
    from: OwnedReadHalf,
    mut to: OwnedWriteHalf,
    count: impl Fn(&[u8]),
) -> io::Result<()> {
    let mut from = BufReader::new(from);
    while let bytes @ [_, ..] = from.fill_buf().await? {
        count(bytes);
        to.write_all(bytes).await?;
        let length = bytes.len();
        from.consume(length);
    }
    Ok(())
}

#[tokio::test]
async fn a_command_takes_two_transactions() {
    let database = SessionDatabase::create().await;
    let traffic = Arc::<Traffic>::default();
    let pool = counting_pool(&database.name, Arc::clone(&traffic)).await;
    let service =
        Service::with_pool(&pool).actor(echo()).requests_per_second(1_000).build().unwrap();
    let shop = Shop::of(service).await.with_worker();
    let mut client = Client::connect(shop.server.address()).await;
    client.open("s").await;

    // The service's background polls, at most one every 250 ms, can only add transactions, so the
    // smallest count is the command's own. Run at least 20 commands, and go on until one of them
    // has met no poll.
    let started = Instant::now();
    let mut counts = Vec::new();
    while counts.len() < 20 || counts.iter().all(|count| *count > 2) {
        assert!(started.elapsed() < DEADLINE, "{counts:?}");
        let id = counts.len().to_string();
        client.submit("s", &id, "echo", json!({})).await;
        assert_eq!(client.outcome(&id).await["status"], "completed");
        counts.push(traffic.transactions.swap(0, SeqCst));
    }

    assert_eq!(counts.iter().min(), Some(&2), "{counts:?}");
    database.remove().await;
}

#[tokio::test]
async fn only_a_view_fetches_the_state() {
    const STATE_BYTES: usize = 50_000;

    let database = SessionDatabase::create().await;
    let traffic = Arc::<Traffic>::default();
    let pool = counting_pool(&database.name, Arc::clone(&traffic)).await;
    let shop = Shop::of(Service::with_pool(&pool).actor(echo()).build().unwrap()).await;
    let mut client = Client::connect(shop.server.address()).await;
    client.open("s").await;

    let state = json!({ "text": "x".repeat(STATE_BYTES) });
    database.execute(&format!("UPDATE countersign.command_session SET state = '{state}'")).await;

    // Reading the history, or opening a stream, must not transfer the large state.
    traffic.received_bytes.store(0, SeqCst);
    client.updates("s", 0).await;
    drop(event_stream(&shop, "s").await);
    assert!(traffic.received_bytes.load(SeqCst) < STATE_BYTES);

    assert_eq!(client.view("s").await["state"], state);
    database.remove().await;
}

/// If the stream found each outcome only by polling once a second, this would take twice the
/// deadline.
#[tokio::test]
async fn a_commit_wakes_an_event_stream() {
    let database = SessionDatabase::create().await;
    let shop = Shop::start(&database).await;
    let mut client = Client::connect(shop.server.address()).await;
    client.open("s").await;

    let mut lines = event_stream(&shop, "s").await;
    let commands = async {
        for number in 0..2 * DEADLINE.as_secs() {
            client.submit("s", &number.to_string(), "place", order(1, "")).await;
            while !lines.next_line().await.unwrap().unwrap().contains("command.outcome") {}
        }
    };
    timeout(DEADLINE, commands).await.unwrap();
    database.remove().await;
}

#[tokio::test]
async fn one_setting_limits_principals_and_websockets() {
    let database = SessionDatabase::create().await;
    let builder = Service::with_pool(&service_pool(&database.name)).actor(echo());
    let shop = Shop::of(builder.requests_per_second(1).build().unwrap()).await;

    // A WebSocket's messages are delayed.
    let started = Instant::now();
    let mut client = Client::connect(shop.server.address()).await;
    for _ in 0..3 {
        client.open("s").await;
    }
    assert!(started.elapsed().as_secs() >= 1);

    // HTTP requests are refused, once they exceed the allowed burst.
    let http = library_http::Client::from_environment().unwrap();
    let burst = (0..40).map(|_| {
        let request =
            library_http::Request::post(format!("http://{}{PATH}", shop.server.address()));
        let request = request.header("authorization", format!("Bearer {TOKEN}"));
        let max_response_bytes = 4096;
        http.fetch(request.body(String::new()).unwrap(), max_response_bytes, DEADLINE)
    });
    let responses = futures_util::future::try_join_all(burst).await.unwrap();
    let refused = responses.iter().find(|response| response.status() == 429).unwrap();
    assert!(String::from_utf8_lossy(refused.body()).contains("(1 requests per second"));
    database.remove().await;
}
