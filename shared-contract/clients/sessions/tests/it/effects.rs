//! An external effect is never repeated or denied because a hook was asked too early, or because
//! its lookup failed. The `check_effect` hook tells the service whether an interrupted command's
//! payment happened. If that cannot be known, the outcome is `uncertain`.
//!
//! `client.start(id, name, fault)` opens the session `id`, and submits a command with the same id
//! and with `fault` in its input. A worker runs a command under a lease, which `command_pending`
//! records. A *call* is one run of the handler, and a *lookup* is one run of the hook.

use crate::client::Client;
use crate::database::{DEADLINE, SessionDatabase, service_pool};
use crate::shop::{PROFILE, Shop};
use countersign_sessions::{Actor, Builder, Command, Effect, Error, Service, Transaction};
use serde_json::{Value, json};
use sqlx::Executor as _;
use std::sync::atomic::{AtomicU32, Ordering::SeqCst};
use std::sync::{Arc, Condvar, Mutex};
use std::time::Duration;
use testkit::wait::{eventually, pass};

/// A payment provider with a blocking client. Its calls do not return until the test lets them.
#[derive(Default)]
struct Provider {
    is_released: Mutex<bool>,
    release_signal: Condvar,
    calls: AtomicU32,
    payments: AtomicU32,
    lookups: AtomicU32,
}

impl Provider {
    fn pay(&self) {
        self.calls.fetch_add(1, SeqCst);
        let is_released = self.is_released.lock().unwrap();
        drop(
            self.release_signal
                .wait_timeout_while(is_released, DEADLINE, |is_released| !*is_released),
        );
        self.payments.fetch_add(1, SeqCst);
    }

    fn release(&self) {
        *self.is_released.lock().unwrap() = true;
        self.release_signal.notify_all();
    }

    async fn await_call(&self) {
        eventually("the handler runs", async || (self.calls.load(SeqCst) > 0).then_some(())).await;
    }

    fn calls_and_lookups(&self) -> [u32; 2] {
        [&self.calls, &self.lookups].map(|count| count.load(SeqCst))
    }
}

/// Starts a service (`Shop`) without a worker, and submits the command `c1`, which pays.
async fn admit(
    configure: fn(Builder) -> Builder,
) -> (SessionDatabase, Arc<Provider>, Shop, Client) {
    let (database, provider) = (SessionDatabase::create().await, Arc::<Provider>::default());
    let (paying, checking) = (provider.clone(), provider.clone());
    let actor = Actor::new("orders", PROFILE, "1")
        .handle_external("charge", async move |_, _: Command<Value>| {
            paying.pay();
            Ok(json!({}))
        })
        .check_effect("charge", async move |_, _: Command<Value>| {
            checking.lookups.fetch_add(1, SeqCst);
            Ok(match checking.payments.load(SeqCst) {
                0 => Effect::None,
                _ => Effect::Completed(json!({})),
            })
        });

    let service = configure(Service::with_pool(&service_pool(&database.name)));
    let shop = Shop::of(service.actor(actor).build().unwrap()).await;
    let mut client = Client::connect(shop.server.address()).await;
    client.start("c1", "charge", "").await;
    (database, provider, shop, client)
}

fn short_timeout(service: Builder) -> Builder {
    service.timeout(Duration::from_secs(2))
}

#[tokio::test(flavor = "multi_thread")]
async fn a_payment_that_lands_after_its_timeout_is_not_reported_as_cancelled() {
    let (database, provider, shop, mut client) = admit(short_timeout).await;
    let _shop = shop.with_worker();
    provider.await_call().await;
    client.submit("c1", "stop", "cancel", json!({ "command_id": "c1" })).await;
    // The payment completes well after the handler's timeout of two seconds.
    pass(Duration::from_secs(4)).await;
    provider.release();
    assert_eq!(client.outcome("c1").await["status"], "completed");
    assert_eq!(provider.calls.load(SeqCst), 1);
    database.remove().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_call_that_does_not_return_is_uncertain() {
    let (database, provider, shop, mut client) = admit(short_timeout).await;
    let _shop = shop.with_worker();
    assert_eq!(client.outcome("c1").await["status"], "uncertain");
    provider.release();
    assert_eq!(provider.calls_and_lookups(), [1, 0]);
    database.remove().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_process_that_claims_its_own_expired_lease_waits_for_the_first_call() {
    let (database, provider, shop, mut client) = admit(|service| service).await;
    let _shop = shop.with_worker();
    provider.await_call().await;

    // The lease expires while the first call is blocked, and the same process claims it again.
    database
        .execute("UPDATE countersign.command_pending SET owner = 'lost', owned_until = now()")
        .await;
    database.wait_for("countersign.command_pending WHERE attempts > 1").await;
    pass(Duration::from_secs(1)).await;
    provider.release();
    assert_eq!(client.outcome("c1").await["status"], "completed");
    assert_eq!(provider.calls_and_lookups(), [1, 1]);

    database.remove().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_call_that_outlasts_a_shutdown_is_not_left_to_another_process() {
    let (database, provider, shop, _) =
        admit(|service| service.drain_timeout(Duration::ZERO)).await;
    // The service shuts down as soon as the payment's call has begun.
    shop.service.run(provider.await_call()).await;
    provider.release();
    assert_eq!(database.count("countersign.command_update WHERE kind = 'UNCERTAIN'").await, 1);
    database.remove().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn no_effect_counts_only_if_the_hooks_transaction_is_intact() {
    let (database, payments) = (SessionDatabase::create().await, Arc::<AtomicU32>::default());
    let paid = payments.clone();
    let pay = async move |_: &mut Transaction, _: Command<Value>| {
        paid.fetch_add(1, SeqCst);
        Err::<Value, Error>("the response was lost".into())
    };

    // The hook first runs the input's statement, ignores its result, and reports no effect. If that
    // were believed, the payment would be repeated. When asked again, it finds the payment.
    let check = async |tx: &mut Transaction, command: Command<Value>| {
        if command.attempt() > 2 {
            return Ok(Effect::Completed(json!({})));
        }
        let statement = command.input["fault"].as_str().unwrap().to_owned();
        drop(tx.execute(sqlx::AssertSqlSafe(statement)).await);
        Ok(Effect::None)
    };
    let actor = Actor::new("orders", PROFILE, "1")
        .handle_external("charge", pay)
        .check_effect("charge", check);
    let service = Service::with_pool(&service_pool(&database.name)).actor(actor);
    let shop = Shop::of(service.build().unwrap()).await.with_worker();

    let mut client = Client::connect(shop.server.address()).await;
    for (id, statement, status) in [
        ("aborted", "SELECT 1 / 0", "completed"),
        ("rolled-back", "ROLLBACK", "uncertain"),
        ("committed", "COMMIT", "uncertain"),
    ] {
        client.start(id, "charge", statement).await;
        assert_eq!(client.outcome(id).await["status"], status, "{id}");
        assert_eq!(payments.swap(0, SeqCst), 1, "{id}");
    }
    database.remove().await;
}
