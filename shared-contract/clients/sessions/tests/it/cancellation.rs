//! A session runs its commands in order. The built-in `cancel` command ends a queued or
//! transactional command (`place`) without effect, while a handler with external effects (`charge`)
//! decides for itself. Inputs such as `hang` select a fault in `shop.rs`.
//!
//! `client.start(id, name, fault)` opens the session `id`, and submits a command with the same id.
//! `client.submit` takes the session, the command's id, its name and its input, such as
//! `order(cents, fault)`. Handlers note their progress in the table `external`, outside their
//! transaction. `Shop::idle` is the service without a worker.

use crate::client::{Client, order};
use crate::database::SessionDatabase;
use crate::shop::Shop;
use serde_json::{Value, json};

const NO_FAULT: &str = "";

/// Submits the command `id`, which cancels `target`, and then repeats it as a duplicate. Returns
/// the cancellation's result.
async fn cancel(client: &mut Client, session: &str, id: &str, target: &str) -> Value {
    for disposition in ["accepted", "duplicate"] {
        let input = json!({ "command_id": target });
        assert_eq!(client.submit(session, id, "cancel", input).await, disposition);
    }
    client.outcome(id).await["output"]["result"].take()
}

#[tokio::test]
async fn cancels_queued_and_running_commands_without_effect() {
    let database = SessionDatabase::create().await;
    let shop = Shop::start(&database).await;
    let mut client = Client::connect(shop.server.address()).await;

    // Session `s` has a hanging command, whose id is also `s`, and two more behind it.
    client.start("s", "place", "hang").await;
    client.submit("s", "queued", "charge", order(1, NO_FAULT)).await;
    client.submit("s", "last", "place", order(7, NO_FAULT)).await;
    database.wait_for("external WHERE kind = 'hanging'").await;

    // Another session cannot cancel them.
    client.open("other").await;
    let foreign = client.submit("other", "x0", "cancel", json!({ "command_id": "queued" }));
    assert_eq!(foreign.await, "not_found");

    // A queued command is cancelled at once, whereas a running one is asked to stop.
    assert_eq!(cancel(&mut client, "s", "x1", "queued").await, "cancelled");
    assert_eq!(cancel(&mut client, "s", "x2", "s").await, "requested");

    for id in ["queued", "s"] {
        assert_eq!(client.outcome(id).await["status"], "cancelled");
    }

    // The session's total has only the last order's 7 cents.
    assert_eq!(client.outcome("last").await["output"]["total"], 7);
    assert_eq!(cancel(&mut client, "s", "x3", "last").await, "already_settled");
    assert_eq!(database.orders_and_events().await, (1, 1));
    assert_eq!(database.count("external WHERE kind = 'charged'").await, 0);

    database.remove().await;
}

#[tokio::test]
async fn only_the_first_command_is_due_and_cancelling_it_starts_the_next() {
    let database = SessionDatabase::create().await;
    let shop = Shop::idle(&database.name, |actor| actor).await;
    let mut client = Client::connect(shop.server.address()).await;
    client.start("s", "place", NO_FAULT).await;
    client.submit("s", "next", "place", order(7, NO_FAULT)).await;
    // A command that waits for its predecessor has an infinite due time.
    let due = "countersign.command_pending WHERE isfinite(due_at)";
    assert_eq!(database.count(due).await, 1);
    assert_eq!(cancel(&mut client, "s", "x", "s").await, "cancelled");

    let _shop = shop.with_worker();
    assert_eq!(client.outcome("next").await["output"]["total"], 7);
    database.remove().await;
}

/// The handler usually finishes before its worker's next heartbeat, so the commit has to notice the
/// request.
#[tokio::test]
async fn a_transactional_command_never_commits_after_a_request() {
    let database = SessionDatabase::create().await;
    let shop = Shop::start(&database).await;
    let mut client = Client::connect(shop.server.address()).await;

    // The `wait` fault blocks the handler on this lock.
    let mut lock = database.owner.begin().await.unwrap();
    sqlx::query("SELECT pg_advisory_xact_lock(1)").execute(&mut *lock).await.unwrap();
    client.start("s", "place", "wait").await;
    database.wait_for("external WHERE kind = 'waiting'").await;
    assert_eq!(cancel(&mut client, "s", "x", "s").await, "requested");

    lock.commit().await.unwrap();
    assert_eq!(client.outcome("s").await["status"], "cancelled");
    assert_eq!(database.orders_and_events().await, (0, 0));

    database.remove().await;
}

#[tokio::test]
async fn an_external_handler_decides_whether_it_can_stop() {
    let database = SessionDatabase::create().await;
    let shop = Shop::start(&database).await;
    let mut client = Client::connect(shop.server.address()).await;

    // Both handlers charge and then wait for the cancellation. One refunds, and one finishes.
    for (fault, status) in [("refund", "cancelled"), ("too_late", "completed")] {
        client.start(fault, "charge", fault).await;
        database.wait_for(&format!("external WHERE command = '{fault}'")).await;
        assert_eq!(cancel(&mut client, fault, &format!("stop-{fault}"), fault).await, "requested");
        assert_eq!(client.outcome(fault).await["status"], status);
    }
    assert_eq!(database.count("external WHERE kind = 'refunded'").await, 1);
    assert_eq!(database.orders_and_events().await, (1, 1));

    database.remove().await;
}
