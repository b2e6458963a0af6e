//! Loads snapshots from the subscription simulation into `inbox_hold`, and checks that PostgreSQL's
//! counts, lists and health figures equal the simulation's. A stored record is `Retrying` (in
//! backoff), `Held` (waiting for an operator), `Released` (retried by an operator) or `Queued`
//! (behind another record of its key).

#[expect(dead_code, reason = "only the samples are used here")]
#[path = "../../../../../application-core/conformance/tests/it/sim"]
mod sim {
    mod executor;
    pub(crate) mod liveness;
    mod store_lock;
}

use crate::test_db::{Login, TestDatabase, run};
use application_core::inbox::ports::{Record, RetryStore as _};
use application_core::operator::ports::records::RecordSearch;
use application_core::operator::ports::{OperatorView as _, SubscriptionAdmin as _};
use conformance::suite::inbox::{consumer, event};
use outbound_persistence_postgres::{PostgresInbox, PostgresStore};
use serde_json::{Value, json};
use sim::liveness::plan::Plan;
use sim::liveness::store::{RecordState, Row, Store};
use sim::liveness::{HOUR, MINUTE, play};
use sqlx::{AssertSqlSafe, Executor as _, PgConnection, Row as _};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

/// A database with one subscription: the consumer `a`, which reads partition 0 of the topic `t`.
struct SampleDatabase {
    owner: PgConnection,
    operator: PostgresStore,
    inbox: PostgresInbox,
}

impl SampleDatabase {
    async fn new(test_db: &TestDatabase) -> Self {
        let mut owner = test_db.session(Login::Owner).await;
        let subscribe = "SET search_path = countersign;
            CREATE FUNCTION pg_temp.ago(micros text) RETURNS timestamptz RETURN statement_timestamp() - micros::bigint * interval '1 us';
            INSERT INTO inbox_subscription (consumer_id, topic, group_id) VALUES ('a', 't', 'g');
            INSERT INTO inbox_partition (consumer_id, topic, partition, group_id, next_offset, truncated) VALUES ('a', 't', 0, 'g', 0, false);
            INSERT INTO inbox_pause (consumer_id) VALUES ('a')";
        owner.execute(subscribe).await.expect("subscribed");

        let (connections, max_stored) = (1, 1);
        let inbox = test_db.store(Login::Consumer).inbox(
            consumer("a"),
            Arc::new(|tx, _| Box::pin(async { Ok(tx) })),
            connections,
            max_stored,
        );
        Self { owner, operator: test_db.store(Login::Operator), inbox }
    }

    /// Replaces the subscription's rows with those of the simulated `store`, and returns the health
    /// figures that PostgreSQL computes from them. The simulated time `now` becomes the present.
    /// The statements go in one query, so that they share one timestamp and the ages are exact.
    async fn load(&mut self, store: &Store, now: Duration) -> Value {
        let age = |at: Duration| now.as_micros() as i64 - at.as_micros() as i64;
        let rows = store.keys.iter().flat_map(|(key, rows)| rows.iter().map(move |row| (key, row)));
        let rows = Value::from_iter(rows.map(|(key, row)| {
            json!({
                "key": key, "partition": row.partition, "offset": row.event, "trouble": row.is_held().then_some("HANDLER_FAILED"),
                "released": row.state == RecordState::Released, "operator": row.held_by_operator, "stored": age(row.stored_at),
                "retry": row.retry_at.map(age), "failed": row.first_failed.map(age), "status": row.last_status,
            })
        }));

        let (applied, unpaused) =
            (Value::from_iter(store.applied.values().copied().map(age)), age(store.unpaused_at));

        let load = format!(
            "DELETE FROM inbox_hold; DELETE FROM inbox_consumption;
             UPDATE inbox_partition SET reported_at = now(); UPDATE inbox_pause SET resumed_at = pg_temp.ago('{unpaused}');
             INSERT INTO inbox_consumption (consumer_id, effect_generation, tenant_scope, event_id, envelope_sha256, applied_at)
             SELECT 'a', 0, 'system', n, '', pg_temp.ago(age) FROM jsonb_array_elements_text('{applied}') WITH ORDINALITY AS a (age, n);
             INSERT INTO inbox_hold (consumer_id, effect_generation, topic, partition, record_offset, scope, record_value, envelope_sha256,
                                     tenant_scope, trouble, reason, released, held_by_operator, stored_at, retry_at, failures)
             SELECT 'a', 0, 't', (r -> 'partition')::integer, (r -> 'offset')::bigint, (r ->> 'key')::bytea, '', sha256(''),
                    'system', r ->> 'trouble', 'failed', (r -> 'released')::boolean, (r -> 'operator')::boolean,
                    pg_temp.ago(r ->> 'stored'), pg_temp.ago(r ->> 'retry'),
                    CASE WHEN r ->> 'failed' IS NULL THEN '[]'
                         ELSE jsonb_build_array(jsonb_build_object('at', pg_temp.ago(r ->> 'failed'), 'status', r -> 'status')) END
               FROM jsonb_array_elements('{rows}') AS r;
             SELECT subscription_health() ->> 0"
        );
        let found = self.owner.fetch_all(AssertSqlSafe(load)).await.expect("loaded");
        serde_json::from_str(found[0].get(0)).expect("JSON")
    }

    /// The state of each stored record, in the order of insertion (`came`).
    async fn states(&mut self) -> Vec<String> {
        let states =
            sqlx::query_scalar("SELECT initcap(state) FROM inbox_stored_record ORDER BY came");
        states.fetch_all(&mut self.owner).await.expect("read")
    }

    /// Asserts that each query about stored records gives the answer of the simulated `store`.
    async fn assert_readers_agree(&mut self, store: &Store) {
        let rows = || store.keys.values().flatten();
        assert_eq!(
            self.states().await,
            Vec::from_iter(rows().map(|row| format!("{:?}", row.state)))
        );

        let count = |state| rows().filter(|row| row.state == state).count() as u64;
        let (released, retrying) = (count(RecordState::Released), count(RecordState::Retrying));
        // Operators still see a released record among the held ones.
        let held = count(RecordState::Held) + released;

        let status = self.operator.statuses().await.expect("read").remove(0);
        assert_eq!(
            [status.held, status.retrying, status.stored],
            [held, retrying, held + retrying + count(RecordState::Queued)]
        );

        let all = RecordSearch::default();
        let counts = self.operator.search_held(&all).await.expect("read").counts;
        assert_eq!((counts.total, counts.released), (held, released));

        let counts = self.operator.search_retrying(&all).await.expect("read").counts;
        assert_eq!(counts.total, retrying);
        assert_eq!(self.operator.holds(None, 10_000).await.expect("read").len() as u64, held);
        assert_eq!(
            self.operator.pending_retries(10_000).await.expect("read").len() as u64,
            retrying
        );
        assert_eq!(self.inbox.outstanding("t", 0).await.expect("read"), store.outstanding(0));

        // A key's first record has a successor if the key has more records. Two keys are a sample.
        for rows in store.keys.values().take(2) {
            let record = Record {
                topic: "t".into(),
                partition: rows[0].partition as i32,
                ..event("e", "k", rows[0].event as i64).record
            };
            assert_eq!(self.inbox.has_successor(&record).await.expect("read"), rows.len() > 1);
        }
    }
}

/// A store with `keys` records, each of its own key, that were held after an HTTP 422, `interval`
/// apart.
fn store_with_held_keys(keys: usize, interval: Duration) -> Store {
    let row = |key: usize| Row {
        event: key,
        state: RecordState::Held,
        stored_at: interval * key as u32,
        first_failed: Some(interval * key as u32),
        last_status: Some(422),
        ..Row::default()
    };
    Store { keys: (0..keys).map(|key| (key, [row(key)].into())).collect(), ..Store::default() }
}

#[test]
fn counts_lists_and_health_match_the_simulation() {
    run(async |test_db| {
        let mut database = SampleDatabase::new(test_db).await;
        let mut states = BTreeSet::new();
        let mut has_held_keys = false;
        let is_verbose = false;

        for seed in 0..100 {
            // The last snapshot of the simulation, and every third one before it.
            let samples = play(Plan::random(seed), is_verbose).samples.into_iter().rev().step_by(3);
            for (now, store) in samples.filter(|(_, store)| !store.keys.is_empty()) {
                let found = database.load(&store, now).await;
                for (name, expected) in store.health(now).as_object().unwrap() {
                    assert_eq!(&found[name], expected, "{name} in seed {seed} at {now:?}");
                }
                database.assert_readers_agree(&store).await;
                states.extend(database.states().await);
                has_held_keys |= found["keys_held"] != 0;
            }
        }

        // The snapshots must have covered all four states, and failing keys that are held.
        assert!(states.len() == 4 && has_held_keys, "{states:?}");
    });
}

/// Held keys count towards the alert figure `keys_failing_15m` only in a burst: ten keys that first
/// failed within the same 15 minutes of the last day. Old poison messages then cannot add up to an
/// alert.
#[test]
fn held_keys_are_failing_only_if_ten_failed_together_within_a_day() {
    run(async |test_db| {
        let mut database = SampleDatabase::new(test_db).await;
        struct Case {
            keys: usize,
            minutes_apart: u32,
            hours_later: u32,
            failing: u64,
        }

        for Case { keys, minutes_apart, hours_later, failing } in [
            // A burst.
            Case { keys: 10, minutes_apart: 1, hours_later: 2, failing: 10 },
            // One key too few.
            Case { keys: 9, minutes_apart: 1, hours_later: 2, failing: 0 },
            // Any ten of these span at least 18 minutes.
            Case { keys: 30, minutes_apart: 2, hours_later: 2, failing: 0 },
            // The burst is more than a day old.
            Case { keys: 10, minutes_apart: 1, hours_later: 25, failing: 0 },
        ] {
            let found = database
                .load(&store_with_held_keys(keys, MINUTE * minutes_apart), HOUR * hours_later)
                .await;
            assert_eq!(found["keys_failing_15m"], failing, "{found}");
        }

        // Only a handler's failures count. The column `trouble` is the failure class.
        for change in ["held_by_operator = true", "trouble = 'UNREADABLE'"] {
            database.load(&store_with_held_keys(10, MINUTE), HOUR).await;
            let query = format!(
                "UPDATE inbox_hold SET {change}; SELECT subscription_health() -> 0 ->> 'keys_failing_15m'"
            );
            let found = database.owner.fetch_all(AssertSqlSafe(query)).await.unwrap();
            assert_eq!(found[0].get::<&str, _>(0), "0", "{change}");
        }
    });
}

#[test]
fn a_reopened_record_is_retrying_unless_an_operator_held_it() {
    run(async |test_db| {
        let mut database = SampleDatabase::new(test_db).await;
        // The record of key 0 is held after a failure, and that of key 1 by an operator.
        let mut store = store_with_held_keys(2, MINUTE);
        store.keys.get_mut(&1).unwrap()[0].held_by_operator = true;
        database.load(&store, MINUTE).await;
        database.inbox.reopen("t", HOUR).await.unwrap();
        assert_eq!(database.states().await, ["Retrying", "Held"]);
    });
}
