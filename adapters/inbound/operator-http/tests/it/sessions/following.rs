//! Following a service's sessions, on both stores. The cases have the names that the draft of DASP gives to its own.

use crate::harness::order;
use crate::sessions::client::{
    Events, Line, ask, but, caller, failure, give, open, page, print, status,
};
use crate::sessions::printing::{LIMIT, Service, ServiceStorage, on_both};
use application_core::operator::ports::{CommandStore as _, Report};
use domain_core::command::UpdateKind;
use domain_core::identity::ClaimToken;
use futures_util::future::join;
use inbound_operator_http::SESSIONS;
use inbound_operator_http::api::BASE;
use serde_json::json;
use std::time::{Duration, Instant};
use tokio::sync::oneshot;

/// Commands are admitted while somebody reads what was and follows what comes: nothing is missing between the two.
#[tokio::test]
async fn run_replay() {
    const COMMANDS: usize = 60;
    const AFTERWARDS: usize = 20;
    on_both(async |storage| {
        let service = Service::start(storage).await;
        let at = service.address();
        ask(at, "session.open", open("printing")).await;
        let (opened, mut opening) = oneshot::channel();
        let write = async {
            for number in 0..COMMANDS {
                if number == COMMANDS - AFTERWARDS {
                    (&mut opening).await.unwrap();
                }
                give(at, print(&format!("c{number}"), 1)).await;
            }
        };
        let follow = async {
            let mut line = Line::connect(at).await;
            let mut polled = Events::of(at, "printing", 0).await;
            for _ in 0..10 {
                polled.next().await;
            }
            let session = line.ask("session.open", open("printing")).await;
            opened.send(()).unwrap();
            let boundary = usize::try_from(session["cursor"].as_u64().unwrap()).unwrap();
            assert!(
                (10..COMMANDS).contains(&boundary),
                "something is on both sides of {boundary}"
            );
            let mut seen = Vec::new();
            while seen.len() < boundary {
                let next = page(seen.len(), 7.min(boundary - seen.len()));
                let next = line.ask("updates.read", next).await;
                seen.extend(next["events"].as_array().unwrap().clone());
            }
            while seen.len() < COMMANDS {
                seen.push(line.pushed().await.unwrap());
            }
            seen
        };
        let ((), seen) = join(write, follow).await;
        let sequences = seen
            .iter()
            .map(|event| event["data"]["sequence"].as_u64().unwrap());
        assert!(sequences.eq(1..=COMMANDS as u64));
        let all = ask(at, "updates.read", page(0, 100)).await.1;
        assert_eq!(
            all["events"],
            json!(seen),
            "live and read again they are the same"
        );
    })
    .await;
}

#[tokio::test]
async fn run_cursor() {
    on_both(async |storage| {
        let service = Service::start(storage).await;
        let at = service.address();
        ask(at, "session.open", open("printing")).await;
        give(at, print("c1", 1)).await;
        service.work().await;
        for (after, next) in [(0, 1), (1, 2), (2, 2)] {
            let (_, page) = ask(at, "updates.read", page(after, 1)).await;
            let places = (&page["after"], &page["next"], &page["head"]);
            assert_eq!(places, (&json!(after), &json!(next), &json!(2)));
            assert_eq!(page["events"].as_array().unwrap().len(), next - after);
        }
        assert_eq!(
            failure(at, "updates.read", page(3, 1)).await,
            "invalid_cursor"
        );
        let path = format!("{SESSIONS}/printing");
        for id in ["3", "-1", "x"] {
            assert_eq!(
                status(at, &path, &format!("last-event-id: {id}")).await,
                400
            );
        }
    })
    .await;
}

/// An opening says where it begins before anything comes; the same again changes nothing.
#[tokio::test]
async fn run_live_open() {
    on_both(async |storage| {
        let service = Service::start(storage).await;
        let mut line = Line::connect(service.address()).await;
        assert_eq!(
            line.ask("session.open", open("printing")).await["cursor"],
            0
        );
        line.ask("command", print("c1", 1)).await;
        service.work().await;
        assert_eq!(
            line.ask("session.open", open("printing")).await["cursor"],
            2
        );
        let other = but(open("printing"), "actor_id", json!("scanner"));
        assert_eq!(
            line.ask("session.open", other).await["error"]["code"],
            "conflict"
        );
        line.ask("command", print("c2", 1)).await;
        for sequence in 1..=3 {
            assert_eq!(line.pushed().await.unwrap()["data"]["sequence"], sequence);
        }
    })
    .await;
}

/// Several sessions on one connection, and somebody who is slower than the others.
#[tokio::test]
async fn run_live_scope() {
    on_both(async |storage| {
        let service = Service::start(storage).await;
        let at = service.address();
        let [mut quick, mut slow] = [Line::connect(at).await, Line::connect(at).await];
        for line in [&mut quick, &mut slow] {
            for session in ["printing", "copies"] {
                line.ask("session.open", open(session)).await;
            }
        }
        for number in 0..30 {
            quick.ask("command", print(&format!("c{number}"), 1)).await;
        }
        let copy = but(print("copy", 1), "session_id", json!("copies"));
        quick.ask("command", copy).await;
        for line in [quick, slow].iter_mut() {
            let mut next = json!({ "printing": 1, "copies": 1 });
            while next != json!({ "printing": 31, "copies": 2 }) {
                let event = line.pushed().await.unwrap();
                let session = event["data"]["session_id"].as_str().unwrap();
                assert_eq!(event["data"]["sequence"], next[session]);
                next[session] = json!(next[session].as_u64().unwrap() + 1);
            }
        }
    })
    .await;
}

/// Without a WebSocket: what operators do, live, and again from where one was.
#[tokio::test]
async fn run_live_polling() {
    on_both(async |storage| {
        let service = Service::start(storage).await;
        let at = service.address();
        // The actor and the profile that the guide documents.
        let profile = json!({ "id": "urn:countersign:operators", "version": "1" });
        let open = json!({ "session_id": "operators", "actor_id": "outbox", "profile": profile });
        assert_eq!(ask(at, "session.open", open).await.0, "session.opened");
        let mut events = Events::of(at, "operators", 0).await;
        for (key, raised) in [("k1", true), ("k2", false)] {
            let fence = order(&json!({ "kind": "EVERYTHING", "raised": raised }));
            let path = format!("{BASE}/fences");
            caller(at).act(&path, key, &fence).await.unwrap();
        }
        let mut live = Vec::new();
        for (sequence, kind) in [
            (1, "command.accepted"),
            (2, "command.outcome"),
            (3, "command.accepted"),
        ] {
            let event = events.next().await.unwrap();
            assert_eq!(
                (&event["data"]["sequence"], &event["data"]["kind"]),
                (&json!(sequence), &json!(kind))
            );
            live.push(event);
        }
        assert_eq!(live[1]["data"]["payload"]["status"], "completed");
        let mut again = Events::of(at, "operators", 2).await;
        assert_eq!(again.next().await.as_ref(), live.last());
    })
    .await;
}

/// The store plays no part in this, so it runs on SQLite alone.
#[tokio::test]
async fn closes_a_connection_that_stops_reading() {
    let folder = tempfile::tempdir().unwrap();
    let storage = ServiceStorage {
        folder: folder.path().to_owned(),
        database: String::new(),
    };
    let service = Service::start(&storage).await;
    let at = service.address();
    ask(at, "session.open", open("printing")).await;
    give(at, print("c1", 1)).await;
    // Replies with this outcome soon fill the socket buffers.
    let large = Report {
        kind: UpdateKind::Completed,
        name: None,
        data: json!({ "text": "x".repeat(60_000) }).to_string(),
    };
    let (session, command) = ("printing".parse().unwrap(), "c1".parse().unwrap());
    let worker = ClaimToken::from_random([1; 16]);
    service
        .gate
        .dispatch(&session, worker, LIMIT)
        .await
        .unwrap();
    service.gate.report(worker, &command, &large).await.unwrap();

    let [mut stalled, mut other] = [Line::connect(at).await, Line::connect(at).await];
    let outcome = json!({ "session_id": "printing", "command_id": "c1" });
    let started = Instant::now();
    stalled.stall("outcome.read", &outcome).await;
    assert!(
        started.elapsed() >= Duration::from_secs(10),
        "closed before the send timeout"
    );
    assert_eq!(other.ask("outcome.read", outcome).await["state"], "settled");
}
