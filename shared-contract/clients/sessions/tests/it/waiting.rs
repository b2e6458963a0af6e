//! With `Prefer: wait`, the session service holds an HTTP request open until a command's outcome or
//! the session's next *update* (history entry) is there. The number of waiting requests is limited,
//! and so is that of *followers*, the clients with an open event stream.
//!
//! `Shop` is the service. It answers a command with a *receipt* once that is saved, and a worker
//! then runs it. The command `place` adds `order(cents, fault)` to the session's total.

use crate::client::{Client, open_request, order};
use crate::database::{DEADLINE, SessionDatabase, service_pool};
use crate::following::{client, profile};
use crate::shop::{Shop, TOKEN, authenticator, orders};
use axum::extract::Request;
use countersign_sessions::client::{Change, Status};
use countersign_sessions::{Builder, PATH, Server, Service};
use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use serde_json::{Value, json};
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::sync::{Arc, LazyLock};
use std::time::{Duration, Instant};
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader, Lines};
use tokio::net::TcpStream;

const WAIT: (&str, &str) = ("prefer", "wait=60");
/// Allows one response to hold both a command's receipt and its outcome.
const BATCH: (&str, &str) = ("accept", "application/cloudevents-batch+json");

/// Shared, because creating one reads the system's CAs and would stall the host in this process.
static HTTP: LazyLock<library_http::Client> =
    LazyLock::new(|| library_http::Client::from_environment().unwrap());

pub(crate) fn message(kind: &str, data: &Value) -> Value {
    json!({
        "specversion": "1.0", "id": "1", "requestid": "1", "source": "urn:test",
        "type": format!("dasp.v1.{kind}"), "datacontenttype": "application/json", "data": data,
    })
}

fn place(id: &str) -> Value {
    let data =
        json!({ "session_id": "s", "command_id": id, "name": "place", "input": order(5, "") });
    message("command", &data)
}

fn outcome_of(id: &str) -> Value {
    message("outcome.read", &json!({ "session_id": "s", "command_id": id }))
}

/// Returns the response's body and its `Preference-Applied`.
pub(crate) async fn post(
    shop: &Shop,
    message: &Value,
    headers: &[(&str, &str)],
) -> (Value, Option<String>) {
    let mut request =
        library_http::Request::post(format!("http://{}{PATH}", shop.server.address()))
            .header("authorization", format!("Bearer {TOKEN}"));
    for (name, value) in headers {
        request = request.header(*name, *value);
    }

    let request = request.body(message.to_string()).unwrap();
    let max_response_bytes = 1 << 20;
    let response = HTTP.fetch(request, max_response_bytes, DEADLINE).await.unwrap();
    let applied = response.headers().get("preference-applied");
    let applied = applied.map(|value| value.to_str().unwrap().to_owned());
    (serde_json::from_slice(response.body()).unwrap(), applied)
}

/// The lines of a session's event stream, after a successful status line.
pub(crate) async fn event_stream(shop: &Shop, session: &str) -> Lines<BufReader<TcpStream>> {
    try_event_stream(&shop.server, session).await.unwrap()
}

/// Opens a session's event stream. An error is the whole response.
async fn try_event_stream(
    server: &Server,
    session: &str,
) -> Result<Lines<BufReader<TcpStream>>, String> {
    let mut stream = TcpStream::connect(server.address()).await.unwrap();
    let get = format!(
        "GET {PATH}/{session} HTTP/1.1\r\nhost: a\r\nauthorization: Bearer {TOKEN}\r\n\r\n"
    );
    stream.write_all(get.as_bytes()).await.unwrap();

    let mut lines = BufReader::new(stream).lines();
    let mut response = lines.next_line().await.unwrap().unwrap();
    if response.contains("200") {
        return Ok(lines);
    }
    while let Some(line) = lines.next_line().await.unwrap() {
        response += &line;
    }
    Err(response)
}

/// A host without a worker, with the open session `s`.
async fn opened(database: &SessionDatabase, configure: impl FnOnce(Builder) -> Builder) -> Shop {
    let pool = service_pool(&database.name);
    let builder = Service::builder(&pool).actor(orders(&pool)).requests_per_second(1_000);
    let shop = Shop::of(configure(builder).build().unwrap()).await;
    post(&shop, &message("session.open", &open_request("s", "orders", "1")), &[]).await;
    shop
}

#[tokio::test]
async fn a_command_returns_its_receipt_and_its_outcome() {
    let database = SessionDatabase::create().await;
    let shop = opened(&database, |builder| builder).await.with_worker();

    for disposition in ["accepted", "duplicate"] {
        let (batch, applied) = post(&shop, &place("c1"), &[WAIT, BATCH]).await;
        // The service waits for at most 25 seconds.
        assert_eq!(applied.as_deref(), Some("wait=25"));
        assert_eq!(batch[0]["data"]["disposition"], disposition);
        assert_eq!(batch[1]["data"]["outcome"]["output"], json!({ "total": 5 }));
        let (outcome, _) = post(&shop, &outcome_of("c1"), &[]).await;
        assert_eq!(batch[1]["data"], outcome["data"]);
    }

    // A rejected command has no outcome, so its batch has only the error.
    let mut conflicting = place("c1");
    conflicting["data"]["input"] = order(6, "");
    let (batch, _) = post(&shop, &conflicting, &[WAIT, BATCH]).await;
    assert_eq!(batch.as_array().unwrap().len(), 1);
    assert_eq!(batch[0]["data"]["error"]["code"], "conflict");

    // With only one of the two headers, a command does not wait.
    for (id, header) in [("c2", WAIT), ("c3", BATCH)] {
        let (receipt, applied) = post(&shop, &place(id), &[header]).await;
        assert_eq!((&receipt["data"]["disposition"], applied), (&json!("accepted"), None));
    }
    database.remove().await;
}

#[tokio::test]
async fn a_wait_ends_at_its_deadline_or_with_another_processs_commit() {
    let database = SessionDatabase::create().await;
    let shop = opened(&database, |builder| builder).await;

    // Without a worker, the wait runs out.
    let started = Instant::now();
    let (batch, _) = post(&shop, &place("c1"), &[("prefer", "wait=1"), BATCH]).await;
    assert_eq!(batch[1]["data"]["state"], "pending");
    assert!(started.elapsed() >= Duration::from_secs(1));

    // Another service's worker runs the command, which ends the waits for its outcome and update.
    let updates = message("updates.read", &json!({ "session_id": "s", "after": 1, "limit": 1 }));
    let outcome = outcome_of("c1");
    let other_process = async {
        testkit::wait::pass(Duration::from_millis(200)).await;
        Shop::start(&database).await
    };
    let ((outcome, _), (page, _), _other) =
        tokio::join!(post(&shop, &outcome, &[WAIT]), post(&shop, &updates, &[WAIT]), other_process);

    assert_eq!(outcome["data"]["outcome"]["status"], "completed");
    assert_eq!(page["data"]["next"], 2);
    database.remove().await;
}

#[tokio::test]
async fn requests_beyond_half_of_the_slots_do_not_wait() {
    let database = SessionDatabase::create().await;
    let shop = opened(&database, |builder| builder).await;
    post(&shop, &place("c1"), &[]).await;

    // Of the server's 256 request slots, 128 may wait, so two of 130 requests return at once.
    let outcome = outcome_of("c1");
    let mut requests =
        FuturesUnordered::from_iter((0..130).map(|_| post(&shop, &outcome, &[WAIT])));
    for _ in 0..2 {
        let (reply, applied) = requests.next().await.unwrap();
        assert_eq!((&reply["data"]["state"], applied), (&json!("pending"), None));
    }

    let service = shop.service.clone();
    let worker = tokio::spawn(async move { service.run(std::future::pending()).await });
    while let Some((reply, _)) = requests.next().await {
        assert_eq!(reply["data"]["state"], "settled", "{reply}");
    }
    worker.abort();
    database.remove().await;
}

/// A process pushes its own commands' updates from memory, without reading them back.
#[tokio::test]
async fn a_handed_over_update_equals_the_stored_one() {
    let database = SessionDatabase::create().await;
    let shop = Shop::start(&database).await;
    let mut client = Client::connect(shop.server.address()).await;
    client.open("s").await;

    for (id, fault) in [("c1", ""), ("c2", "decline"), ("c3", "")] {
        client.submit("s", id, "place", order(5, fault)).await;
        client.outcome(id).await;
    }
    assert_eq!(client.updates("s", 0).await, client.pushed);
    database.remove().await;
}

#[tokio::test]
async fn the_rust_client_calls_with_one_request_and_follows_a_view() {
    let database = SessionDatabase::create().await;
    let shop = Shop::start(&database).await;
    let requests = Arc::new(AtomicUsize::new(0));
    let counter = Arc::clone(&requests);
    let count = axum::middleware::map_request(move |request: Request| {
        counter.fetch_add(1, SeqCst);
        std::future::ready(request)
    });
    let routes = shop.service.router(authenticator("ada")).layer(count);
    let server = Server::start(([127, 0, 0, 1], 0).into(), routes).await.unwrap();

    let source = shop.service.source().await.unwrap();
    let mut session = client(server.address(), &source).session("s", profile());
    assert_eq!(session.view().await.unwrap().cursor, session.start());

    requests.store(0, SeqCst);
    let outcome = session.call("c1", "place", order(5, "")).await.unwrap();
    assert_eq!((outcome.status, requests.load(SeqCst)), (Status::Completed, 1));

    let view = session.view().await.unwrap();
    assert_eq!((&view.state, view.cursor.sequence()), (&json!({ "cents": 5 }), 3));

    // Polling would make four requests in two seconds: at once, and after 250, 750 and 1,750 ms.
    let mut submitter = session.clone();
    requests.store(0, SeqCst);
    let submit = async {
        testkit::wait::pass(Duration::from_secs(2)).await;
        assert!(requests.load(SeqCst) <= 2);
        submitter.submit("c2", "place", order(1, "")).await.unwrap();
    };
    let (update, ()) = tokio::join!(session.next(&view.cursor), submit);
    assert!(matches!(update.unwrap().change, Change::Accepted { .. }));
    database.remove().await;
}

#[tokio::test]
async fn limits_followers_in_total_and_for_each_principal() {
    type Configure = fn(Builder) -> Builder;

    let database = SessionDatabase::create().await;
    // Each configuration with its limit, and part of the refusal's message.
    let cases: [(Configure, _, _); 3] = [
        (|builder| builder, 64, "64 session streams was"),
        (|builder| builder.followers(300), 300, "300 session streams was"),
        (|builder| builder.followers_per_principal(2), 2, "2 session streams per principal"),
    ];

    for (configure, limit, expected) in cases {
        let shop = opened(&database, configure).await;
        let mut streams = Vec::new();
        for _ in 0..limit {
            streams.push(event_stream(&shop, "s").await);
        }

        let refusal = try_event_stream(&shop.server, "s").await.unwrap_err();
        assert!(refusal.contains("429") && refusal.contains(expected), "{refusal}");

        streams.pop();
        testkit::wait::eventually("the place is free again", async || {
            try_event_stream(&shop.server, "s").await.ok().map(drop)
        })
        .await;
    }
    database.remove().await;
}
