//! A session may be used only by its creator, unless the service has an authorizer; others get
//! `not_found`. The service's database role has no operator privileges.
//!
//! `Shop` is the service under test, and its callers are the user `ada`. `listen` serves it for
//! another user. `Shop::idle` saves commands without running them, and its closure may change the
//! service's actor (its handlers and rules). `client.start(id, name, fault)` opens the session
//! `id`, and submits a command with the same id. The empty fault means that the handler succeeds.
//! `database.count(rows)` runs `SELECT count(*) FROM rows`.

use crate::client::{Client, open_request, order};
use crate::database::{SessionDatabase, service_pool};
use crate::shop::{Shop, listen};
use countersign_sessions::Actor;
use serde_json::json;
use sqlx::Executor as _;

const INSUFFICIENT_PRIVILEGE: &str = "42501";

#[tokio::test]
async fn only_the_creator_has_access_by_default() {
    let database = SessionDatabase::create().await;
    let shop = Shop::idle(&database.name, |actor| actor).await;
    let mut ada = Client::connect(shop.server.address()).await;
    ada.start("c1", "place", "").await;

    // A request names the session, its actor (its kind) and that actor's version. The service has
    // only version 1 of `orders`, and the session `operators` is reserved.
    for (opening, code) in [
        (open_request("c1", "orders", "2"), "conflict"),
        (open_request("c1", "carts", "1"), "conflict"),
        (open_request("new", "orders", "2"), "unsupported_profile"),
        (open_request("new", "carts", "1"), "not_found"),
        (open_request("operators", "orders", "1"), "not_found"),
    ] {
        assert_eq!(ada.ask("session.open", opening).await["error"]["code"], code);
    }
    assert_eq!(database.count("countersign.command_session WHERE session = 'new'").await, 0);

    // Another user cannot even tell that the session exists.
    let server = listen(&shop.service, "grace").await;
    let mut grace = Client::connect(server.address()).await;
    for (kind, data) in [
        ("session.open", open_request("c1", "orders", "1")),
        ("session.open", open_request("c1", "orders", "2")),
        (
            "command",
            json!({ "session_id": "c1", "command_id": "c1", "name": "place", "input": order(100, "") }),
        ),
        ("view.read", json!({ "session_id": "c1" })),
        ("updates.read", json!({ "session_id": "c1", "after": 0, "limit": 1 })),
        ("outcome.read", json!({ "session_id": "c1", "command_id": "c1" })),
    ] {
        assert_eq!(grace.ask(kind, data).await["error"]["code"], "not_found", "{kind}");
    }
    database.remove().await;
}

#[tokio::test]
async fn an_authorizer_shares_and_protects_sessions() {
    let database = SessionDatabase::create().await;
    let shared = |actor: Actor| {
        actor.authorize(|access| async move {
            match access.session_id.as_str() {
                "broken" => Err("the directory is unavailable".into()),
                id => Ok(id.starts_with("order-")),
            }
        })
    };
    let shop = Shop::idle(&database.name, shared).await.with_worker();

    let mut ada = Client::connect(shop.server.address()).await;
    assert_eq!(ada.open("other").await["error"]["code"], "not_found");
    assert_eq!(ada.open("broken").await["error"]["retryable"], true);
    ada.open("order-1").await;

    let server = listen(&shop.service, "grace").await;
    Client::connect(server.address()).await.start("order-1", "place", "").await;
    assert_eq!(ada.outcome("order-1").await["status"], "completed");
    assert_eq!(database.count("orders WHERE customer = 'grace'").await, 1);
    assert_eq!(database.count("countersign.command_session WHERE creator IS NOT NULL").await, 1);

    database.remove().await;
}

#[tokio::test]
async fn a_connection_follows_a_bounded_number_of_sessions() {
    let database = SessionDatabase::create().await;
    let shop = Shop::start(&database).await;
    let mut client = Client::connect(shop.server.address()).await;

    // The limit is 256 sessions. Exceeding it leaves the open ones usable.
    for number in 0..256 {
        assert_eq!(client.open(&format!("s{number}")).await["cursor"], 0);
    }
    assert_eq!(client.open("s256").await["error"]["code"], "limit_exceeded");
    client.start("s0", "place", "").await;
    assert_eq!(client.outcome("s0").await["status"], "completed");
    database.remove().await;
}

#[tokio::test]
async fn the_session_role_has_no_operator_privileges() {
    let database = SessionDatabase::create().await;
    let user = service_pool(&database.name);

    // The service's user can neither read or control the outbox, nor rewrite sessions, nor write to
    // the session `operators`, which holds the operators' commands.
    for statement in [
        "SELECT FROM countersign.outbox_event",
        "SELECT FROM countersign.outbox_audit",
        "UPDATE countersign.outbox_gate SET admission = 'FROZEN'",
        "UPDATE countersign.command_host SET id = gen_random_uuid()",
        "UPDATE countersign.command_session SET creator = 'ada'",
        "DELETE FROM countersign.command_session",
        "DELETE FROM countersign.command_update",
        "UPDATE countersign.command_session SET head = 1 WHERE session = 'operators'",
        "INSERT INTO countersign.command_update VALUES ('operators', 1, 'c', 'ACCEPTED', 'skip', '{}')",
    ] {
        let error = user.execute(statement).await.expect_err(statement);
        let error = error.into_database_error().unwrap();
        assert_eq!(error.code().as_deref(), Some(INSUFFICIENT_PRIVILEGE), "{statement}");
    }
    database.remove().await;
}

#[tokio::test]
async fn migrate_restores_the_privileges_of_the_role() {
    let database = SessionDatabase::create().await;
    let shop = Shop::idle(&database.name, |actor| actor).await;
    database
        .execute("REVOKE ALL ON ALL TABLES IN SCHEMA countersign FROM countersign_session")
        .await;

    let error = shop.service.source().await.unwrap_err().to_string();
    assert!(error.contains("countersign_session"), "{error}");
    database.migrate().await;
    let shop = shop.with_worker();
    let mut client = Client::connect(shop.server.address()).await;
    client.start("c1", "place", "").await;
    assert_eq!(client.outcome("c1").await["status"], "completed");

    database.remove().await;
}
