//! A session command's handler may return errors through `anyhow`, rely on its pool's settings or
//! block its thread, and still gets the right outcome. An authorizer or validator that panics or
//! hangs fails only its own request.
//!
//! `Shop` is the running service. `client.start(id, name, fault)` opens the session `id`, and
//! submits a command with the same id and with `fault` in its input. A worker runs each command
//! under a lease, which the queue `command_pending` records.

use crate::client::{Client, order};
use crate::database::{SessionDatabase, service_pool};
use crate::shop::{PROFILE, Shop};
use anyhow::Context as _;
use countersign_sessions::{Actor, Builder, Cancelled, Command, Failure, Later, Service};
use serde_json::{Value, json};
use sqlx::Executor as _;
use sqlx::postgres::PgPoolOptions;
use std::sync::{Arc, Barrier};
use std::time::Duration;

fn actor() -> Actor {
    Actor::new("orders", PROFILE, "1")
}

async fn start(builder: Builder, actor: Actor) -> (Shop, Client) {
    let shop = Shop::of(builder.actor(actor).build().unwrap()).await.with_worker();
    let client = Client::connect(shop.server.address()).await;
    (shop, client)
}

/// Returns the error that the input's `fault` selects. `frozen` lasts for five attempts, after
/// which an ordinary error would have failed the command.
fn fail(command: &Command<Value>) -> anyhow::Result<()> {
    match (command.input["fault"].as_str().unwrap(), command.attempt()) {
        ("later", 1) => Err(Later("the ledger is unavailable".to_owned()))?,
        ("declined", _) => Err(Failure::new("out_of_stock", "none left"))?,
        ("cancelled", _) => Err(Cancelled)?,
        ("fraction", _) => Ok(command.set_state(json!({ "price": 1.5 }))?),
        ("frozen", ..=5) => Err(countersign::Error::Frozen)?,
        _ => Ok(()),
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn errors_keep_their_meanings_through_anyhow() {
    let database = SessionDatabase::create().await;
    let handler = async |_: &mut _, command: Command<Value>| {
        if command.id().ends_with("context") {
            fail(&command).context("charge the card")?;
        } else {
            fail(&command)?;
        }
        Ok(json!({}))
    };
    let actor = actor().handle("place", handler).handle_external("charge", handler);
    let (shop, mut client) = start(Service::with_pool(&service_pool(&database.name)), actor).await;

    struct Case {
        name: &'static str,
        fault: &'static str,
        status: &'static str,
        code: Value,
    }

    let cases = [
        Case { name: "charge", fault: "later", status: "completed", code: Value::Null },
        Case { name: "charge", fault: "declined", status: "failed", code: json!("out_of_stock") },
        Case { name: "charge", fault: "cancelled", status: "cancelled", code: Value::Null },
        Case { name: "place", fault: "fraction", status: "failed", code: json!("invalid_output") },
        Case { name: "place", fault: "frozen", status: "completed", code: Value::Null },
    ];

    // Each error is returned once as it is, and once wrapped in anyhow's context.
    for form in ["plain", "context"] {
        for Case { name, fault, .. } in &cases {
            client.start(&format!("{fault}-{form}"), name, fault).await;
        }
    }

    for form in ["plain", "context"] {
        for Case { fault, status, code, .. } in &cases {
            let outcome = client.outcome(&format!("{fault}-{form}")).await;
            let found = (&outcome["status"], &outcome["error"]["code"]);
            assert_eq!(found, (&json!(status), code), "{fault}-{form}");
        }
    }
    drop(shop);
    database.remove().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_slow_command_completes_in_the_pools_serializable_session() {
    let database = SessionDatabase::create().await;
    let pool = PgPoolOptions::new()
        .after_connect(|connection, _| {
            let isolation = "SET default_transaction_isolation = serializable";
            Box::pin(async move { connection.execute(isolation).await.map(drop) })
        })
        .connect_lazy_with((*service_pool(&database.name).connect_options()).clone());

    // The handler takes three seconds, or else waits for a lock that the test may hold.
    let handler = async |tx: &mut countersign_sessions::Transaction, command: Command<Value>| {
        let work = match command.input["fault"].as_str() {
            Some("slow") => "SELECT pg_sleep(3)",
            _ => "SELECT pg_advisory_xact_lock(1)",
        };
        tx.execute(work).await?;
        let isolation = sqlx::query_scalar::<_, String>("SHOW transaction_isolation");
        Ok(
            json!({ "isolation": isolation.fetch_one(&mut **tx).await?, "attempt": command.attempt() }),
        )
    };
    let (shop, mut client) =
        start(Service::with_pool(&pool), actor().handle("place", handler)).await;
    client.start("slow", "place", "slow").await;

    let output = client.outcome("slow").await["output"].take();
    assert_eq!(output, json!({ "isolation": "serializable", "attempt": 1 }));

    // A second command changes the session while the first is running, which is a serialization
    // failure. The attempt is repeated, and does not count as failed.
    let mut lock = database.owner.begin().await.unwrap();
    lock.execute("SELECT pg_advisory_xact_lock(1)").await.unwrap();
    client.start("first", "place", "").await;

    let waiting = "pg_locks JOIN pg_database ON oid = database WHERE locktype = 'advisory' AND NOT granted AND datname = current_database()";
    database.wait_for(waiting).await;
    client.submit("first", "second", "place", order(1, "")).await;
    // A fifth failure would end the command, so with four already, a counted one would show.
    database.execute("UPDATE countersign.command_pending SET failures = 4").await;
    lock.rollback().await.unwrap();
    assert_eq!(client.outcome("first").await["output"]["attempt"], 2);
    assert_eq!(client.outcome("second").await["status"], "completed");
    drop(shop);
    database.remove().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_lease_is_renewed_while_a_handler_blocks_its_thread() {
    let database = SessionDatabase::create().await;
    let barrier = Arc::new(Barrier::new(2));
    let blocked = Arc::clone(&barrier);
    let actor = actor().handle("place", async move |_, command: Command<Value>| {
        tokio::task::block_in_place(|| {
            // The first wait tells the test that the handler runs, and the second blocks it.
            blocked.wait();
            blocked.wait();
        });
        Ok(json!({ "attempt": command.attempt() }))
    });
    let (shop, mut client) = start(Service::with_pool(&service_pool(&database.name)), actor).await;
    client.start("a", "place", "").await;
    barrier.wait();

    // Only a renewal can move the lease's end beyond these 15 seconds.
    let shorten =
        "UPDATE countersign.command_pending SET owned_until = now() + interval '15 seconds'";
    database.execute(shorten).await;

    let renewed = database
        .wait_for("countersign.command_pending WHERE owned_until > now() + interval '16 seconds'");
    let renewed = tokio::time::timeout(Duration::from_secs(15), renewed).await;
    barrier.wait();
    renewed.expect("the lease is renewed before it expires");
    assert_eq!(client.outcome("a").await["output"], json!({ "attempt": 1 }));
    drop(shop);
    database.remove().await;
}

#[tokio::test(flavor = "multi_thread")]
#[expect(clippy::disallowed_methods, reason = "the handler blocks on purpose")]
async fn a_handler_that_blocks_for_longer_than_its_lease_completes() {
    let database = SessionDatabase::create().await;
    let actor = actor().handle("place", async |_, command: Command<Value>| {
        // A lease lasts 20 seconds.
        tokio::task::block_in_place(|| std::thread::sleep(Duration::from_secs(25)));
        Ok(json!({ "attempt": command.attempt() }))
    });
    let (shop, mut client) = start(Service::with_pool(&service_pool(&database.name)), actor).await;
    client.start("a", "place", "").await;
    assert_eq!(client.outcome("a").await["output"], json!({ "attempt": 1 }));
    drop(shop);
    database.remove().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_faulty_authorizer_or_validator_fails_only_its_request() {
    let database = SessionDatabase::create().await;
    let actor = actor()
        .handle("place", async |_, _: Command<Value>| Ok(json!({})))
        .authorize(|access| async move {
            match access.session_id.as_str() {
                "hangs" => std::future::pending().await,
                "panics" => panic!("the authorizer panics on purpose"),
                _ => Ok(true),
            }
        })
        .validate(|_, _, input| {
            assert_ne!(input["fault"], "panics");
            Ok(())
        });

    let builder = Service::with_pool(&service_pool(&database.name)).timeout(Duration::from_secs(2));
    let (shop, mut client) = start(builder, actor).await;
    for session in ["hangs", "panics"] {
        assert_eq!(client.open(session).await["error"]["code"], "unavailable");
    }

    client.start("a", "place", "").await;
    assert_eq!(client.submit("a", "b", "place", order(1, "panics")).await, "unavailable");
    assert_eq!(client.outcome("a").await["status"], "completed");
    drop(shop);
    database.remove().await;
}
