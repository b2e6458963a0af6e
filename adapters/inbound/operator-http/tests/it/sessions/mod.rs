//! A command that is submitted to a session runs at most once and has one outcome, on PostgreSQL
//! and SQLite. The `run_*` tests are named after the conformance cases of DASP, the session
//! protocol.
//!
//! The test service is a printer that fails for 0 pages, panics for 13 and hangs for 14. Its
//! session `copies` has room for two commands. `gate` blocks store calls just before (`admission`)
//! or after (`admitted`) a command is stored.
//!
//! `submit` returns a command's disposition (`accepted`, `duplicate` or `rejected`) with its
//! sequence or error code. A session numbers its updates from 1: each command gets one when it is
//! admitted, and one with its outcome. `print(id, pages)` is a command, `page(after, limit)` reads
//! updates, and `Events::of` streams those after a number. `service.work` runs one command.

pub(crate) mod client;
mod envelopes;
mod following;
pub(crate) mod printing;

use crate::sessions::client::{
    Events, WebSocketClient, call, failure, message, open, outcome, page, print, start_request,
    status, submit, with_member,
};
use crate::sessions::printing::{Service, on_both_stores};
use domain_core::permission::Permission;
use futures_util::future::{join, join_all};
use inbound_operator_http::{SESSIONS, work};
use serde_json::{Value, json};
use std::sync::atomic::Ordering;
use std::time::Duration;

const PAGES_THAT_PANIC: u32 = 13;
const PAGES_THAT_HANG: u32 = 14;

/// Of concurrent commands with one id, exactly one is accepted, and it runs once.
#[tokio::test]
async fn run_retry() {
    on_both_stores(async |storage| {
        let service = Service::start(storage).await;
        let address = service.address();
        for session in ["printing", "copies"] {
            call(address, "session.open", open(session)).await;
        }

        // Blocks the commands before admission, and then releases them together.
        let race = async |commands: Vec<Value>| {
            service.gate.close("admission");
            let all = commands.len();
            let race = join_all(commands.into_iter().map(|command| submit(address, command)));
            let start = async {
                service.gate.reached(all).await;
                service.gate.open();
            };
            join(race, start).await.0
        };
        let receipts = race(vec![print("c1", 1); 50]).await;
        assert!(receipts.iter().all(|(_, sequence)| *sequence == 1));

        let accepted = receipts.iter().filter(|(disposition, _)| disposition == "accepted");
        assert_eq!(accepted.count(), 1);

        // Two commands with one id that differ in one member alternate in a race. Copies of the
        // winner get its sequence, and the others conflict.
        for (member, value) in [
            ("input", json!({ "pages": 2 })),
            ("name", json!("copy")),
            ("session_id", json!("copies")),
        ] {
            let command = print(member, 1);
            let intents = [command.clone(), with_member(command, member, value)];
            let receipts = race(intents.iter().cycle().take(10).cloned().collect()).await;
            let winner =
                receipts.iter().position(|(disposition, _)| disposition == "accepted").unwrap();
            for (number, (disposition, detail)) in receipts.iter().enumerate() {
                let is_copy_of_winner = number % 2 == winner % 2;
                let expected =
                    if is_copy_of_winner { &receipts[winner].1 } else { &json!("conflict") };
                assert_eq!(detail, expected, "{member} {disposition}");
            }

            let accepted = receipts.iter().filter(|(disposition, _)| disposition == "accepted");
            assert_eq!(accepted.count(), 1);
        }

        service.work().await;
        assert_eq!(storage.printed("c1"), 1);
    })
    .await;
}

/// A session or a command id cannot be reused with other contents.
#[tokio::test]
async fn run_conflict() {
    on_both_stores(async |storage| {
        let service = Service::start(storage).await;
        let address = service.address();
        assert_eq!(
            failure(address, "command", print("c1", 1)).await,
            "not_found",
            "the session is not open"
        );

        for (member, value, code) in [
            ("actor_id", json!("scanner"), "conflict"),
            ("profile", json!({ "id": "urn:other", "version": "1" }), "unsupported_profile"),
        ] {
            let other = with_member(open("printing"), member, value);
            assert_eq!(failure(address, "session.open", other).await, code);
        }

        for session in ["printing", "copies"] {
            let (kind, data) = call(address, "session.open", open(session)).await;
            assert_eq!((&*kind, &data["cursor"]), ("session.opened", &json!(0)));
        }

        // A rejected command does not use up its id.
        for (command, code) in [
            (with_member(print("c1", 1), "name", json!("scan")), "unsupported_command"),
            (with_member(print("c1", 1), "input", json!({})), "no_pages"),
        ] {
            assert_eq!(submit(address, command).await, ("rejected".to_owned(), json!(code)));
        }
        assert_eq!(submit(address, print("c1", 1)).await, ("accepted".to_owned(), json!(1)));

        for (member, value) in [
            ("input", json!({ "pages": 2 })),
            ("input", json!({ "pages": 1, "colour": null })),
            ("name", json!("copy")),
            ("session_id", json!("copies")),
        ] {
            let (disposition, detail) =
                submit(address, with_member(print("c1", 1), member, value)).await;
            assert_eq!((&*disposition, &detail), ("rejected", &json!("conflict")), "{member}");
        }
        assert_eq!(call(address, "updates.read", page(0, 9)).await.1["head"], 1);
    })
    .await;
}

/// A command whose client disconnects before the receipt still runs, once.
#[tokio::test]
async fn run_disconnect() {
    on_both_stores(async |storage| {
        let service = Service::start(storage).await;
        let address = service.address();
        call(address, "session.open", open("printing")).await;
        service.gate.close("admitted");

        let command = message("command", "r1", &print("c1", 1)).to_string();
        let lost = start_request(address, "POST", SESSIONS, "accept: */*", &command).await;
        service.gate.reached(1).await;
        drop(lost);
        service.gate.open();
        service.work().await;

        // The file `empty` makes the printer reject new commands, but a retry of the admitted one
        // is still a duplicate.
        std::fs::write(storage.folder.join("empty"), "").unwrap();
        assert_eq!(submit(address, print("c1", 1)).await, ("duplicate".to_owned(), json!(1)));

        for (command, code) in [(print("c1", 2), "conflict"), (print("c2", 1), "no_paper")] {
            assert_eq!(submit(address, command).await, ("rejected".to_owned(), json!(code)));
        }
        assert_eq!(storage.printed("c1"), 1);
    })
    .await;
}

/// An outcome is pending until its command has run, and then equals the saved update.
#[tokio::test]
async fn run_outcome() {
    on_both_stores(async |storage| {
        let service = Service::start(storage).await;
        let address = service.address();
        call(address, "session.open", open("printing")).await;

        for (id, pages, status) in [("c1", 1, "completed"), ("c2", 0, "failed")] {
            submit(address, print(id, pages)).await;
            let pending = outcome(address, "printing", id).await;
            assert_eq!((&pending["state"], &pending["outcome"]), (&json!("pending"), &Value::Null));

            service.work().await;
            let settled = outcome(address, "printing", id).await;
            assert_eq!(
                (&settled["state"], &settled["outcome"]["status"]),
                (&json!("settled"), &json!(status))
            );

            let before = settled["sequence"].as_u64().unwrap() - 1;
            let (_, saved) =
                call(address, "updates.read", page(usize::try_from(before).unwrap(), 1)).await;
            assert_eq!(saved["events"][0]["data"]["payload"], settled["outcome"]);
        }

        let error =
            json!({ "code": "jammed", "message": "the paper is jammed", "retryable": false });
        assert_eq!(outcome(address, "printing", "c2").await["outcome"]["error"], error);
        assert_eq!(
            outcome(address, "printing", "c3").await["error"]["code"],
            "not_found",
            "never pending"
        );
    })
    .await;
}

/// A hung command times out without blocking other sessions.
#[tokio::test]
async fn a_hung_command_ends_as_uncertain() {
    on_both_stores(async |storage| {
        let service = Service::start(storage).await;
        let address = service.address();
        for session in ["printing", "copies"] {
            call(address, "session.open", open(session)).await;
        }

        submit(address, print("c1", PAGES_THAT_HANG)).await;
        submit(address, with_member(print("c2", 1), "session_id", json!("copies"))).await;
        let worker = tokio::spawn(work(service.host.clone(), Duration::from_secs(1)));
        for (session, admitted, status) in
            [("copies", 1, "completed"), ("printing", 1, "uncertain")]
        {
            let ended = Events::of(address, session, admitted).await.next().await.unwrap();
            assert_eq!(ended["data"]["payload"]["status"], status);
        }
        worker.abort();
    })
    .await;
}

/// A command that panics ends as uncertain, and the next command still completes.
#[tokio::test]
async fn run_uncertain() {
    on_both_stores(async |storage| {
        let service = Service::start(storage).await;
        let address = service.address();
        call(address, "session.open", open("printing")).await;
        let worker = tokio::spawn(work(service.host.clone(), Duration::from_secs(10)));
        for (id, pages) in [("c1", PAGES_THAT_PANIC), ("c2", 1)] {
            submit(address, print(id, pages)).await;
        }

        // Updates 1 and 2 are the admissions. c1 ends last, when its lease has expired.
        let mut events = Events::of(address, "printing", 2).await;
        for (id, status) in [("c2", "completed"), ("c1", "uncertain")] {
            let ended = events.next().await.unwrap();
            let ended = (&ended["data"]["command_id"], &ended["data"]["payload"]["status"]);
            assert_eq!(ended, (&json!(id), &json!(status)));
        }
        worker.abort();
    })
    .await;
}

/// A session that the caller may not use looks like one that does not exist.
#[tokio::test]
async fn run_auth() {
    on_both_stores(async |storage| {
        let service = Service::start(storage).await;
        let reader = service.listener_with(Permission::Read).await;
        let auditor = service.listener_with(Permission::Audit).await;
        let owner_address = service.address();

        let assert_hidden = async |address, session: &str| {
            let command = with_member(print("c1", 1), "session_id", json!(session));
            for (kind, data) in [
                ("session.open", open(session)),
                ("command", command),
                ("view.read", json!({ "session_id": session })),
                ("updates.read", with_member(page(0, 1), "session_id", json!(session))),
                ("outcome.read", json!({ "session_id": session, "command_id": "c1" })),
            ] {
                assert_eq!(failure(address, kind, data).await, "not_found", "{kind} {session}");
            }

            let path = format!("{SESSIONS}/{session}");
            assert_eq!(status(address, &path, "accept: text/event-stream").await, 404);
        };

        call(owner_address, "session.open", open("printing")).await;
        submit(owner_address, print("c1", 1)).await;
        // The session `operators` needs the audit permission, `printing` needs the one to read, and
        // `other` does not exist.
        assert_hidden(reader.address(), "operators").await;
        assert_hidden(auditor.address(), "printing").await;
        assert_hidden(owner_address, "other").await;
        let two_tokens = status(owner_address, SESSIONS, "authorization: Bearer other").await;
        assert_eq!(two_tokens, 401, "a request with two tokens is rejected");

        // Revoking access closes the open streams and hides the stored updates.
        let mut client = WebSocketClient::connect(owner_address).await;
        client.call("session.open", open("printing")).await;
        let mut events = Events::of(owner_address, "printing", 0).await;
        assert!(events.next().await.is_some());

        service.closed.store(true, Ordering::Relaxed);
        assert_eq!((client.pushed().await, events.next().await), (None, None));
        assert_hidden(owner_address, "printing").await;
    })
    .await;
}

/// A full session rejects new commands, but still finishes and deduplicates the admitted ones.
#[tokio::test]
async fn run_capacity() {
    on_both_stores(async |storage| {
        let service = Service::start(storage).await;
        let address = service.address();
        call(address, "session.open", open("copies")).await;

        let copy = |id: &str| with_member(print(id, 1), "session_id", json!("copies"));
        for (id, disposition, detail) in [
            ("c1", "accepted", json!(1)),
            ("c2", "accepted", json!(2)),
            ("c3", "rejected", json!("limit_exceeded")),
            ("c1", "duplicate", json!(1)),
        ] {
            assert_eq!(submit(address, copy(id)).await, (disposition.to_owned(), detail));
        }

        for id in ["c1", "c2"] {
            service.work().await;
            assert_eq!(outcome(address, "copies", id).await["state"], "settled");
        }
        assert_eq!(submit(address, copy("c3")).await.1, "limit_exceeded");

        // The last of the four updates is c2's outcome.
        let mut events = Events::of(address, "copies", 3).await;
        assert_eq!(events.next().await.unwrap()["data"]["command_id"], "c2");
    })
    .await;
}
