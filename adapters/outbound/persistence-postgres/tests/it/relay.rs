//! Tests the relay's leases, fetches and writes, and provides the [`Worker`] that other tests use
//! in place of a relay.
//!
//! A worker leases lanes, fetches their pending events, *opens* a batch before it sends them, and
//! *settles* it with the result. A fetch returns the lane's *revision*; a write that is based on an
//! outdated one is `Stale`.

mod plans;
mod truncation;

use crate::test_db::{Login, TestDatabase, run};
use application_core::jobs::ports::{MaintenanceStore as _, TruncatePolicy};
use application_core::operator::ports::{AuditFilter, OperatorView as _};
use application_core::relay::ports::Activity;
use application_core::relay::ports::{
    FetchRequest, FetchedLane, LaneWrite, LeaseRequest, RelayStore as _, WriteOutcome,
};
use application_core::store::StoreError;
use domain_core::delivery::State;
use domain_core::failure::{Certainty, Failure, FailureClass};
use domain_core::identity::{ClaimToken, TenantMode};
use outbound_persistence_postgres::{Destination, PostgresStore};
use sqlx::{AssertSqlSafe, Executor as _, PgConnection};
use std::collections::BTreeSet;
use std::time::Duration;

const WAIT: Duration = Duration::from_secs(10);

/// A relay worker that leases every lane and is stepped by the test. It needs no broker.
pub(crate) struct Worker {
    pub(crate) store: PostgresStore,
    token: ClaimToken,
    /// The number of batches so far, from which the next batch gets its id.
    batches: u8,
}

impl Worker {
    pub(crate) fn new(store: PostgresStore) -> Self {
        let token = ClaimToken::from_random([5; 16]);
        Self { store, token, batches: 0 }
    }

    /// Takes or renews the leases, and returns the numbers of the leased lanes.
    pub(crate) async fn lanes(&self) -> Vec<i32> {
        let lease = LeaseRequest {
            worker: "worker".to_owned(),
            workers: 1,
            token: self.token,
            duration: Duration::from_secs(60),
            busy: Vec::new(),
            leaving: false,
        };
        let held = self.store.lease(&lease, None).await.expect("a database response").lanes;
        held.into_iter().map(|held| held.number).collect()
    }

    /// Fetches up to 1,000 pending events of each lane. Lanes without any are omitted.
    pub(crate) async fn read(&self, lanes: &[i32]) -> Result<Vec<FetchedLane>, StoreError> {
        let request =
            |lane: &i32| FetchRequest { lane: *lane, records: 1_000, ..FetchRequest::default() };
        let requests = Vec::from_iter(lanes.iter().map(request));
        Ok(self.store.read(&requests, Activity::Active).await?.lanes)
    }

    /// The writes that open and settle one batch of the fetched events.
    pub(crate) fn batch_writes(&mut self, read: &FetchedLane) -> [LaneWrite; 2] {
        self.batches += 1;
        let (batch_id, lane) = ([self.batches; 16], read.lane);
        let positions: Vec<i64> =
            read.events.iter().map(|waiting| waiting.event.position).collect();
        let open = LaneWrite::Open {
            batch_id,
            lane,
            revision: read.revision,
            positions: positions.clone(),
        };
        // There is no broker, so the positions stand in for the offsets.
        let (offsets, producer) = (positions.clone(), "producer".into());
        [open, LaneWrite::Settle { batch_id, lane, positions, offsets, producer, failure: None }]
    }

    /// Fetches and settles one batch per lane. Returns the positions by lane.
    pub(crate) async fn deliver_once(&mut self) -> Vec<Vec<i64>> {
        let lanes = self.lanes().await;
        let reads = self.read(&lanes).await.expect("a database response");
        let entries: Vec<LaneWrite> =
            reads.iter().flat_map(|read| self.batch_writes(read)).collect();
        let written = self.store.write(self.token, &entries).await.expect("a database response");
        assert!(written.iter().all(|written| *written == WriteOutcome::Done), "{written:?}");
        let positions =
            |read: &FetchedLane| read.events.iter().map(|waiting| waiting.event.position).collect();
        reads.iter().map(positions).collect()
    }

    /// Runs one relay cycle. It delivers the fetched events, except those whose aggregate is
    /// blocked by a failed event or a pause. Those are *parked*: moved out of the lane.
    /// Returns the delivered positions and the number of parked events.
    pub(crate) async fn relay(&mut self) -> (Vec<i64>, usize) {
        let lanes = self.lanes().await;
        let (mut sent, mut parked) = (Vec::new(), 0);

        for mut read in self.read(&lanes).await.expect("a database response") {
            let positions = read.events.iter().filter(|waiting| waiting.blocked);
            let positions: Vec<_> = positions.map(|waiting| waiting.event.position).collect();
            read.events.retain(|waiting| !waiting.blocked);
            sent.extend(read.events.iter().map(|waiting| waiting.event.position));

            let mut entries = Vec::new();
            if !read.events.is_empty() {
                entries.extend(self.batch_writes(&read));
            }
            if !positions.is_empty() {
                parked += positions.len();
                let (lane, revision) = (read.lane, read.revision);
                entries.push(LaneWrite::Park { lane, revision, positions });
            }

            let written = self.write(&entries).await.expect("a database response");
            assert!(written.iter().all(|written| *written == WriteOutcome::Done));
        }

        self.store.maintain(TruncatePolicy::default()).await.expect("a database response");
        (sent, parked)
    }

    /// Marks the first fetched event as failed (`EXHAUSTED`), as if the broker had rejected it.
    pub(crate) async fn exhaust_first(&self, read: &FetchedLane) {
        let fail = LaneWrite::Trouble {
            lane: read.lane,
            revision: read.revision,
            position: read.events[0].event.position,
            state: State::Exhausted,
            failure: Failure::new(Certainty::NotAccepted, FailureClass::RecordRefused, "no"),
        };
        let written = self.write(&[fail]).await.expect("a database response");
        assert_eq!(written, [WriteOutcome::Done]);
    }

    pub(crate) async fn write(
        &self,
        entries: &[LaneWrite],
    ) -> Result<Vec<WriteOutcome>, StoreError> {
        self.store.write(self.token, entries).await
    }
}

/// Appends events of a thousand aggregates in one transaction.
pub(crate) async fn append(test_db: &TestDatabase, events: u32) {
    let mut business = test_db.session(Login::Business).await;
    let append = format!(
        "DO $$ BEGIN FOR n IN 1..{events} LOOP \
         PERFORM countersign.append('shop.order.placed', 'order-' || n % 1000, '{{\"n\":1}}'); END LOOP; END $$"
    );
    business.execute(AssertSqlSafe(append)).await.expect("appended");
}

pub(crate) async fn scalar<T>(session: &mut PgConnection, sql: &'static str) -> T
where
    T: Send + Unpin + for<'r> sqlx::Decode<'r, sqlx::Postgres> + sqlx::Type<sqlx::Postgres>,
{
    sqlx::query_scalar(sql)
        .fetch_one(session)
        .await
        .unwrap_or_else(|error| panic!("{sql}: {error}"))
}

/// Appends 30,000 events, or a million if `COUNTERSIGN_TEST_LARGE` is set.
#[test]
fn a_transaction_with_many_events_is_relayed_in_order() {
    run(async |test_db| {
        let large = std::env::var_os("COUNTERSIGN_TEST_LARGE").is_some();
        let events = if large { 1_000_000 } else { 30_000 };
        append(test_db, events).await;

        let mut worker = Worker::new(test_db.store(Login::Relay));
        let mut delivered = BTreeSet::new();
        while delivered.len() < events as usize {
            for batch in worker.deliver_once().await {
                assert!(batch.is_sorted());
                for position in batch {
                    assert!(delivered.insert(position), "{position} was delivered twice");
                }
            }
        }
        assert!(worker.deliver_once().await.is_empty());
    });
}

/// The first of a process's two workers leases only its half of the lanes, so that none moves right
/// after the start.
#[test]
fn workers_that_start_together_share_from_the_start() {
    run(async |test_db| {
        let store = test_db.store(Login::Relay);
        let lanes = async |token: u8| {
            let lease = LeaseRequest {
                worker: "process".to_owned(),
                workers: 2,
                token: ClaimToken::from_random([token; 16]),
                duration: WAIT,
                busy: Vec::new(),
                leaving: false,
            };
            let held = store.lease(&lease, None).await.expect("a database response").lanes;
            held.into_iter().map(|held| held.number).collect::<BTreeSet<_>>()
        };
        let first = lanes(1).await;

        let second = lanes(2).await;
        let mut owner = test_db.session(Login::Owner).await;
        let all: i64 = scalar(&mut owner, "SELECT count(*) FROM countersign.outbox_lane").await;
        assert_eq!(first.len(), usize::try_from(all).expect("few").div_ceil(2));
        assert_eq!((first.len() + second.len()) as i64, all);
        assert_eq!((lanes(1).await, lanes(2).await), (first, second));
    });
}

/// A backend that waits for a lock does not notice that its client has left, so each poll would
/// leak a session.
#[test]
fn a_poll_blocked_by_a_lock_times_out_on_the_server() {
    run(async |test_db| {
        let mut holder = test_db.session(Login::Owner).await;
        holder.execute("BEGIN; LOCK countersign.outbox_waiting").await.expect("locked");
        let store =
            PostgresStore::with_deadline(test_db.options(Login::Relay), 1, Duration::from_secs(3));
        Worker::new(store).read(&[0]).await.expect_err("the fetch times out");
        let mut owner = test_db.session(Login::Owner).await;
        let waits = "SELECT count(*) > 0 FROM pg_stat_activity WHERE datname = current_database() AND wait_event_type = 'Lock'";
        let ended = async { while scalar::<bool>(&mut owner, waits).await {} };
        tokio::time::timeout(WAIT, ended).await.expect("ended");
    });
}

/// Adding partitions creates new lanes, which cannot be leased until the old lanes have drained.
#[test]
fn new_lanes_start_when_the_old_ones_are_empty() {
    run(async |test_db| {
        let operator = test_db.store(Login::Operator);
        // The fixture binds this destination with 12 partitions.
        let shop = |partitions| Destination {
            name: "shop-events".to_owned(),
            topic: "shop.events".to_owned(),
            partitions,
            maximum_payload_bytes: 1_000_000,
            tenants: TenantMode::Optional,
        };

        let mut worker = Worker::new(test_db.store(Login::Relay));
        let old = BTreeSet::from_iter(worker.lanes().await);
        // Positions 1 to 500 go to the old lanes, and the next 500 to the 17 new ones.
        append(test_db, 500).await;
        operator.publish(&[shop(17)], &[], WAIT).await.expect("published");
        append(test_db, 500).await;

        // The count cannot be lowered while events are pending.
        let fewer = operator.publish(&[shop(12)], &[], WAIT).await;
        assert!(matches!(fewer, Err(StoreError::Refused { .. })), "{fewer:?}");
        assert!(worker.lanes().await.iter().all(|lane| old.contains(lane)));

        let first = worker.deliver_once().await.concat();
        assert_eq!((first.len(), first.iter().max()), (500, Some(&500)));
        let new = worker.lanes().await;
        assert_eq!(new.iter().filter(|lane| !old.contains(lane)).count(), 17);
        assert_eq!(worker.deliver_once().await.concat().len(), 500);

        operator.publish(&[shop(12)], &[], WAIT).await.expect("no event is pending");

        // The two accepted changes are audited, and the refused one is not.
        let bindings =
            AuditFilter { subject: Some("shop-events".to_owned()), ..AuditFilter::default() };
        let rows = operator.audit(&bindings, None, 10).await.expect("rows");
        let rows: Vec<_> = rows.iter().map(|row| &row.entry).collect();
        assert_eq!(rows.len(), 2, "{rows:?}");
        assert_eq!(rows[1].operator, "local:countersign_test_operator");
        assert!(rows[1].details.contains("\"partitions\" : 12"));
    });
}

/// A failover or restore can lose the latest commits. New events then reuse their positions, so the
/// relay's earlier fetches must not apply to them.
#[test]
fn a_fetch_from_before_a_restore_does_not_affect_reused_positions() {
    run(async |test_db| {
        append(test_db, 50).await;
        let mut worker = Worker::new(test_db.store(Login::Relay));
        let lanes = worker.lanes().await;
        let reads = worker.read(&lanes).await.expect("a database response");
        let restore =
            "DELETE FROM countersign.outbox_waiting; DELETE FROM countersign.outbox_event;
                       SELECT setval('countersign.outbox_position', 1, false)";

        let mut owner = test_db.session(Login::Owner).await;
        owner.execute(restore).await.expect("restored");
        append(test_db, 50).await;

        // Every kind of write that is based on the old fetch is rejected.
        for read in &reads {
            let (lane, revision) = (read.lane, read.revision);
            let first = read.events[0].event.position;
            let [open, _] = worker.batch_writes(read);
            let positions = vec![first];
            let park = LaneWrite::Park { lane, revision, positions };

            let fail = LaneWrite::Trouble {
                lane,
                revision,
                position: first,
                state: State::Hold,
                failure: Failure::new(Certainty::NotAccepted, FailureClass::RecordRefused, "no"),
            };
            let written = worker.write(&[open, park, fail]).await;
            assert_eq!(written.expect("a database response"), [WriteOutcome::Stale; 3]);
        }

        // A fetch that continues the old one returns nothing, and a fresh one finds the new events.
        let next_request = |read: &FetchedLane| FetchRequest {
            lane: read.lane,
            in_flight: vec![read.events[0].event.position],
            seen: Some(read.revision),
            records: 1_000,
            ..FetchRequest::default()
        };
        let requests: Vec<_> = reads.iter().map(next_request).collect();
        assert_eq!(
            worker
                .store
                .read(&requests, Activity::Active)
                .await
                .expect("a database response")
                .lanes,
            []
        );
        assert_eq!(worker.deliver_once().await.concat().len(), 50);
    });
}

#[test]
fn stores_a_brokers_error_text_verbatim_with_legacy_string_settings() {
    // Characters that could end a quoted string or start an escape or a comment in SQL.
    const REASON: &str = "it's $$); \\' \\$ \\u0024 \"한\"\n--";
    run(async |test_db| {
        append(test_db, 1).await;
        let legacy = [("standard_conforming_strings", "off"), ("bytea_output", "escape")];
        let mut worker =
            Worker::new(PostgresStore::new(test_db.options(Login::Relay).options(legacy), 1));
        let reads = worker.read(&worker.lanes().await).await.expect("a fetch");
        let mut entries = worker.batch_writes(&reads[0]);
        if let LaneWrite::Settle { failure, .. } = &mut entries[1] {
            *failure = Some(Failure::new(Certainty::NotAccepted, FailureClass::Unknown, REASON));
        }

        worker.write(&entries).await.expect("a write");
        let stored = sqlx::query_scalar::<_, String>(
            "SELECT reason FROM countersign.outbox_window WHERE phase = 'SETTLED'",
        );
        let mut owner = test_db.session(Login::Owner).await;
        assert_eq!(stored.fetch_one(&mut owner).await.expect("a batch"), REASON);
    });
}

/// A fetch first *probes* for any pending event, with `any_pending()`, and stops if there is none.
#[test]
fn a_fetch_probes_once_whether_or_not_the_relay_is_idle() {
    run(async |test_db| {
        let worker = Worker::new(test_db.store(Login::Relay));
        let request = |lane| FetchRequest { lane, records: 10, ..FetchRequest::default() };
        let requests: Vec<_> = worker.lanes().await.into_iter().map(request).collect();
        append(test_db, 1).await;

        // Only the first two probes find the event. A sequence counts them.
        let count_probes = "
            CREATE SEQUENCE countersign.probes;
            GRANT USAGE ON countersign.probes TO countersign_relay;
            CREATE OR REPLACE FUNCTION countersign.any_pending() RETURNS boolean LANGUAGE plpgsql STABLE
                AS $$ BEGIN RETURN nextval('countersign.probes') <= 2; END $$";
        test_db.session(Login::Owner).await.execute(count_probes).await.expect("replaced");

        // With one probe per fetch, the first two fetches find the event's lane and the next two
        // find nothing.
        for lanes_found in [1, 0] {
            let idle = worker.store.read(&requests, Activity::Idle).await.expect("a fetch").lanes;
            let active =
                worker.store.read(&requests, Activity::Active).await.expect("a fetch").lanes;
            assert_eq!([idle.len(), active.len()], [lanes_found; 2]);
        }
    });
}

/// With many lanes, a short queue is read whole and a long one lane by lane.
#[test]
fn a_fetch_finds_the_same_events_among_many_idle_lanes() {
    run(async |test_db| {
        let worker = Worker::new(test_db.store(Login::Relay));
        let lanes = worker.lanes().await;
        let fetch = async |idle_lanes| {
            // The first lane is left out, as if another worker had it. Lanes from number 1,000 on
            // do not exist, so they are idle. Each lane returns two events and prefetches a third.
            let lanes = lanes[1..].iter().copied().chain((1_000..).take(idle_lanes));
            let request =
                |lane| FetchRequest { lane, records: 2, ahead: 1, ..FetchRequest::default() };
            let reads =
                worker.store.read(&lanes.map(request).collect::<Vec<_>>(), Activity::Active).await;
            let summary = |read: FetchedLane| {
                let batch = read.events.iter().map(|pending| pending.event.position);
                let positions = batch.chain(read.rest.iter().map(|event| event.position));
                (read.lane, read.revision.last, positions.collect::<Vec<_>>())
            };
            reads.expect("a fetch").lanes.into_iter().map(summary).collect::<BTreeSet<_>>()
        };

        // `read_lanes` counts a queue as long from 1,000 events on.
        for events in [60, 1_000] {
            append(test_db, events).await;
            let expected = fetch(0).await;
            assert!(expected.iter().any(|(.., positions)| positions.len() == 3));
            assert_eq!(fetch(20).await, expected);
        }
    });
}
