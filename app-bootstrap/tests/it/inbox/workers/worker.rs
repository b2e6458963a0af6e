//! A worker for tests, in plain SQL, as `docs/guides/workers.md` describes it. It claims a
//! subscription's events from the database, and inserts a row into `effect` for each. It simulates
//! a process with several *slots*, each of which handles one event at a time.

use crate::app::{TestApp, eventually};
use crate::inbox::topics::fixture::query_column;
use serde_json::Value;
use sqlx::{Connection as _, Executor as _, PgConnection};
use std::sync::Arc;
use std::time::Duration;
use testkit::wait::pass;
use tokio::task::JoinSet;

pub(super) const PLACED: &str = "shop.order.placed";

/// What a handler does after it has written its effect.
pub(super) enum Handling {
    Commit,
    CommitAfter(Duration),
    /// Reports a failure that is retried.
    Fail,
    /// Reports a permanent failure.
    Reject,
    /// Ends the process, with all of its slots. It starts again at once.
    Crash,
}

/// The error of a handler that fails.
pub(super) const ERROR: &str = "no stock for Ada";

type Handler = dyn Fn(&Value) -> Handling + Send + Sync;

/// A running process. Dropping it kills it.
pub(super) struct Worker {
    _process: JoinSet<()>,
}

pub(super) async fn create_effects(app: &TestApp) {
    let table = "CREATE TABLE public.effect (number serial, event text, aggregate text, sequence bigint, headers json); \
                 GRANT ALL ON public.effect, public.effect_number_seq TO PUBLIC";
    app.connect().await.execute(table).await.unwrap();
}

/// Creates the table of effects, and adds the subscription `billing` to the profile.
pub(super) async fn subscribe(app: &TestApp, settings: &str) {
    create_effects(app).await;
    let subscription = format!(
        "[subscriptions.billing]\ndestination = \"shop-events\"\ncontracts = [\"{PLACED}\"]\ndelivery = \"worker\"\n\
         {settings}\n[destinations.shop-events]"
    );
    app.edit("[destinations.shop-events]", &subscription);
}

/// Waits for this many effects, and asserts that each event has one, in its aggregate's order.
pub(super) async fn await_effects(app: &TestApp, count: usize) {
    let effects = eventually("the events are applied", async || {
        let effects = query_column(app, "SELECT DISTINCT event FROM public.effect").await;
        (effects.len() >= count).then_some(effects)
    });
    assert_eq!(effects.await.len(), count);

    let misplaced = "SELECT event FROM (SELECT *, lag(sequence) OVER (PARTITION BY aggregate ORDER BY number) AS previous \
                     FROM public.effect) AS effects WHERE sequence <= previous";
    assert_eq!(query_column(app, misplaced).await, [""; 0]);
}

impl Worker {
    /// A worker that commits every `PLACED` event.
    pub(super) fn start(app: &TestApp, slots: usize) -> Self {
        Self::with(app, PLACED, slots, |_| Handling::Commit)
    }

    /// A worker for one contract (event type), or for all with `*`.
    pub(super) fn with(
        app: &TestApp,
        contract: &'static str,
        slots: usize,
        handler: impl Fn(&Value) -> Handling + Send + Sync + 'static,
    ) -> Self {
        let (url, handler): (_, Arc<Handler>) = (app.url.clone(), Arc::new(handler));
        let mut process = JoinSet::new();
        process.spawn(async move {
            loop {
                let mut running = JoinSet::new();
                for _ in 0..slots {
                    running.spawn(run_slot(url.clone(), contract, Arc::clone(&handler)));
                }

                // A slot ends only by crashing. Dropping the set then aborts the others.
                running.join_next().await;
            }
        });
        Self { _process: process }
    }
}

/// Reconnects after each database error, and returns when the handler crashes.
async fn run_slot(url: String, contract: &'static str, handler: Arc<Handler>) {
    while work(&url, contract, &*handler).await.is_err() {
        pass(Duration::from_millis(50)).await;
    }
}

/// Claims and handles events on one connection, until an error or a crash.
async fn work(url: &str, contract: &str, handler: &Handler) -> sqlx::Result<()> {
    let mut database = PgConnection::connect(url).await?;
    database.execute("SET ROLE countersign_consumer").await?;
    loop {
        let claim = "SELECT token::text, headers, body FROM countersign.claim_requests('billing', ARRAY[$1], 1)";
        let claim = sqlx::query_as::<_, (String, String, Vec<u8>)>(claim).bind(contract);
        let Some((token, headers, body)) = claim.fetch_optional(&mut database).await? else {
            pass(Duration::from_millis(20)).await;
            continue;
        };

        let event: Value = serde_json::from_slice(&body).unwrap();
        let mut tx = database.begin().await?;
        sqlx::query("SELECT countersign.start_request($1::uuid)")
            .bind(&token)
            .execute(&mut *tx)
            .await?;
        sqlx::query("INSERT INTO public.effect (event, aggregate, sequence, headers) VALUES ($1, $2, $3, $4::json)")
            .bind(event["eventId"].as_str())
            .bind(event["aggregate"]["id"].as_str())
            .bind(event["aggregate"]["sequence"].as_i64())
            .bind(headers)
            .execute(&mut *tx)
            .await?;

        match handler(&event) {
            Handling::Crash => return Ok(()),
            Handling::Commit => {}
            Handling::CommitAfter(delay) => pass(delay).await,
            failure @ (Handling::Fail | Handling::Reject) => {
                tx.rollback().await?;
                let is_permanent = matches!(failure, Handling::Reject);
                sqlx::query("SELECT countersign.fail_request($1::uuid, $2, $3)")
                    .bind(&token)
                    .bind(is_permanent)
                    .bind(ERROR)
                    .execute(&mut database)
                    .await?;
                continue;
            }
        }
        sqlx::query("SELECT countersign.finish_request($1::uuid)")
            .bind(&token)
            .execute(&mut *tx)
            .await?;
        tx.commit().await?;
    }
}
