//! Session messages on PostgreSQL and SQLite: their `source` identifies the store, and outputs are
//! made *portable*, that is, converted to the JSON that the protocol allows. For example, a
//! fraction becomes a string. The test printer returns a fraction for 15 pages, and an array, which
//! is invalid, for 16.
//!
//! A session numbers its updates from 1: each command gets one when it is admitted, and one with
//! its outcome. `service.work` runs one command, and `service.gate` is the service's store.

use crate::sessions::client::{
    Events, call, caller, message, open, outcome, page, print, submit, with_member,
};
use crate::sessions::printing::{LIMIT, Service, on_both_stores};
use domain_core::command::UpdateKind;
use domain_core::identity::ClaimToken;
use inbound_operator_http::SESSIONS;
use serde_json::json;
use sessions_core::ports::{CommandStore as _, Report};
use std::collections::BTreeSet;
use std::sync::Mutex;

#[tokio::test]
async fn replies_and_updates_share_the_source_of_their_store() {
    let sources = Mutex::new(BTreeSet::new());
    on_both_stores(async |storage| {
        let (first, second) = (Service::start(storage).await, Service::start(storage).await);
        let opening = message("session.open", "r1", &open("printing"));
        let reply = caller(first.address()).act(SESSIONS, "unused", &opening).await.unwrap();
        let source = reply["source"].as_str().unwrap();
        assert!(source.starts_with("urn:countersign:host:"), "{source}");

        // Another process on the same store gives every session's updates the same source.
        let address = second.address();
        call(address, "session.open", open("copies")).await;
        for session in ["printing", "copies"] {
            submit(address, with_member(print(session, 1), "session_id", json!(session))).await;
            let event = Events::of(address, session, 0).await.next().await.unwrap();
            assert_eq!(event["source"], source);
            assert_eq!(event["id"], format!("{session}:1"));
        }
        sources.lock().unwrap().insert(source.to_owned());
    })
    .await;
    // The two stores have different sources.
    assert_eq!(sources.into_inner().unwrap().len(), 2);
}

#[tokio::test]
async fn a_view_has_the_session_and_its_cursor() {
    on_both_stores(async |storage| {
        let service = Service::start(storage).await;
        let address = service.address();
        call(address, "session.open", open("printing")).await;
        submit(address, print("c1", 1)).await;
        let (kind, view) = call(address, "view.read", json!({ "session_id": "printing" })).await;
        let expected =
            with_member(with_member(open("printing"), "cursor", json!(1)), "state", json!({}));
        assert_eq!((&*kind, view), ("view", expected));
    })
    .await;
}

#[tokio::test]
async fn outputs_are_made_portable_before_they_are_saved() {
    on_both_stores(async |storage| {
        let service = Service::start(storage).await;
        let address = service.address();
        call(address, "session.open", open("printing")).await;
        for (id, pages) in [("fraction", 15), ("array", 16)] {
            submit(address, print(id, pages)).await;
            service.work().await;
        }

        let (session, command) = ("printing".parse().unwrap(), "fraction".parse().unwrap());
        let saved = service.gate.command_status(&session, &command).await.unwrap();
        assert_eq!(saved.unwrap().outcome.unwrap().data, r#"{"price":"1.50"}"#);

        let array = outcome(address, "printing", "array").await["outcome"].take();
        assert_eq!(array["status"], "uncertain");
        assert_eq!(array["error"]["code"], "invalid_output");
    })
    .await;
}

/// The first release saved a command's output without converting it, so it must be converted when
/// it is read.
#[tokio::test]
async fn pages_with_unportable_saved_outcomes_are_readable() {
    on_both_stores(async |storage| {
        let service = Service::start(storage).await;
        let address = service.address();
        call(address, "session.open", open("printing")).await;

        // Save outcomes as that release did: a fraction, text that is not JSON, and an error with
        // an invalid code and an oversized message.
        let long =
            json!({ "code": "PAPER JAM", "message": "x".repeat(70_000), "retryable": false });
        let (session, worker) = ("printing".parse().unwrap(), ClaimToken::from_random([1; 16]));
        for (id, kind, data) in [
            ("c1", UpdateKind::Completed, r#"{"price":1.5}"#.to_owned()),
            ("c2", UpdateKind::Completed, "done".to_owned()),
            ("c3", UpdateKind::Failed, long.to_string()),
        ] {
            submit(address, print(id, 1)).await;
            service.gate.dispatch(&session, worker, LIMIT).await.unwrap();
            let report = Report { kind, name: None, data };
            service.gate.report(worker, &id.parse().unwrap(), &report).await.unwrap();
        }

        let events = call(address, "updates.read", page(0, 100)).await.1["events"].take();
        // Admissions and outcomes alternate, so the outcomes have the indexes 1, 3 and 5.
        let payload = |index: usize| &events[index]["data"]["payload"];
        assert_eq!(payload(1)["output"], json!({ "price": "1.5" }));
        assert_eq!(payload(3)["output"], json!({ "unportable_json": "done" }));
        assert_eq!(payload(5)["error"]["code"], "paper_jam");
        assert!(events[5].to_string().len() <= 65_536);
        assert_eq!(outcome(address, "printing", "c1").await["outcome"], *payload(1));
        assert_eq!(Events::of(address, "printing", 1).await.next().await.unwrap(), events[1]);
    })
    .await;
}
