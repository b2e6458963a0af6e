//! A session command's handler or recovery hook may misuse its transaction, for example by
//! committing it, panicking or hanging. The outcome must still be true: `completed` means one
//! effect, `failed` none, and `uncertain` at most one.
//!
//! An *external* handler may have effects outside the database. If it is interrupted, only its
//! recovery hook, `check_effect`, can tell whether it took effect. `client.start(id, name, "")`
//! submits a command in a session of its own.

use crate::client::Client;
use crate::database::{SessionDatabase, service_pool};
use crate::shop::{PROFILE, Shop};
use countersign_sessions::{Actor, Command, Effect, Error, Service, Transaction};
use serde_json::{Value, json};
use sqlx::PgPool;
use std::time::Duration;
use testkit::misbehaviour::Misbehaviour;

/// The ways to register code with an actor, each also the name of the command that tests it. The
/// `on` handlers own their transaction, and the others borrow it. The handler of the command
/// `check_effect` always fails, so that its recovery hook runs and misbehaves.
const REGISTRATIONS: [&str; 5] = ["on", "handle", "on_external", "handle_external", "check_effect"];

/// Misbehaves as the command's id says, around one effect: a row in the table `external`.
async fn perform(
    tx: &mut Transaction,
    command: Command<Value>,
    pool: &PgPool,
) -> Result<Value, Error> {
    let id = command.id();
    let misbehaviour = match Misbehaviour::named_in(id).unwrap() {
        // Five timeouts would take too long.
        Misbehaviour::Hangs if command.attempt() > 2 => Misbehaviour::Nothing,
        misbehaviour => misbehaviour,
    };
    let effect = format!("INSERT INTO external VALUES ('effect', '{id}')");
    misbehaviour.perform(tx, pool, effect).await?;
    Ok(json!({}))
}

fn actor(pool: PgPool) -> Actor {
    let owning_pool = pool.clone();
    let borrowing_pool = pool.clone();
    let owning = move |mut tx, command| {
        let pool = owning_pool.clone();
        async move { perform(&mut tx, command, &pool).await.map(|output| (tx, output)) }
    };

    let borrowing =
        async move |tx: &mut Transaction, command| perform(tx, command, &borrowing_pool).await;
    let interrupted =
        async |_: &mut Transaction, _: Command<Value>| Err::<Value, Error>("interrupted".into());

    Actor::new("orders", PROFILE, "1")
        .on("on", owning.clone())
        .on_external("on_external", owning)
        .handle("handle", borrowing.clone())
        .handle_external("handle_external", borrowing)
        .handle_external("check_effect", interrupted)
        .check_effect("check_effect", async move |tx, command| {
            perform(tx, command, &pool).await.map(Effect::Completed)
        })
}

fn expected_status(registration: &str, misbehaviour: Misbehaviour) -> &'static str {
    use Misbehaviour::{
        BlocksThread, CommitsAndFails, Hangs, Nothing, Panics, SwallowsError, UsesSavepoint,
    };
    let owns = matches!(registration, "on" | "on_external");
    match misbehaviour {
        Nothing | UsesSavepoint | BlocksThread => "completed",
        // After a timeout, only an external handler is not run again.
        Hangs if !registration.ends_with("external") => "completed",
        SwallowsError | Panics if matches!(registration, "on" | "handle") => "failed",
        // A handler that owns its transaction may commit it.
        _ if owns && misbehaviour.commits() && misbehaviour != CommitsAndFails => "completed",
        _ => "uncertain",
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn every_outcome_is_true() {
    let database = SessionDatabase::create().await;
    let pool =
        || PgPool::connect_lazy_with((*service_pool(&database.name).connect_options()).clone());
    let service = Service::with_pool(&pool()).timeout(Duration::from_secs(5));
    let shop = Shop::of(service.actor(actor(pool())).build().unwrap()).await.with_worker();

    // Submit every combination first, so that the slow ones run concurrently.
    let mut violations = Vec::new();
    let mut clients = Vec::new();
    for registration in REGISTRATIONS {
        let mut client = Client::connect(shop.server.address()).await;
        for misbehaviour in Misbehaviour::ALL {
            client
                .start(&format!("{registration}-{}", misbehaviour.name()), registration, "")
                .await;
        }
        clients.push(client);
    }

    for (registration, mut client) in REGISTRATIONS.into_iter().zip(clients) {
        for misbehaviour in Misbehaviour::ALL {
            let id = format!("{registration}-{}", misbehaviour.name());
            let outcome = client.outcome(&id).await;
            let effects = database.count(&format!("external WHERE command = '{id}'")).await;
            let possible_effects = match expected_status(registration, misbehaviour) {
                "completed" => 1..=1,
                "failed" => 0..=0,
                _ => 0..=1,
            };
            if outcome["status"] != expected_status(registration, misbehaviour)
                || !possible_effects.contains(&effects)
            {
                violations.push(format!("{id}: {effects} effects, {outcome}"));
            }
        }
    }

    assert!(violations.is_empty(), "{}", violations.join("\n"));
    drop(shop);
    database.remove().await;
}
