//! The session client works with any *host* (server) that follows the protocol, and behind a proxy.
//! A mock host gives the answers that ours does not. The client reads a session's numbered
//! *updates* in pages, and its first request opens the session.

use crate::database::DEADLINE;
use crate::following::{client, profile};
use axum::body::Bytes;
use axum::http::StatusCode;
use axum::response::{IntoResponse as _, Response};
use countersign_sessions::client::{ClientError, Session, Violation};
use countersign_sessions::{PATH, Server};
use serde_json::{Value, json};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};
use tokio::time::timeout;

/// The mock host's identity.
const SOURCE: &str = "urn:test:host";
/// A page size that fits every history here.
const LARGE_PAGE: usize = 100;

struct MockHost {
    server: Server,
    requests: Arc<Mutex<Vec<(Instant, Value)>>>,
}

impl MockHost {
    /// `answer` gets each request with its number, from 0.
    async fn start(answer: fn(usize, &Value) -> Response) -> Self {
        let requests = Arc::new(Mutex::new(Vec::new()));
        let received = Arc::clone(&requests);
        let route = axum::routing::post(move |body: Bytes| {
            let request: Value = serde_json::from_slice(&body).unwrap();
            let mut received = received.lock().unwrap();
            let response = answer(received.len(), &request);
            received.push((Instant::now(), request));
            std::future::ready(response)
        });

        let routes = axum::Router::new().route(PATH, route);
        Self { server: Server::start(([127, 0, 0, 1], 0).into(), routes).await.unwrap(), requests }
    }

    fn session(&self) -> Session {
        client(self.server.address(), SOURCE).session("s", profile())
    }

    /// Reads the updates 1 to `sequence` with a new client.
    async fn read_to(&self, sequence: u64) -> Result<(), ClientError> {
        let mut session = self.session();
        let mut cursor = session.start();
        for expected in 1..=sequence {
            cursor = timeout(DEADLINE, session.next(&cursor)).await.unwrap()?.cursor;
            assert_eq!(cursor.sequence(), expected);
        }
        Ok(())
    }

    /// One field of every request that has it.
    fn requested(&self, pointer: &str) -> Vec<Value> {
        let requests = self.requests.lock().unwrap();
        requests.iter().filter_map(|(_, request)| request.pointer(pointer).cloned()).collect()
    }

    /// The time between request `number` and the next one.
    fn pause_after(&self, number: usize) -> Duration {
        let requests = self.requests.lock().unwrap();
        let (earlier, _) = requests[number];
        let (later, _) = requests[number + 1];
        later - earlier
    }
}

fn message(kind: &str, id: &str, data: &Value) -> Value {
    json!({
        "specversion": "1.0", "id": id, "source": SOURCE, "type": format!("dasp.v1.{kind}"),
        "subject": "s", "datacontenttype": "application/json", "data": data,
    })
}

fn update(sequence: u64) -> Value {
    let data = json!({
        "session_id": "s", "sequence": sequence, "command_id": format!("c{sequence}"),
        "kind": "command.accepted", "payload": { "name": "place" },
    });
    message("update", &format!("s:{sequence}"), &data)
}

/// Opens the session, or returns a page of its `history`.
fn reply(request: &Value, history: &[Value], page_size: usize) -> Response {
    let sequence = |event: &Value| event["data"]["sequence"].as_u64().unwrap();
    let head = history.last().map_or(0, sequence);

    let mut reply = if let Some(after) = request["data"]["after"].as_u64() {
        let later = history.iter().filter(|event| sequence(event) > after);
        let events = Vec::from_iter(later.take(page_size).cloned());
        let next = events.last().map_or(after, sequence);
        let page = json!({
            "session_id": "s", "after": after, "next": next, "head": head, "events": events,
        });
        message("updates", "reply", &page)
    } else {
        let mut opened = request["data"].clone();
        opened["cursor"] = head.into();
        message("session.opened", "reply", &opened)
    };

    reply["requestid"] = request["requestid"].clone();
    reply.to_string().into_response()
}

#[tokio::test]
async fn accepts_an_opaque_id_and_no_subject() {
    let host = MockHost::start(|_, request| {
        let mut history = [1, 2].map(update);
        history[0]["id"] = json!("4f1c");
        history[1].as_object_mut().unwrap().remove("subject");
        reply(request, &history, LARGE_PAGE)
    });
    host.await.read_to(2).await.unwrap();
}

#[tokio::test]
async fn advances_through_pages_of_one_and_rereads_the_last_applied_update() {
    let host = MockHost::start(|_, request| reply(request, &[1, 2, 3].map(update), 1)).await;
    host.read_to(3).await.unwrap();
    // After the first update, each takes two reads: one of its predecessor, and one of itself.
    assert_eq!(host.requested("/data/after"), [0, 0, 1, 1, 2]);
}

#[tokio::test]
async fn fails_at_a_permanent_gap() {
    let host = MockHost::start(|_, request| reply(request, &[1, 3].map(update), LARGE_PAGE)).await;
    let started = Instant::now();

    let error = host.read_to(2).await.unwrap_err();
    assert!(error.to_string().contains("has not returned update 2"), "{error}");
    assert!(started.elapsed() >= Duration::from_secs(30));
}

#[tokio::test]
async fn an_idle_session_backs_off_to_two_seconds() {
    let host = MockHost::start(|number, request| match number {
        ..5 => reply(request, &[], LARGE_PAGE),
        _ => reply(request, &[update(1)], LARGE_PAGE),
    })
    .await;

    host.read_to(1).await.unwrap();
    // Requests 1 to 4 find no update, and the pause doubles from 250 ms.
    assert!(host.pause_after(4) >= Duration::from_secs(2));
}

#[tokio::test]
async fn waits_as_a_429_asks_and_keeps_the_session_open() {
    let host = MockHost::start(|number, request| match number {
        1 => (StatusCode::TOO_MANY_REQUESTS, [("retry-after", "2")]).into_response(),
        _ => reply(request, &[update(1)], LARGE_PAGE),
    })
    .await;

    host.read_to(1).await.unwrap();
    assert!(host.pause_after(1) >= Duration::from_secs(2));
    assert_eq!(host.requested("/data/actor_id").len(), 1, "the session was reopened");
}

#[tokio::test]
async fn retries_a_reply_that_is_not_json_only_after_a_valid_one() {
    let host = MockHost::start(|number, request| match number {
        0 | 2 => "<h1>Back soon</h1>".into_response(),
        _ => reply(request, &[update(1)], LARGE_PAGE),
    })
    .await;

    // The first client gets HTML at once. The second gets it after it has opened the session.
    let wrong_url = host.read_to(1).await;
    assert!(matches!(wrong_url, Err(ClientError::Violation(Violation::Malformed))));
    host.read_to(1).await.unwrap();
}
