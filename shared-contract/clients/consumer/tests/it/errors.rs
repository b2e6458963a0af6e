//! A record whose handler keeps failing is *held* for an operator. The hold's reason names the
//! handler's actual error, also through `anyhow`, and contains no data values. A `Later` error is
//! retried instead.

use crate::fixture::{ConsumerFixture, OrderPlaced};
use anyhow::Context as _;
use countersign_consumer::{Consumer, Later, Policy, Received, Transaction};
use sqlx::{Executor as _, Row as _};
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

/// Each key, and text that its hold's reason must contain.
const CAUSES: [(&str, &str); 6] = [
    ("value", "SQLSTATE 22P02"),
    ("context", "SQLSTATE 22P02"),
    ("row", "no rows returned"),
    ("column", "no column found for name: totl"),
    ("name", "column \"totl\" does not exist"),
    ("trigger", "SQLSTATE P0001"),
];

/// Fails in the way that `key` selects. The keys `later` and `wrapped` are postponed once, and then
/// succeed. `hunter2` stands for a data value, and `totl` is a misspelled column.
async fn run_scenario(tx: &mut Transaction, key: &str, calls: &AtomicU32) -> anyhow::Result<()> {
    let is_first_call = || calls.fetch_add(1, Ordering::Relaxed) == 0;
    let later = || Later("the ledger is unavailable".to_owned());
    let statement = match key {
        "later" if is_first_call() => return Err(later().into()),
        "wrapped" if is_first_call() => return Err(later()).context("post the entry"),
        "value" | "context" => "SELECT 'hunter2'::integer",
        "row" => "SELECT WHERE false",
        "column" => "SELECT 1",
        "name" => "SELECT totl",
        "trigger" => "INSERT INTO bad VALUES ('x') RETURNING 1 AS totl",
        // The successful case. `fixture.count()` counts the rows of `effect`.
        _ => "INSERT INTO effect DEFAULT VALUES RETURNING 1 AS totl",
    };

    // Only the last two statements return the column `totl`, so `try_get` fails for `column`.
    let row = match key {
        "context" => tx.fetch_one(statement).await.context("add the total")?,
        _ => tx.fetch_one(statement).await?,
    };
    row.try_get::<i32, _>("totl")?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_error_has_its_own_cause_with_and_without_anyhow() {
    // Test three causes at a time. Five failing keys would open the consumer's circuit breaker,
    // which then holds no event until another one succeeds.
    let groups = [(&CAUSES[..3], "later"), (&CAUSES[3..], "wrapped")];
    for (causes, postponed_key) in groups {
        for boxing in [Boxing::InsideAnyhow, Boxing::Original] {
            assert_causes_are_reported(causes, postponed_key, boxing).await;
        }
    }
}

/// The form in which the handler returns its error.
#[derive(Clone, Copy)]
enum Boxing {
    /// anyhow's wrapper, which hides the original type.
    InsideAnyhow,
    /// The original error in a box of its own.
    Original,
}

/// Sends one event for each cause, which must be held, and one under `postponed_key`, which must be
/// applied.
async fn assert_causes_are_reported(causes: &[(&str, &str)], postponed_key: &str, boxing: Boxing) {
    let fixture = ConsumerFixture::new().await;

    // The trigger is deferred, so it fails the commit instead of the handler's statement.
    let trigger = "CREATE FUNCTION reject() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN RAISE 'rejected'; END $$;
            CREATE CONSTRAINT TRIGGER reject AFTER INSERT ON bad INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION reject()";
    fixture.pool.execute(trigger).await.unwrap();
    for key in causes.iter().map(|(key, _)| *key).chain([postponed_key]) {
        fixture.order(key, 1);
    }

    fixture.flush();

    // The consumer handles each key separately, and retries a postponed event once.
    let calls = Arc::new(AtomicU32::new(0));
    let mut policy = Policy::default();
    policy.retry_schedule = vec![Duration::from_millis(10)];

    let consumer = Consumer::with_pool("notes", &fixture.pool)
        .handle(async move |tx, order: Received<OrderPlaced>| {
            let key = order.event.aggregate.id().as_str();
            let failed = run_scenario(tx, key, &calls).await;
            failed.map_err(|error| match boxing {
                Boxing::InsideAnyhow => error.into(),
                Boxing::Original => error.reallocate_into_boxed_dyn_error_without_backtrace(),
            })
        })
        .by_key(policy)
        .subscribe(fixture.configuration())
        .unwrap();

    let finished = async {
        fixture.await_holds(causes.len()).await;
        let count = "SELECT count(*) FROM countersign.inbox_consumption";
        crate::fixture::eventually("every event is applied or held", async || {
            let applied: i64 = sqlx::query_scalar(count).fetch_one(&fixture.pool).await.unwrap();
            let held = i64::try_from(fixture.holds().await.len()).unwrap();
            // Three failing events and the postponed one.
            (applied + held == 4).then_some(())
        })
        .await;
    };
    consumer.run(finished).await.unwrap();

    let reasons = Vec::from_iter(fixture.holds().await.into_iter().map(|hold| hold.failure.reason));
    assert_eq!(fixture.count().await, 1, "{reasons:#?}");

    for (key, cause) in causes {
        assert!(reasons.iter().any(|reason| reason.contains(cause)), "{key}: {reasons:#?}");
    }

    // No reason quotes a value, or gives advice that is meant for a fault of the inbox itself.
    for forbidden in ["hunter2", "countersign migrate", "server log"] {
        assert!(!reasons.concat().contains(forbidden), "{reasons:#?}");
    }
}
