//! Giving commands to a service's sessions, on both stores. The cases have the names that the draft of DASP gives to its
//! own.

pub(crate) mod client;
mod envelopes;
mod following;
pub(crate) mod printing;

use crate::sessions::client::{
    Events, Line, ask, begin, but, failure, give, message, open, outcome, page, print, status,
};
use crate::sessions::printing::{Service, on_both};
use domain_core::permission::Permission;
use futures_util::future::{join, join_all};
use inbound_operator_http::{SESSIONS, work};
use serde_json::{Value, json};
use std::sync::atomic::Ordering;
use std::time::Duration;

#[tokio::test]
async fn run_retry() {
    on_both(async |storage| {
        let service = Service::start(storage).await;
        let at = service.address();
        for session in ["printing", "copies"] {
            ask(at, "session.open", open(session)).await;
        }
        // Everybody is let to the store at once.
        let race = async |commands: Vec<Value>| {
            service.gate.close("admission");
            let all = commands.len();
            let race = join_all(commands.into_iter().map(|command| give(at, command)));
            let start = async {
                service.gate.reached(all).await;
                service.gate.open();
            };
            join(race, start).await.0
        };
        let receipts = race(vec![print("c1", 1); 50]).await;
        assert!(receipts.iter().all(|(_, sequence)| *sequence == 1));
        let accepted = receipts.iter().filter(|(how, _)| how == "accepted");
        assert_eq!(accepted.count(), 1);

        for (member, value) in [
            ("input", json!({ "pages": 2 })),
            ("name", json!("copy")),
            ("session_id", json!("copies")),
        ] {
            let command = print(member, 1);
            let intents = [command.clone(), but(command, member, value)];
            let first = race(intents.iter().cycle().take(10).cloned().collect()).await;
            let winner = first.iter().position(|(how, _)| how == "accepted").unwrap();
            for (number, (how, why)) in first.iter().enumerate() {
                let equal = number % 2 == winner % 2;
                let expected = if equal {
                    &first[winner].1
                } else {
                    &json!("conflict")
                };
                assert_eq!(why, expected, "{member} {how}");
            }
            let accepted = first.iter().filter(|(how, _)| how == "accepted");
            assert_eq!(accepted.count(), 1);
        }
        service.work().await;
        assert_eq!(storage.printed("c1"), 1);
    })
    .await;
}

#[tokio::test]
async fn run_conflict() {
    on_both(async |storage| {
        let service = Service::start(storage).await;
        let at = service.address();
        assert_eq!(
            failure(at, "command", print("c1", 1)).await,
            "not_found",
            "it is not open"
        );
        for (member, value, code) in [
            ("actor_id", json!("scanner"), "conflict"),
            (
                "profile",
                json!({ "id": "urn:other", "version": "1" }),
                "unsupported_profile",
            ),
        ] {
            let other = but(open("printing"), member, value);
            assert_eq!(failure(at, "session.open", other).await, code);
        }
        for session in ["printing", "copies"] {
            let (kind, data) = ask(at, "session.open", open(session)).await;
            assert_eq!((&*kind, &data["cursor"]), ("session.opened", &json!(0)));
        }
        // What is refused leaves its id to others.
        for (command, code) in [
            (
                but(print("c1", 1), "name", json!("scan")),
                "unsupported_command",
            ),
            (but(print("c1", 1), "input", json!({})), "no_pages"),
        ] {
            assert_eq!(
                give(at, command).await,
                ("rejected".to_owned(), json!(code))
            );
        }
        assert_eq!(
            give(at, print("c1", 1)).await,
            ("accepted".to_owned(), json!(1))
        );
        for (member, value) in [
            ("input", json!({ "pages": 2 })),
            ("input", json!({ "pages": 1, "colour": null })),
            ("name", json!("copy")),
            ("session_id", json!("copies")),
        ] {
            let (how, why) = give(at, but(print("c1", 1), member, value)).await;
            assert_eq!((&*how, &why), ("rejected", &json!("conflict")), "{member}");
        }
        assert_eq!(ask(at, "updates.read", page(0, 9)).await.1["head"], 1);
    })
    .await;
}

#[tokio::test]
async fn run_disconnect() {
    on_both(async |storage| {
        let service = Service::start(storage).await;
        let at = service.address();
        ask(at, "session.open", open("printing")).await;
        service.gate.close("admitted");
        let command = message("command", "r1", &print("c1", 1)).to_string();
        let lost = begin(at, "POST", SESSIONS, "accept: */*", &command).await;
        service.gate.reached(1).await;
        drop(lost);
        service.gate.open();
        service.work().await;
        // The printer would not take it now, but it did.
        std::fs::write(storage.folder.join("empty"), "").unwrap();
        assert_eq!(
            give(at, print("c1", 1)).await,
            ("duplicate".to_owned(), json!(1))
        );
        for (command, code) in [(print("c1", 2), "conflict"), (print("c2", 1), "no_paper")] {
            assert_eq!(
                give(at, command).await,
                ("rejected".to_owned(), json!(code))
            );
        }
        assert_eq!(storage.printed("c1"), 1);
    })
    .await;
}

#[tokio::test]
async fn run_outcome() {
    on_both(async |storage| {
        let service = Service::start(storage).await;
        let at = service.address();
        ask(at, "session.open", open("printing")).await;
        for (id, pages, status) in [("c1", 1, "completed"), ("c2", 0, "failed")] {
            give(at, print(id, pages)).await;
            let pending = outcome(at, "printing", id).await;
            assert_eq!(
                (&pending["state"], &pending["outcome"]),
                (&json!("pending"), &Value::Null)
            );
            service.work().await;
            let settled = outcome(at, "printing", id).await;
            assert_eq!(
                (&settled["state"], &settled["outcome"]["status"]),
                (&json!("settled"), &json!(status))
            );
            let before = settled["sequence"].as_u64().unwrap() - 1;
            let (_, saved) = ask(
                at,
                "updates.read",
                page(usize::try_from(before).unwrap(), 1),
            )
            .await;
            assert_eq!(saved["events"][0]["data"]["payload"], settled["outcome"]);
        }
        let error =
            json!({ "code": "jammed", "message": "the paper is jammed", "retryable": false });
        assert_eq!(
            outcome(at, "printing", "c2").await["outcome"]["error"],
            error
        );
        assert_eq!(
            outcome(at, "printing", "c3").await["error"]["code"],
            "not_found",
            "never pending"
        );
    })
    .await;
}

/// A command that never ends is given up, and keeps no other session back.
#[tokio::test]
async fn what_hangs_is_uncertain() {
    on_both(async |storage| {
        let service = Service::start(storage).await;
        let at = service.address();
        for session in ["printing", "copies"] {
            ask(at, "session.open", open(session)).await;
        }
        give(at, print("c1", 14)).await;
        give(at, but(print("c2", 1), "session_id", json!("copies"))).await;
        let worker = tokio::spawn(work(service.host.clone(), Duration::from_secs(1)));
        for (session, admitted, status) in
            [("copies", 1, "completed"), ("printing", 1, "uncertain")]
        {
            let ended = Events::of(at, session, admitted)
                .await
                .next()
                .await
                .unwrap();
            assert_eq!(ended["data"]["payload"]["status"], status);
        }
        worker.abort();
    })
    .await;
}

/// A command that panics takes no other with it.
#[tokio::test]
async fn run_uncertain() {
    on_both(async |storage| {
        let service = Service::start(storage).await;
        let at = service.address();
        ask(at, "session.open", open("printing")).await;
        let worker = tokio::spawn(work(service.host.clone(), Duration::from_secs(10)));
        for (id, pages) in [("c1", 13), ("c2", 1)] {
            give(at, print(id, pages)).await;
        }
        let mut events = Events::of(at, "printing", 2).await;
        for (id, status) in [("c2", "completed"), ("c1", "uncertain")] {
            let ended = events.next().await.unwrap();
            let ended = (
                &ended["data"]["command_id"],
                &ended["data"]["payload"]["status"],
            );
            assert_eq!(ended, (&json!(id), &json!(status)));
        }
        worker.abort();
    })
    .await;
}

#[tokio::test]
async fn run_auth() {
    on_both(async |storage| {
        let service = Service::start(storage).await;
        let reader = service.seen_with(Permission::Read).await;
        let auditor = service.seen_with(Permission::Audit).await;
        let here = service.address();
        let hidden = async |at, session: &str| {
            let command = but(print("c1", 1), "session_id", json!(session));
            for (kind, data) in [
                ("session.open", open(session)),
                ("command", command),
                ("view.read", json!({ "session_id": session })),
                (
                    "updates.read",
                    but(page(0, 1), "session_id", json!(session)),
                ),
                (
                    "outcome.read",
                    json!({ "session_id": session, "command_id": "c1" }),
                ),
            ] {
                assert_eq!(
                    failure(at, kind, data).await,
                    "not_found",
                    "{kind} {session}"
                );
            }
            let path = format!("{SESSIONS}/{session}");
            assert_eq!(status(at, &path, "accept: text/event-stream").await, 404);
        };
        ask(here, "session.open", open("printing")).await;
        give(here, print("c1", 1)).await;
        hidden(reader.address(), "operators").await;
        hidden(auditor.address(), "printing").await;
        hidden(here, "other").await;
        let nobody = status(here, SESSIONS, "authorization: Bearer other").await;
        assert_eq!(nobody, 401, "two tokens are none");

        // Whoever is let in no more hears nothing more, and learns nothing of what was saved.
        let mut line = Line::connect(here).await;
        line.ask("session.open", open("printing")).await;
        let mut events = Events::of(here, "printing", 0).await;
        assert!(events.next().await.is_some());
        service.closed.store(true, Ordering::Relaxed);
        assert_eq!((line.pushed().await, events.next().await), (None, None));
        hidden(here, "printing").await;
    })
    .await;
}

#[tokio::test]
async fn run_capacity() {
    on_both(async |storage| {
        let service = Service::start(storage).await;
        let at = service.address();
        ask(at, "session.open", open("copies")).await;
        let copy = |id: &str| but(print(id, 1), "session_id", json!("copies"));
        for (id, how, why) in [
            ("c1", "accepted", json!(1)),
            ("c2", "accepted", json!(2)),
            ("c3", "rejected", json!("limit_exceeded")),
            ("c1", "duplicate", json!(1)),
        ] {
            assert_eq!(give(at, copy(id)).await, (how.to_owned(), why));
        }
        for id in ["c1", "c2"] {
            service.work().await;
            assert_eq!(outcome(at, "copies", id).await["state"], "settled");
        }
        assert_eq!(give(at, copy("c3")).await.1, "limit_exceeded");
        let mut events = Events::of(at, "copies", 3).await;
        assert_eq!(events.next().await.unwrap()["data"]["command_id"], "c2");
    })
    .await;
}
