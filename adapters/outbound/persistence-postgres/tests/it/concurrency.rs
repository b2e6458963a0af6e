//! Tests races and lock ordering between operator actions, retention and the relay.
//!
//! The relay fetches a lane's pending events (`outbox_waiting`), and opens and settles a batch
//! (`outbox_window`) around each send. Its write is `Fenced` without the lease, and `Stale` if an
//! operator has acted on the lane since the fetch. Failed events are in `outbox_delivery`. Events
//! are identified by their positions in the outbox, which start at 1.

use crate::gate::{action_context, freeze, perform};
use crate::relay::{Worker, append, scalar};
use crate::test_db::{Login, TestDatabase, run};
use application_core::jobs::ports::{MaintenanceStore as _, TruncatePolicy};
use application_core::operator::ports::{
    DispositionRequest, Filter, OperatorAction, OperatorStore as _, OperatorView as _, PauseTarget,
    Refusal, Retention, Selection,
};
use application_core::relay::ports::{LaneWrite, WriteOutcome};
use domain_core::delivery::Disposition;
use domain_core::identity::{CommandId, TenantMode};
use outbound_persistence_postgres::{Destination, PostgresStore};
use sqlx::{AssertSqlSafe, Executor as _};
use std::time::Duration;

/// Creates one aggregate with a failed event and 999 events parked behind it.
const BLOCKED_AGGREGATE: &str = "
    DO $$ BEGIN FOR n IN 1..1000 LOOP
        PERFORM countersign.append('shop.order.placed', 'a', '{}', event_id => 'e-' || n);
    END LOOP; END $$;
    DELETE FROM countersign.outbox_waiting;
    INSERT INTO countersign.outbox_parked SELECT partition_key_text, position, true FROM countersign.outbox_event;
    INSERT INTO countersign.outbox_delivery (position, state, certainty, failure_class, reason, contract_id, destination,
                                             tenant_scope, aggregate_id)
    SELECT min(position), 'EXHAUSTED', 'NOT_ACCEPTED', 'RECORD_REFUSED', 'no', 'shop.order.placed', 'shop-events', 'system', 'a'
      FROM countersign.outbox_event";

/// A requeue releases a bounded number of parked events.
/// The rest follow in batches, ahead of newer events.
#[test]
fn releases_many_parked_events_in_batches_and_in_order() {
    run(async |test_db| {
        let mut owner = test_db.session(Login::Owner).await;
        owner.execute(BLOCKED_AGGREGATE).await.expect("seeded");
        let operator = test_db.store(Login::Operator);
        let requeue = dispose("e-1", Disposition::Requeue);
        assert_eq!(perform(&operator, requeue).await, Ok(()));

        let released = "SELECT count(*) FROM countersign.outbox_waiting";
        let released: i64 =
            sqlx::query_scalar(released).fetch_one(&mut owner).await.expect("counted");
        assert!((1..=200).contains(&released), "{released} at once");

        let newer = "SELECT countersign.append('shop.order.placed', 'a', '{}')";
        owner.execute(newer).await.expect("appended");

        let mut worker = Worker::new(test_db.store(Login::Relay));
        let (mut sent, mut parked) = (Vec::new(), 0);
        while sent.len() < 1001 {
            let (more, newly_parked) = worker.relay().await;
            sent.extend(more);
            parked += newly_parked;
        }
        // Only the newer event had to be parked, behind those that were not released yet.
        assert_eq!((sent.len(), parked), (1001, 1));
        assert!(sent.is_sorted());
    });
}

/// Reconciliation checks that events have reached their topic and subscriptions. It keeps its
/// progress in `outbox_account`, with one row for the topic (an empty `consumer_id`) and one for
/// each subscription. Retention also updates those rows, to count the events that it deletes
/// unchecked.
#[test]
fn retention_does_not_deadlock_with_reconciliation() {
    // Both events have been checked against the topic, and neither against `billing`.
    const LAGGING_SUBSCRIPTION: &str = "
        SET search_path = countersign;
        INSERT INTO inbox_subscription (consumer_id, topic, group_id) VALUES ('billing', 'shop.events', 'g');
        INSERT INTO inbox_filter (consumer_id, topic, number, contracts, from_offsets)
        VALUES ('billing', 'shop.events', 1, '{shop.order.placed}', '{0}');
        INSERT INTO outbox_account (destination, consumer_id, checked_below)
        VALUES ('shop-events', '', last_issued('outbox_position') + 1), ('shop-events', 'billing', 0)";

    const REMOVE_ONE: &str = "SELECT countersign.remove_old('0 s', 1)";
    const UPDATE_PUBLICATION_ACCOUNT: &str = "BEGIN; SELECT countersign.observe_log('shop-events', true, 'shop.events', NULL, NULL, '{}', NULL, '0 s')";

    run(async |test_db| {
        append(test_db, 2).await;
        Worker::new(test_db.store(Login::Relay)).deliver_once().await;
        let mut retention = test_db.session(Login::Owner).await;
        let mut relay = test_db.session(Login::Relay).await;
        // Each side updates one account, and then continues while the other is still open.
        for sql in [LAGGING_SUBSCRIPTION, "BEGIN", REMOVE_ONE] {
            retention.execute(sql).await.expect("the first step");
        }

        relay.execute(UPDATE_PUBLICATION_ACCOUNT).await.expect("observed");
        let (removed, reconciled) = tokio::join!(
            retention.execute(REMOVE_ONE),
            relay.execute("SELECT countersign.reconcile('shop-events', false, 100); COMMIT"),
        );
        removed.expect("the second step");
        reconciled.expect("a reconciliation step");

        let expired = sqlx::query_scalar::<_, i64>(
            "SELECT expired FROM outbox_account WHERE consumer_id = 'billing'",
        );
        assert_eq!(expired.fetch_one(&mut retention).await.expect("an account"), 2);
    });
}

/// A legal hold that comes first keeps the event. A hold that comes after the deletion is rejected.
#[test]
fn a_legal_hold_and_retention_are_serialized() {
    run(async |test_db| {
        let operator = test_db.store(Login::Operator);
        append(test_db, 1).await;
        Worker::new(test_db.store(Login::Relay)).deliver_once().await;

        let mut owner = test_db.session(Login::Owner).await;
        let event_id = "SELECT event_id FROM countersign.outbox_event";
        let event_id: String =
            sqlx::query_scalar(event_id).fetch_one(&mut owner).await.expect("one");
        let all = Retention { older_than: Duration::ZERO, limit: 10 };
        let hold = "BEGIN; INSERT INTO countersign.outbox_legal_hold SELECT position FROM countersign.outbox_event";
        owner.execute(hold).await.expect("held");

        let commit = async {
            test_db.await_lock_wait().await;
            owner.execute("COMMIT").await.expect("committed");
        };
        let (removed, ()) = tokio::join!(conformance::suite::remove_old(&operator, &all), commit);
        assert_eq!(removed.expect("a database response"), 0);

        let remove = "DELETE FROM countersign.outbox_legal_hold; BEGIN; SELECT countersign.remove_old('0', 10)";
        owner.execute(remove).await.expect("removed");
        let commit = async {
            test_db.await_lock_wait().await;
            owner.execute("COMMIT").await.expect("committed");
        };
        let late =
            OperatorAction::LegalHold { event_id: event_id.parse().expect("valid"), held: true };
        let (held, ()) = tokio::join!(perform(&operator, late), commit);
        assert_eq!(held, Err(Refusal::NoEvent));
    });
}

/// Both requests start while the lanes are locked, so they are certain to overlap.
#[test]
fn overlapping_requeues_start_one_generation() {
    run(async |test_db| {
        let mut owner = test_db.session(Login::Owner).await;
        owner.execute(BLOCKED_AGGREGATE).await.expect("a failed event");
        let lock = "BEGIN; SELECT FROM countersign.outbox_lane FOR UPDATE";
        owner.execute(lock).await.expect("locked");

        let mut observer = test_db.session(Login::Owner).await;
        let unlock = async {
            let blocked = "SELECT count(*) FROM pg_stat_activity
                            WHERE datname = current_database() AND wait_event_type = 'Lock'";
            let both = async { while scalar::<i64>(&mut observer, blocked).await < 2 {} };
            let both = tokio::time::timeout(Duration::from_secs(50), both);
            both.await.expect("both requests wait for a lock");
            owner.execute("COMMIT").await.expect("unlocked");
        };

        let operator = test_db.store(Login::Operator);
        let requeue = || perform(&operator, dispose("e-1", Disposition::Requeue));
        let results = tokio::join!(requeue(), requeue(), unlock);
        let ((Ok(()), Err(Refusal::Changed(status)), ())
        | (Err(Refusal::Changed(status)), Ok(()), ())) = results
        else {
            panic!("{results:?}");
        };
        // The loser sees the winner's requeue, which started the event's second delivery.
        assert_eq!(status.generation, 2);

        let audited = "SELECT count(*) FROM countersign.outbox_audit WHERE subject = 'e-1'";
        assert_eq!(scalar::<i64>(&mut owner, audited).await, 1);
    });
}

/// The audit row is written after the event and those parked behind it were released.
#[test]
fn a_requeue_that_cannot_be_audited_rolls_back() {
    run(async |test_db| {
        let mut owner = test_db.session(Login::Owner).await;
        owner.execute(BLOCKED_AGGREGATE).await.expect("a failed event");
        let state = "SELECT concat_ws(' ', (SELECT json_agg(d) FROM countersign.outbox_delivery d),
                                           (SELECT sum(revision) FROM countersign.outbox_lane),
                                           (SELECT count(*) FROM countersign.outbox_waiting),
                                           (SELECT count(*) FROM countersign.outbox_parked),
                                           (SELECT count(*) FROM countersign.command_update))";
        let before: String = scalar(&mut owner, state).await;
        let fault =
            "ALTER TABLE countersign.outbox_audit ADD CONSTRAINT fault CHECK (false) NOT VALID";
        owner.execute(fault).await.expect("added");

        let operator = test_db.store(Login::Operator);
        let id = CommandId::parse("requeue").expect("valid");
        let requeue = dispose("e-1", Disposition::Requeue);
        let failed = operator.perform(&id, &action_context(), &requeue).await;
        assert!(failed.is_err(), "{failed:?}");
        assert_eq!(scalar::<String>(&mut owner, state).await, before);

        let repair = "ALTER TABLE countersign.outbox_audit DROP CONSTRAINT fault";
        owner.execute(repair).await.expect("dropped");
        let retried = operator.perform(&id, &action_context(), &requeue).await;
        let is_repeat = retried.expect("a database response").expect("requeued").again;
        assert!(!is_repeat, "the failed attempt did not use up the command id");
        assert_ne!(scalar::<String>(&mut owner, state).await, before);
    });
}

/// The port carries only the lease's duration, so the relay's clock cannot affect when it ends.
#[test]
fn a_lease_expires_by_the_database_clock() {
    run(async |test_db| {
        append(test_db, 1).await;
        let mut owner = test_db.session(Login::Owner).await;
        let before: String = scalar(&mut owner, "SELECT clock_timestamp()::text").await;
        let mut worker = Worker::new(test_db.store(Login::Relay));
        let lanes = worker.lanes().await;
        // The test worker asks for a lease of 60 seconds.
        let started = "SELECT lease_until - interval '60 seconds' BETWEEN $1::timestamptz AND clock_timestamp()
                         FROM countersign.outbox_worker";
        let started = sqlx::query_scalar::<_, bool>(started).bind(before);
        assert!(started.fetch_one(&mut owner).await.expect("one worker"));

        let read = worker.read(&lanes).await.expect("a database response").remove(0);
        let [open, settle] = worker.batch_writes(&read);
        assert_eq!(worker.write(&[open]).await.expect("a database response"), [WriteOutcome::Done]);

        let expire = "UPDATE countersign.outbox_worker SET lease_until = clock_timestamp()";
        owner.execute(expire).await.expect("expired");
        assert_eq!(
            worker.write(&[settle]).await.expect("a database response"),
            [WriteOutcome::Fenced]
        );
    });
}

#[test]
fn a_slow_bulk_preview_does_not_block_other_actions() {
    run(async |test_db| {
        let mut owner = test_db.session(Login::Owner).await;
        owner.execute(BLOCKED_AGGREGATE).await.expect("seeded");
        let operator = test_db.store(Login::Operator);
        let select = OperatorAction::Select(Selection {
            filter: Filter::default(),
            disposition: Disposition::Requeue,
            canary: 0,
            rate: 0,
        });
        let slow = "BEGIN; LOCK TABLE countersign.outbox_bulk_item IN EXCLUSIVE MODE";
        owner.execute(slow).await.expect("locked");

        let acting = async {
            test_db.await_lock_wait().await;
            let pause = PauseTarget::Everything;
            let pause_all = OperatorAction::Pause { pause, paused: true };
            assert_eq!(perform(&operator, pause_all).await, Ok(()));
            owner.execute("COMMIT").await.expect("committed");
        };

        let id = CommandId::parse("selection").expect("valid");
        let context = action_context();
        let preview = || operator.perform(&id, &context, &select);
        let (first, second, ()) = tokio::join!(preview(), preview(), acting);
        let again = [first, second]
            .map(|done| done.expect("a database response").expect("one event matches").again);
        assert_ne!(again[0], again[1], "two identical requests apply once");
        assert!(operator.bulk(&id).await.expect("a database response").is_some());
    });
}

/// A freeze's time limit applies only to appending transactions, not to the relay's short writes.
#[test]
fn a_freeze_with_zero_wait_still_waits_for_the_relay() {
    run(async |test_db| {
        let operator = test_db.store(Login::Operator);
        let mut relay = test_db.session(Login::Owner).await;
        let write = "BEGIN; SELECT FROM countersign.outbox_lane FOR NO KEY UPDATE";
        relay.execute(write).await.expect("locked");

        let writing = async {
            test_db.await_lock_wait().await;
            relay.execute("COMMIT").await.expect("committed");
        };
        let freezing = freeze(&operator, Duration::ZERO);
        let (frozen, ()) = tokio::join!(freezing, writing);
        assert_eq!(frozen, Ok(()));
    });
}

/// An operator's decision about an event that has failed for the first time, and so has delivery
/// generation 1 and row version 1.
fn dispose(event: &str, disposition: Disposition) -> OperatorAction {
    OperatorAction::Dispose(DispositionRequest {
        event_id: event.parse().expect("valid"),
        generation: 1,
        row_version: 1,
        disposition,
        compensating_event: None,
    })
}

/// Appends one more event of the same aggregate.
async fn append_one(test_db: &TestDatabase, event: &str) {
    let append = format!(
        "SELECT countersign.append('shop.order.placed', 'a', '{{}}', event_id => '{event}')"
    );
    let mut business = test_db.session(Login::Business).await;
    let appended = business.execute(AssertSqlSafe(append)).await;
    appended.expect("appended");
}

/// Raises the fixture's destination to 17 partitions, which gives it a new set of lanes.
pub(crate) async fn add_partitions(operator: &PostgresStore) {
    let shop = Destination {
        name: "shop-events".to_owned(),
        topic: "shop.events".to_owned(),
        partitions: 17,
        maximum_payload_bytes: 1_000_000,
        tenants: TenantMode::Optional,
    };
    let published = operator.publish(&[shop], &[], Duration::from_secs(20)).await;
    published.expect("published");
}

/// An event that is requeued while the old lanes drain must not be overtaken by a later event of
/// its aggregate.
#[test]
fn an_aggregate_keeps_its_order_while_partitions_are_added() {
    run(async |test_db| {
        let operator = test_db.store(Login::Operator);
        let mut worker = Worker::new(test_db.store(Login::Relay));
        let lanes = worker.lanes().await;
        for event in ["e-1", "e-2"] {
            append_one(test_db, event).await;
        }

        let read = worker.read(&lanes).await.expect("a database response");
        worker.exhaust_first(&read[0]).await;
        add_partitions(&operator).await;
        append_one(test_db, "e-3").await;
        let requeue = dispose("e-1", Disposition::Requeue);
        assert_eq!(perform(&operator, requeue).await, Ok(()));

        let mut sent = Vec::new();
        // Five cycles are enough to drain the old lanes and then the new ones.
        for _ in 0..5 {
            let (delivered, _parked) = worker.relay().await;
            sent.extend(delivered);
        }
        assert_eq!(sent, [1, 2, 3]);
    });
}

/// The failed event is skipped between the relay fetching its successor and parking it.
#[test]
fn a_skipped_event_does_not_block_its_successor_in_a_new_lane() {
    run(async |test_db| {
        let operator = test_db.store(Login::Operator);
        let mut worker = Worker::new(test_db.store(Login::Relay));
        let lanes = worker.lanes().await;
        append_one(test_db, "e-1").await;

        let read = worker.read(&lanes).await.expect("a database response");
        worker.exhaust_first(&read[0]).await;
        add_partitions(&operator).await;
        append_one(test_db, "e-2").await;
        let lanes = worker.lanes().await;
        let read = worker.read(&lanes).await.expect("a database response").remove(0);
        assert!(read.events[0].blocked);

        let skip = dispose("e-1", Disposition::Skip);
        assert_eq!(perform(&operator, skip).await, Ok(()));
        let park = LaneWrite::Park {
            lane: read.lane,
            revision: read.revision,
            positions: vec![read.events[0].event.position],
        };
        let written = worker.write(&[park]).await.expect("a database response");
        assert_eq!(written, [WriteOutcome::Stale]);
        let (delivered, parked) = worker.relay().await;
        assert_eq!((delivered, parked), (vec![2], 0));
    });
}

/// A transaction that waits for lane 0 must not already hold lane 1.
#[test]
fn lanes_are_locked_in_one_order() {
    run(async |test_db| {
        let mut owner = test_db.session(Login::Owner).await;
        // Move lane 0's row to the end of the heap, and give maintenance some work.
        let before = "UPDATE countersign.outbox_lane SET revision = revision + 1 WHERE lane = 0;
                      INSERT INTO countersign.outbox_release VALUES ('k', 'shop-events', 0)";
        owner.execute(before).await.expect("changed");

        let (operator, relay) = (test_db.store(Login::Operator), test_db.store(Login::Relay));
        // An operator's pause and the relay's maintenance each lock several lanes.
        for is_pause in [true, false] {
            let lock =
                "BEGIN; SELECT FROM countersign.outbox_lane WHERE lane = 0 FOR NO KEY UPDATE";
            owner.execute(lock).await.expect("locked");

            let blocked = async {
                if is_pause {
                    let (pause, paused) = (PauseTarget::Everything, true);
                    assert_eq!(
                        perform(&operator, OperatorAction::Pause { pause, paused }).await,
                        Ok(())
                    );
                } else {
                    relay.maintain(TruncatePolicy::default()).await.expect("a database response");
                }
            };

            let next = async {
                test_db.await_lock_wait().await;
                let next = "SELECT FROM countersign.outbox_lane WHERE lane = 1 FOR NO KEY UPDATE NOWAIT; COMMIT";
                owner.execute(next).await.expect("lane 1 is not locked");
            };
            tokio::join!(blocked, next);
        }
    });
}

/// An event whose contract row is missing must still be failed or parked, and not treated as
/// delivered.
#[test]
fn a_removed_contract_loses_no_event() {
    run(async |test_db| {
        append_one(test_db, "e-1").await;
        append_one(test_db, "e-2").await;
        let mut owner = test_db.session(Login::Owner).await;
        let remove = "DELETE FROM countersign.outbox_contract";
        assert!(owner.execute(remove).await.is_err(), "the table is append-only");

        owner
            .execute("ALTER TABLE countersign.outbox_contract DISABLE TRIGGER only_grows")
            .await
            .expect("altered");
        owner.execute(remove).await.expect("removed");

        let worker = Worker::new(test_db.store(Login::Relay));
        let lanes = worker.lanes().await;
        let read = worker.read(&lanes).await.expect("a database response").remove(0);
        worker.exhaust_first(&read).await;
        let read = worker.read(&lanes).await.expect("a database response").remove(0);
        assert!(read.events[0].blocked, "the next event is blocked");

        let park = LaneWrite::Park {
            lane: read.lane,
            revision: read.revision,
            positions: vec![read.events[0].event.position],
        };
        let written = worker.write(&[park]).await.expect("a database response");
        assert_eq!(written, [WriteOutcome::Done]);

        let kept = "SELECT (SELECT count(*) FROM countersign.outbox_delivery WHERE destination = 'shop-events'),
                           (SELECT count(*) FROM countersign.outbox_parked WHERE blocks)";
        let kept = sqlx::query_as::<_, (i64, i64)>(kept).fetch_one(&mut owner);
        // One event has failed. It and its successor both block their aggregate.
        assert_eq!(kept.await.expect("counted"), (1, 2));
    });
}

/// Delivery history is kept for twice the retention period, and for as long as one of its events
/// is.
#[test]
fn delivery_history_outlives_its_events() {
    run(async |test_db| {
        append(test_db, 1).await;
        Worker::new(test_db.store(Login::Relay)).deliver_once().await;

        let mut owner = test_db.session(Login::Owner).await;
        let relay = test_db.store(Login::Relay);
        let hour = Retention { older_than: Duration::from_hours(1), limit: 10 };

        // Each case has the age, whether a legal hold keeps the event, and how many events and
        // history rows are left. The batch has two rows: one from opening and one from settling.
        for (age, held, left) in [
            ("90 minutes", true, (1, 2)),
            ("3 hours", true, (1, 2)),
            ("90 minutes", false, (0, 2)),
            ("3 hours", false, (0, 0)),
        ] {
            let backdate = format!(
                "UPDATE countersign.outbox_window SET written_at = clock_timestamp() - interval '{age}',
                        -- As if the broker had acknowledged none of it.
                        first_position = CASE phase WHEN 'OPENED' THEN first_position END;
                 UPDATE countersign.outbox_event SET created_at = clock_timestamp() - interval '{age}';
                 DELETE FROM countersign.outbox_legal_hold;
                 INSERT INTO countersign.outbox_legal_hold SELECT position FROM countersign.outbox_event WHERE {held}"
            );
            owner.execute(AssertSqlSafe(backdate)).await.expect("backdated");

            for _ in 0..2 {
                conformance::suite::remove_old(&relay, &hour).await.expect("a database response");
            }

            let count = "SELECT (SELECT count(*) FROM countersign.outbox_event), (SELECT count(*) FROM countersign.outbox_window)";
            let count = sqlx::query_as::<_, (i64, i64)>(count).fetch_one(&mut owner);
            assert_eq!(count.await.expect("counted"), left, "{age}, held: {held}");
        }
    });
}

/// An envelope corrupted by a manual edit or a disk fault is handled like any other failed event.
#[test]
fn a_corrupted_event_can_be_listed_and_skipped() {
    run(async |test_db| {
        let operator = test_db.store(Login::Operator);
        let worker = Worker::new(test_db.store(Login::Relay));
        let lanes = worker.lanes().await;

        let mut owner = test_db.session(Login::Owner).await;
        for (event, damage) in [
            // Invalid UTF-8 in the header and at the end, reformatted JSON, and no bytes at all.
            ("e-1", "set_byte(envelope_bytes, 50, 255)"),
            ("e-2", "set_byte(envelope_bytes, length(envelope_bytes) - 1, 255)"),
            ("e-3", "convert_to(convert_from(envelope_bytes, 'UTF8')::jsonb::text, 'UTF8')"),
            ("e-4", "''"),
        ] {
            append_one(test_db, event).await;
            let damage = format!(
                "UPDATE countersign.outbox_event SET envelope_bytes = {damage} WHERE event_id = '{event}'"
            );
            owner.execute(AssertSqlSafe(damage)).await.expect("damaged");

            let read = worker.read(&lanes).await.expect("a database response");
            worker.exhaust_first(&read[0]).await;
            let listed = operator.events(&Filter::default(), 0, 10).await;
            let listed = listed.expect("a page").events;
            assert_eq!(listed.len(), 1, "{event}");
            assert_eq!(listed[0].destination.as_str(), "shop-events");

            let blocked = operator.blocked_aggregates(None, None, 0, 10).await.expect("a page");
            assert_eq!(blocked.events.len(), 1, "{event}");
            let skip = dispose(event, Disposition::Skip);
            assert_eq!(perform(&operator, skip).await, Ok(()));
        }
    });
}
