//! The service under test. A command's input selects the fault that its handler simulates.
//!
//! The table `external` stands for another system, such as a payment provider. Handlers write to it
//! outside their transaction, so tests can also see there how far a handler has got.

use crate::database::{SessionDatabase, service_pool};
use countersign::{Contract, Event, Outbox};
use countersign_sessions::{
    Actor, Authenticator, Cancelled, Command, Effect, Error, Failure, Later, Principal, Server,
    Service, Transaction,
};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use sqlx::PgPool;
use std::future::pending;
use std::time::Duration;
use tokio::task::JoinHandle;

pub(crate) const TOKEN: &str = "token";
/// The URI that names the service's set of commands.
pub(crate) const PROFILE: &str = "https://example.org/orders";

#[derive(Serialize)]
struct OrderPlaced {
    cents: i64,
}

impl Event for OrderPlaced {
    fn contract() -> &'static Contract {
        static CONTRACT: Contract = Contract::new("shop.order.placed", 1, "{}");
        &CONTRACT
    }
}

#[derive(Deserialize)]
pub(crate) struct Order {
    cents: i64,
    #[serde(default)]
    fault: String,
}

/// A session's state: the sum of its orders.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
struct Total {
    cents: i64,
}

/// The service's command handlers. `place` is transactional. `charge` and `ship` have external
/// effects, and only `charge` has a hook that finds out whether an interrupted attempt took effect.
pub(crate) fn orders(pool: &PgPool) -> Actor {
    let [place_pool, charge_pool, ship_pool, hook_pool] = [(); 4].map(|()| pool.clone());
    Actor::new("orders", PROFILE, "1")
        .on("place", move |tx, command| place(tx, command, place_pool.clone()))
        .on_external("charge", move |tx, command| charge(tx, command, charge_pool.clone()))
        .on_external("ship", move |tx, command| charge(tx, command, ship_pool.clone()))
        .check_effect("charge", async move |tx, command| find_charge(tx, command, hook_pool).await)
}

/// Inserts the order, appends its event, and adds it to the session's total.
async fn record_order(tx: &mut Transaction, command: &Command<Order>) -> Result<Value, Error> {
    let cents = command.input.cents;
    sqlx::query("INSERT INTO orders VALUES ($1, $2, $3, $4)")
        .bind(command.id())
        .bind(command.session_id())
        .bind(command.principal().name.as_str())
        .bind(cents)
        .execute(&mut **tx)
        .await?;

    Outbox::new().append(tx, command.session_id(), None, &OrderPlaced { cents }).await?;
    let mut total: Total = command.state()?;
    total.cents += cents;
    command.emit("order.added", json!({ "cents": cents }))?;
    command.set_state(&total)?;
    Ok(json!({ "total": total.cents }))
}

/// The transactional handler. It records the order, and then simulates the fault. Each match arm
/// names a fault and the attempts to which it applies.
async fn place(
    mut tx: Transaction,
    command: Command<Order>,
    pool: PgPool,
) -> Result<(Transaction, Value), Error> {
    let output = record_order(&mut tx, &command).await?;
    match (command.input.fault.as_str(), command.attempt()) {
        ("decline", _) => return Err(Failure::new("out_of_stock", "none left").into()),
        // The protocol cannot carry fractional numbers.
        ("fraction", _) => return Ok((tx, json!({ "price": 1.5 }))),
        ("fraction_update", _) => command.emit("priced", json!({ "price": 1.5 }))?,
        ("panic", _) => panic!("simulated"),
        ("ignore_error", _) => drop(sqlx::query("SELECT 1 / 0").execute(&mut *tx).await),
        // More often than the five attempts that an ordinary error gets.
        ("later", ..=6) => return Err(Later("simulated".to_owned()).into()),
        ("hang", 1) => hang(&pool, &command).await,
        // The test holds the lock, and so decides when the handler continues.
        ("wait", 1) => {
            write_external(&pool, "waiting", &command).await;
            sqlx::query("SELECT pg_advisory_xact_lock(1)").execute(&mut *tx).await?;
        }
        _ => {}
    }
    Ok((tx, output))
}

/// The external handler. It charges outside its transaction, and then records the order.
/// `unknown` and `provider_down` also affect [`find_charge`].
async fn charge(
    mut tx: Transaction,
    command: Command<Order>,
    pool: PgPool,
) -> Result<(Transaction, Value), Error> {
    let fault = (command.input.fault.as_str(), command.attempt());
    if fault == ("hang_before", 1) {
        hang(&pool, &command).await;
    }

    write_external(&pool, "charged", &command).await;
    let output = record_order(&mut tx, &command).await?;
    match fault {
        ("hang" | "unknown", 1) => hang(&pool, &command).await,
        ("error" | "provider_down", 1) => return Err("the response was lost".into()),
        ("refund", _) => {
            command.cancelled().await;
            write_external(&pool, "refunded", &command).await;
            return Err(Cancelled.into());
        }
        ("too_late", _) => command.cancelled().await,
        _ => {}
    }
    Ok((tx, output))
}

/// The recovery hook of `charge`: it looks for the charge, and if it is there, records the order.
async fn find_charge(
    tx: &mut Transaction,
    command: Command<Order>,
    pool: PgPool,
) -> Result<Effect, Error> {
    match (command.input.fault.as_str(), command.attempt()) {
        ("unknown", _) => return Ok(Effect::Unknown),
        ("provider_down", 2) => return Err(Later("simulated".to_owned()).into()),
        _ => {}
    }

    let charged = sqlx::query("SELECT FROM external WHERE kind = 'charged' AND command = $1");
    if charged.bind(command.id()).fetch_optional(&pool).await?.is_none() {
        return Ok(Effect::None);
    }

    let output = record_order(tx, &command).await?;
    Ok(Effect::Completed(output))
}

async fn write_external(pool: &PgPool, kind: &str, command: &Command<Order>) {
    let insert = sqlx::query("INSERT INTO external VALUES ($1, $2)");
    insert.bind(kind).bind(command.id()).execute(pool).await.unwrap();
}

async fn hang(pool: &PgPool, command: &Command<Order>) {
    write_external(pool, "hanging", command).await;
    pending().await
}

/// One process of the service, for the customer `ada`.
pub(crate) struct Shop {
    pub(crate) service: Service,
    pub(crate) server: Server,
    workers: Vec<JoinHandle<()>>,
}

impl Shop {
    /// Admits and runs commands.
    pub(crate) async fn start(database: &SessionDatabase) -> Self {
        Self::idle(&database.name, |actor| actor).await.with_worker()
    }

    /// Admits commands without running them.
    pub(crate) async fn idle(database: &str, configure: impl FnOnce(Actor) -> Actor) -> Self {
        let pool = service_pool(database);
        let builder = Service::builder(&pool).timeout(Duration::from_mins(5));
        Self::of(builder.actor(configure(orders(&pool))).build().unwrap()).await
    }

    /// Serves a service on a free port, without a worker.
    pub(crate) async fn of(service: Service) -> Self {
        Self { server: listen(&service, "ada").await, service, workers: Vec::new() }
    }

    pub(crate) fn with_worker(mut self) -> Self {
        let service = self.service.clone();
        self.workers.push(tokio::spawn(async move { service.run(pending()).await }));
        self
    }
}

impl Drop for Shop {
    fn drop(&mut self) {
        self.workers.iter().for_each(JoinHandle::abort);
    }
}

pub(crate) fn authenticator(customer: &str) -> Authenticator {
    Authenticator::for_one(TOKEN, Principal::with_roles(customer.parse().unwrap(), []))
}

pub(crate) async fn listen(service: &Service, customer: &str) -> Server {
    service.listen(([127, 0, 0, 1], 0).into(), authenticator(customer)).await.unwrap()
}
