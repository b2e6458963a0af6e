//! A command takes few transactions, and waits for no poll in the process that admitted it.

use crate::client::{Client, order};
use crate::database::{DEADLINE, SessionDatabase, service_pool};
use crate::shop::{PROFILE, Shop, TOKEN};
use countersign_sessions::{Actor, Command, PATH, Service};
use serde_json::{Value, json};
use sqlx::PgPool;
use sqlx::postgres::{PgConnectOptions, PgSslMode};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::time::Instant;
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::timeout;

fn echo() -> Actor {
    Actor::new("orders", PROFILE, "1")
        .handle("echo", async |_, command: Command<Value>| Ok(command.input))
}

/// Connects through a proxy that counts the transactions that begin.
async fn counting_pool(database: &str, transactions: Arc<AtomicUsize>) -> PgPool {
    let options = PgConnectOptions::clone(&service_pool(database).connect_options());
    let postgres = (options.get_host().to_owned(), options.get_port());
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let port = listener.local_addr().unwrap().port();

    tokio::spawn(async move {
        while let Ok((client, _)) = listener.accept().await {
            let server = TcpStream::connect(&postgres).await.unwrap();
            tokio::spawn(forward(client, server, Arc::clone(&transactions)));
        }
    });
    PgPool::connect_lazy_with(options.host("127.0.0.1").port(port).ssl_mode(PgSslMode::Disable))
}

async fn forward(
    client: TcpStream,
    server: TcpStream,
    transactions: Arc<AtomicUsize>,
) -> std::io::Result<()> {
    client.set_nodelay(true)?;
    server.set_nodelay(true)?;
    let (from_client, mut to_client) = client.into_split();
    let (mut from_server, mut to_server) = server.into_split();
    tokio::spawn(async move { tokio::io::copy(&mut from_server, &mut to_client).await });

    let mut from_client = BufReader::new(from_client);
    while let sent @ [_, ..] = from_client.fill_buf().await? {
        transactions.fetch_add(String::from_utf8_lossy(sent).matches("BEGIN ").count(), SeqCst);
        to_server.write_all(sent).await?;
        let length = sent.len();
        from_client.consume(length);
    }
    Ok(())
}

#[tokio::test]
async fn a_command_takes_at_most_six_transactions() {
    let database = SessionDatabase::create().await;
    let transactions = Arc::default();
    let pool = counting_pool(&database.name, Arc::clone(&transactions)).await;
    let service =
        Service::with_pool(&pool).actor(echo()).requests_per_second(1_000).build().unwrap();
    let shop = Shop::of(service).await.with_worker();
    let mut client = Client::connect(shop.server.address()).await;
    client.open("s").await;

    // A busy machine leaves time for polls, so continue until a command has got by without one.
    transactions.store(0, SeqCst);
    let started = Instant::now();
    let mut counts = Vec::new();
    while counts.len() < 40 || counts.iter().all(|count| *count > 6) {
        assert!(started.elapsed() < DEADLINE, "{counts:?}");
        let id = counts.len().to_string();
        client.submit("s", &id, "echo", json!({})).await;
        assert_eq!(client.outcome(&id).await["status"], "completed");
        counts.push(transactions.swap(0, SeqCst));
    }
    println!("transactions of each command: {counts:?}");

    // The follower's polls, the worker's and the lease renewals together are fewer than this.
    let polls = 2 + started.elapsed().as_millis() as usize / 20;
    assert!((3 * counts.len()..=6 * counts.len() + polls).contains(&counts.iter().sum()));
    database.remove().await;
}

/// With a poll for each command, this would take twice the deadline.
#[tokio::test]
async fn a_commit_wakes_an_event_stream() {
    let database = SessionDatabase::create().await;
    let shop = Shop::start(&database).await;
    let mut client = Client::connect(shop.server.address()).await;
    client.open("s").await;

    let mut stream = TcpStream::connect(shop.server.address()).await.unwrap();
    let get = format!("GET {PATH}/s HTTP/1.1\r\nhost: a\r\nauthorization: Bearer {TOKEN}\r\n\r\n");
    stream.write_all(get.as_bytes()).await.unwrap();
    let mut lines = BufReader::new(stream).lines();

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

    let started = Instant::now();
    let mut client = Client::connect(shop.server.address()).await;
    for _ in 0..3 {
        client.open("s").await;
    }
    assert!(started.elapsed().as_secs() >= 1);

    let http = library_http::Client::from_environment().unwrap();
    let burst = (0..40).map(|_| {
        let request =
            library_http::Request::post(format!("http://{}{PATH}", shop.server.address()));
        let request = request.header("authorization", format!("Bearer {TOKEN}"));
        http.fetch(request.body(String::new()).unwrap(), 4096, DEADLINE)
    });
    let responses = futures_util::future::try_join_all(burst).await.unwrap();
    let refused = responses.iter().find(|response| response.status() == 429).unwrap();
    assert!(String::from_utf8_lossy(refused.body()).contains("(1 requests per second"));
    database.remove().await;
}
