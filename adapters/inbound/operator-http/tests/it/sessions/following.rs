//! A client that follows a session by WebSocket or Server-Sent Events gets every update once and in
//! order, on PostgreSQL and SQLite. The `run_*` tests are named after the conformance cases of
//! DASP, the session protocol.
//!
//! A command produces one update when it is admitted, and one with its outcome once `service.work`
//! has run it. Updates are numbered from 1, and a *cursor* is such a number. `print(id, pages)` is
//! a command, `page(after, limit)` reads updates, and `Events::of` streams those after a cursor.

use crate::harness::action_body;
use crate::sessions::client::{
    Events, WebSocketClient, call, caller, failure, open, page, print, status, submit, with_member,
};
use crate::sessions::printing::{LIMIT, Service, ServiceStorage, on_both_stores};
use domain_core::command::UpdateKind;
use domain_core::identity::ClaimToken;
use futures_util::future::join;
use inbound_operator_http::SESSIONS;
use inbound_operator_http::api::BASE;
use serde_json::json;
use sessions_core::ports::{CommandStore as _, Report};
use std::time::{Duration, Instant};
use tokio::sync::oneshot;

/// A client that replays history and then follows live updates misses none of the commands admitted
/// meanwhile.
#[tokio::test]
async fn run_replay() {
    const COMMANDS: usize = 60;
    /// The commands that are submitted only after the client has opened the session.
    const AFTERWARDS: usize = 20;
    /// The client opens the session once at least this many commands are admitted.
    const BEFOREHAND: usize = 10;
    const PAGE_SIZE: usize = 7;

    on_both_stores(async |storage| {
        let service = Service::start(storage).await;
        let address = service.address();
        call(address, "session.open", open("printing")).await;

        let (opened, mut opening) = oneshot::channel();
        let write = async {
            for number in 0..COMMANDS {
                if number == COMMANDS - AFTERWARDS {
                    (&mut opening).await.unwrap();
                }
                submit(address, print(&format!("c{number}"), 1)).await;
            }
        };

        let follow = async {
            let mut client = WebSocketClient::connect(address).await;
            let mut polled = Events::of(address, "printing", 0).await;
            for _ in 0..BEFOREHAND {
                polled.next().await;
            }

            let session = client.call("session.open", open("printing")).await;
            opened.send(()).unwrap();
            let boundary = usize::try_from(session["cursor"].as_u64().unwrap()).unwrap();
            assert!(
                (BEFOREHAND..COMMANDS).contains(&boundary),
                "expected updates before and after {boundary}"
            );

            // Read the history up to the cursor page by page. The rest is pushed.
            let mut updates = Vec::new();
            while updates.len() < boundary {
                let next = page(updates.len(), PAGE_SIZE.min(boundary - updates.len()));
                let next = client.call("updates.read", next).await;
                updates.extend(next["events"].as_array().unwrap().clone());
            }

            while updates.len() < COMMANDS {
                updates.push(client.pushed().await.unwrap());
            }
            updates
        };

        let ((), updates) = join(write, follow).await;
        let sequences = updates.iter().map(|event| event["data"]["sequence"].as_u64().unwrap());
        assert!(sequences.eq(1..=COMMANDS as u64));

        let all = call(address, "updates.read", page(0, 100)).await.1;
        assert_eq!(all["events"], json!(updates), "live and replayed updates are equal");
    })
    .await;
}

/// A page reports the next cursor and the head, and a cursor beyond the head is rejected.
#[tokio::test]
async fn run_cursor() {
    on_both_stores(async |storage| {
        let service = Service::start(storage).await;
        let address = service.address();
        call(address, "session.open", open("printing")).await;
        submit(address, print("c1", 1)).await;
        service.work().await;

        for (after, next) in [(0, 1), (1, 2), (2, 2)] {
            let (_, page) = call(address, "updates.read", page(after, 1)).await;
            let cursors = (&page["after"], &page["next"], &page["head"]);
            assert_eq!(cursors, (&json!(after), &json!(next), &json!(2)));
            assert_eq!(page["events"].as_array().unwrap().len(), next - after);
        }
        assert_eq!(failure(address, "updates.read", page(3, 1)).await, "invalid_cursor");

        let path = format!("{SESSIONS}/printing");
        for id in ["3", "-1", "x"] {
            assert_eq!(status(address, &path, &format!("last-event-id: {id}")).await, 400);
        }
    })
    .await;
}

/// Opening a session returns its cursor, and opening it again neither repeats nor skips an update.
#[tokio::test]
async fn run_live_open() {
    on_both_stores(async |storage| {
        let service = Service::start(storage).await;
        let mut client = WebSocketClient::connect(service.address()).await;
        assert_eq!(client.call("session.open", open("printing")).await["cursor"], 0);

        client.call("command", print("c1", 1)).await;
        service.work().await;
        assert_eq!(client.call("session.open", open("printing")).await["cursor"], 2);

        // A rejected open does not end the subscription: c1's two updates and c2's first arrive.
        let other = with_member(open("printing"), "actor_id", json!("scanner"));
        assert_eq!(client.call("session.open", other).await["error"]["code"], "conflict");
        client.call("command", print("c2", 1)).await;
        for sequence in 1..=3 {
            assert_eq!(client.pushed().await.unwrap()["data"]["sequence"], sequence);
        }
    })
    .await;
}

/// A fast and a slow client each follow two sessions on one connection, and get every update in
/// order.
#[tokio::test]
async fn run_live_scope() {
    on_both_stores(async |storage| {
        let service = Service::start(storage).await;
        let address = service.address();
        let [mut quick, mut slow] =
            [WebSocketClient::connect(address).await, WebSocketClient::connect(address).await];
        for client in [&mut quick, &mut slow] {
            for session in ["printing", "copies"] {
                client.call("session.open", open(session)).await;
            }
        }

        for number in 0..30 {
            quick.call("command", print(&format!("c{number}"), 1)).await;
        }

        let copy = with_member(print("copy", 1), "session_id", json!("copies"));
        quick.call("command", copy).await;
        for client in [quick, slow].iter_mut() {
            // The next expected sequence of each session, which have 30 updates and 1.
            let mut next = json!({ "printing": 1, "copies": 1 });
            while next != json!({ "printing": 31, "copies": 2 }) {
                let event = client.pushed().await.unwrap();
                let session = event["data"]["session_id"].as_str().unwrap();
                assert_eq!(event["data"]["sequence"], next[session]);
                next[session] = json!(next[session].as_u64().unwrap() + 1);
            }
        }
    })
    .await;
}

/// Server-Sent Events stream operator actions, and resume from `Last-Event-ID`.
#[tokio::test]
async fn run_live_polling() {
    on_both_stores(async |storage| {
        let service = Service::start(storage).await;
        let address = service.address();
        // The actor and the profile that the guide documents.
        let profile = json!({ "id": "urn:countersign:operators", "version": "1" });
        let open = json!({ "session_id": "operators", "actor_id": "outbox", "profile": profile });
        assert_eq!(call(address, "session.open", open).await.0, "session.opened");

        let mut events = Events::of(address, "operators", 0).await;
        // Two operator actions: pause the whole outbox, and unpause it.
        for (key, raised) in [("k1", true), ("k2", false)] {
            let fence = action_body(&json!({ "kind": "EVERYTHING", "raised": raised }));
            let path = format!("{BASE}/fences");
            caller(address).act(&path, key, &fence).await.unwrap();
        }

        let mut live = Vec::new();
        for (sequence, kind) in
            [(1, "command.accepted"), (2, "command.outcome"), (3, "command.accepted")]
        {
            let event = events.next().await.unwrap();
            assert_eq!(
                (&event["data"]["sequence"], &event["data"]["kind"]),
                (&json!(sequence), &json!(kind))
            );
            live.push(event);
        }
        assert_eq!(live[1]["data"]["payload"]["status"], "completed");

        let mut again = Events::of(address, "operators", 2).await;
        assert_eq!(again.next().await.as_ref(), live.last());
    })
    .await;
}

/// The store plays no part in this, so it runs on SQLite alone.
#[tokio::test]
async fn closes_a_connection_that_stops_reading() {
    let folder = tempfile::tempdir().unwrap();
    let storage = ServiceStorage { folder: folder.path().to_owned(), database: String::new() };
    let service = Service::start(&storage).await;
    let address = service.address();
    call(address, "session.open", open("printing")).await;
    submit(address, print("c1", 1)).await;

    // Replies with this outcome soon fill the socket buffers.
    let large = Report {
        kind: UpdateKind::Completed,
        name: None,
        data: json!({ "text": "x".repeat(60_000) }).to_string(),
    };
    let (session, command) = ("printing".parse().unwrap(), "c1".parse().unwrap());
    let worker = ClaimToken::from_random([1; 16]);
    service.gate.dispatch(&session, worker, LIMIT).await.unwrap();
    service.gate.report(worker, &command, &large).await.unwrap();

    let [mut stalled, mut other] =
        [WebSocketClient::connect(address).await, WebSocketClient::connect(address).await];
    let outcome = json!({ "session_id": "printing", "command_id": "c1" });
    let started = Instant::now();
    stalled.stall("outcome.read", &outcome).await;
    assert!(started.elapsed() >= Duration::from_secs(10), "closed before the send timeout");
    assert_eq!(other.call("outcome.read", outcome).await["state"], "settled");
}
