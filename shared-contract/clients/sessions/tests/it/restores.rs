//! A session service (the *host*) is identified by its *source*, which changes when its database is
//! restored. It then admits no command that a client meant for the old source. In a database that
//! may be a copy, it runs no command until an operator has claimed or detached that.
//!
//! To *admit* a command is to save it, which adds a row to `command_update`. `Shop::idle` is a
//! service that admits commands without running them, and its closure may configure it.
//! `order(5, "")` is an input of five cents without a simulated fault.

use crate::client::{Client, order};
use crate::database::SessionDatabase;
use crate::following::{client, profile};
use crate::shop::Shop;
use countersign_sessions::client::{ClientError, Violation};
use serde_json::json;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::time::Duration;
use testkit::wait::pass;

/// Generates a new identity, as a restore does.
const NEW_SOURCE: &str = "UPDATE countersign.command_host SET id = DEFAULT";

#[tokio::test]
async fn a_host_with_another_source_admits_no_command_and_creates_no_session() {
    let database = SessionDatabase::create().await;
    let shop = Shop::idle(&database.name, |actor| actor).await;
    let client = client(shop.server.address(), &shop.service.source().await.unwrap());
    let mut open = client.session("s", profile());
    open.submit("first", "place", order(5, "")).await.unwrap();

    database.execute(NEW_SOURCE).await;
    for mut session in [open, client.session("t", profile())] {
        let result = session.submit("payment", "charge", order(5, "")).await;
        assert!(matches!(result, Err(ClientError::Violation(Violation::OtherHost))), "{result:?}");
    }

    assert_eq!(database.count("countersign.command_update WHERE command_id = 'payment'").await, 0);
    assert_eq!(database.count("countersign.command_session WHERE session = 't'").await, 0);
    database.remove().await;
}

/// The authorizer changes the source, because it runs between a request's first read and the
/// admission.
#[tokio::test]
async fn the_admitting_transaction_checks_the_source() {
    let database = SessionDatabase::create().await;
    let restore_requested = Arc::new(AtomicBool::new(false));
    let (owner, is_due) = (database.owner.clone(), Arc::clone(&restore_requested));
    let authorizer = move |_| {
        let (owner, is_due) = (owner.clone(), is_due.swap(false, SeqCst));
        async move {
            if is_due {
                sqlx::query(NEW_SOURCE).execute(&owner).await?;
            }
            Ok(true)
        }
    };
    let shop = Shop::idle(&database.name, |actor| actor.authorize(authorizer)).await;

    for (name, input) in [("charge", order(5, "")), ("cancel", json!({ "command_id": "first" }))] {
        let source = shop.service.source().await.unwrap();
        let mut session = client(shop.server.address(), &source).session("s", profile());
        session.submit("first", "place", order(5, "")).await.unwrap();

        restore_requested.store(true, SeqCst);
        let result = session.submit("second", name, input).await;
        assert!(matches!(result, Err(ClientError::Violation(Violation::OtherHost))), "{result:?}");
        assert_eq!(database.count("countersign.command_update WHERE session = 's'").await, 1);
    }
    database.remove().await;
}

/// A database that a service has used, with the pending payment `inherited`, as a restored dump
/// shows it: with other object ids. A new service runs on it, and has admitted the payment `new`.
async fn copy_with_two_payments() -> (SessionDatabase, Shop, Client) {
    let database = SessionDatabase::create().await;
    let original = Shop::idle(&database.name, |actor| actor).await;
    Client::connect(original.server.address()).await.start("inherited", "charge", "").await;
    database.execute("INSERT INTO countersign.outbox_served_instance VALUES (true, '0/1/2')").await;

    let shop = Shop::start(&database).await;
    pass(Duration::from_millis(500)).await;
    let mut client = Client::connect(shop.server.address()).await;
    client.open("inherited").await;
    client.start("new", "charge", "").await;

    pass(Duration::from_millis(500)).await;
    assert_eq!(database.count("countersign.command_pending WHERE attempts = 0").await, 2);
    (database, shop, client)
}

#[tokio::test]
async fn a_restored_database_runs_its_commands_once_it_is_claimed() {
    let (database, _shop, mut client) = copy_with_two_payments().await;

    database.execute("SELECT countersign.claim_outbox()").await;
    for id in ["inherited", "new"] {
        assert_eq!(client.outcome(id).await["status"], "completed");
    }
    assert_eq!(database.count("external WHERE kind = 'charged'").await, 2);
    database.remove().await;
}

#[tokio::test]
async fn a_detached_copy_leaves_its_pending_commands_to_the_original() {
    let (database, _shop, mut client) = copy_with_two_payments().await;
    client.submit("inherited", "behind", "charge", order(5, "")).await;

    database.execute("SELECT countersign.detach_outbox()").await;
    for id in ["inherited", "behind", "new"] {
        let outcome = client.outcome(id).await;
        assert_eq!(outcome["status"], "uncertain", "{outcome}");
        assert_eq!(outcome["error"]["code"], "detached", "{outcome}");
    }

    client.submit("inherited", "own", "charge", order(5, "")).await;
    assert_eq!(client.outcome("own").await["status"], "completed");
    assert_eq!(database.count("external WHERE kind = 'charged'").await, 1);
    database.remove().await;
}
