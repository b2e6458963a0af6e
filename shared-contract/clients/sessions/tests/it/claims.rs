//! Several services can share one queue of commands. Each *claims* (leases) only those that it has
//! handlers for, whichever process saved them, and does not read the others. It finds them by their
//! *route*, which stands for the actor (the kind of session), its version and the command's name.
//!
//! `Shop` is a running service, by default with the actor `orders` and its command `place`.
//! `command_pending` is the queue, where `attempts = 0` means never claimed.

use crate::client::{Client, order};
use crate::database::{SessionDatabase, service_pool};
use crate::shop::{PROFILE, Shop};
use countersign_sessions::{Actor, Command, Service};
use serde_json::{Value, json};
use testkit::postgres::buffers;

const MIGRATION: &str = include_str!(
    "../../../../../adapters/outbound/persistence-postgres/migrations/0068_command_routes.sql"
);

/// Queues one command in each of `count` new sessions, without a route, as release 0.1.8 does.
async fn queue_as_0_1_8(database: &SessionDatabase, actor: &str, count: u32) {
    let numbers =
        format!("(SELECT '{actor}-' || n AS id FROM generate_series(1, {count}) AS n) ids");
    let input = order(1, "");
    // Each session has one update, the command's admission (`head`), and has used two slots of its
    // capacity (`taken`). The session and its command have the same id, `ACTOR-N`.
    database
        .execute(&format!(
            "SET LOCAL search_path = countersign; SET LOCAL ROLE countersign_session;
             INSERT INTO command_session (session, actor, profile, capacity, creator, head, taken)
             SELECT id, '{actor}', '{PROFILE}#1', 100, 'ada', 1, 2 FROM {numbers};
             INSERT INTO command_update (session, sequence, command_id, kind, name, data)
             SELECT id, 1, id, 'ACCEPTED', 'place', '{input}' FROM {numbers};
             INSERT INTO command_pending (session, sequence, command_id, submitter, due_at)
             SELECT id, 1, id, NULL, now() FROM {numbers}"
        ))
        .await;
}

#[tokio::test]
async fn a_claim_reads_no_commands_of_other_services() {
    let database = SessionDatabase::create().await;
    // Claims up to 8 `place` commands of the actor `orders`, with a lease of 20 seconds.
    let claim = format!(
        "SELECT * FROM countersign.claim_commands('{{orders}}', '{{place}}', '{{{PROFILE}#1}}', 'worker', 20, 8)"
    );
    queue_as_0_1_8(&database, "carts", 10_000).await;

    // With statistics, the planner believes that every command has the same route. The bare
    // SELECT does nothing, so the first pass has no statistics.
    for statistics in ["SELECT", "ANALYZE"] {
        database.execute(statistics).await;
        let mut connection = database.owner.acquire().await.unwrap();
        let pages_read = buffers(&mut connection, &claim).await;
        assert!(pages_read <= 10, "{statistics}: {pages_read}");
    }

    // The service runs its own command, and claims none of the 10,000 others.
    queue_as_0_1_8(&database, "orders", 1).await;
    let _shop = Shop::start(&database).await;
    database.wait_for("orders WHERE command = 'orders-1'").await;
    assert_eq!(database.count("countersign.command_pending WHERE attempts = 0").await, 10_000);
    database.remove().await;
}

#[tokio::test]
async fn claims_a_command_that_waited_behind_another_services() {
    let database = SessionDatabase::create().await;

    // Another service, which has no worker yet, saves the session's first command.
    let audits = Actor::new("orders", PROFILE, "1")
        .handle("audit", async |_, command: Command<Value>| Ok(command.input));
    let other = Service::builder(&service_pool(&database.name)).actor(audits).build().unwrap();
    let other = Shop::of(other).await;
    let mut auditor = Client::connect(other.server.address()).await;
    auditor.open("s").await;
    auditor.submit("s", "first", "audit", json!({})).await;

    // The shop cannot run that command, so its own second one has to wait.
    let shop = Shop::start(&database).await;
    let mut client = Client::connect(shop.server.address()).await;
    client.open("s").await;
    client.submit("s", "second", "place", order(1, "")).await;
    assert_eq!(database.count("countersign.command_pending WHERE attempts = 0").await, 2);

    let _other = other.with_worker();
    assert_eq!(client.outcome("second").await["status"], "completed");
    database.remove().await;
}

#[tokio::test]
async fn the_migration_routes_the_commands_that_are_queued() {
    let database = SessionDatabase::create().await;
    // Return to the schema before the migration that added routes.
    database.execute("ALTER TABLE countersign.command_pending DROP route CASCADE").await;
    queue_as_0_1_8(&database, "orders", 1).await;
    database.execute(MIGRATION).await;

    let _shop = Shop::start(&database).await;
    database.wait_for("orders WHERE command = 'orders-1'").await;
    database.remove().await;
}
