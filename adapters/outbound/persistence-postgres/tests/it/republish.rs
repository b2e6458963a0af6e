//! Tests the *republish*, a bulk action that sends delivered events again. An operator previews a
//! selection and applies it, and a background job then queues its events in batches.
//!
//! It resends each ordering key from its first selected event through its latest, ahead of *live*
//! events (those not yet delivered), so that an old event is never a key's last record. The tests
//! name events by their position, which counts from 1 in the order of the appends.

use crate::gate::action_context;
use crate::relay::Worker;
use crate::test_db::{Login, TestDatabase, run};
use application_core::history::ports::republish::{
    RepublishFilter, RepublishRefusal, RepublishSelection, RepublishStatus, Republisher as _,
};
use application_core::operator::ports::{
    ActionContext, BulkStatus, Filter, OperatorAction, OperatorStore as _, OperatorView as _,
    Refusal,
};
use application_core::operator::{Justification, Operators, Principal, Reach, submit};
use application_core::relay::ports::WriteOutcome;
use conformance::fixture::HORIZON;
use domain_core::bulk::{BulkState, BulkStep};
use domain_core::delivery::Disposition;
use domain_core::identity::{CommandId, OperatorId, TenantScope};
use domain_core::instant::DatabaseInstant;
use domain_core::permission::Permission;
use outbound_persistence_postgres::PostgresStore;
use sqlx::{AssertSqlSafe, Executor as _, PgConnection, Row as _};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// An outbox whose event at position N has the id `e-N`, with a relay that the test drives.
struct Outbox {
    owner: PgConnection,
    operator: PostgresStore,
    worker: Worker,
    /// The number of events so far.
    appended: i64,
    /// The number of operator requests so far, which makes their idempotency keys unique.
    requests: u32,
}

fn republish_id() -> CommandId {
    "republish".parse().expect("valid")
}

fn everything() -> RepublishSelection {
    RepublishSelection::default()
}

fn matching(filter: RepublishFilter) -> RepublishSelection {
    RepublishSelection { filter, ..everything() }
}

fn aggregate(id: &str) -> RepublishSelection {
    let mut selection = everything();
    selection.filter.events.aggregate = id.parse().ok();
    selection
}

impl Outbox {
    async fn new(test_db: &TestDatabase) -> Self {
        let mut owner = test_db.session(Login::Owner).await;
        let path = owner.execute("SET search_path = countersign").await;
        path.expect("a search path");
        Self {
            owner,
            operator: test_db.store(Login::Operator),
            worker: Worker::new(test_db.store(Login::Relay)),
            appended: 0,
            requests: 0,
        }
    }

    async fn sql(&mut self, sql: &str) {
        let done = self.owner.execute(AssertSqlSafe(sql)).await;
        done.unwrap_or_else(|error| panic!("{sql}: {error}"));
    }

    async fn query_number(&mut self, sql: &str) -> i64 {
        let row = self.owner.fetch_one(AssertSqlSafe(sql)).await;
        row.unwrap_or_else(|error| panic!("{sql}: {error}")).get(0)
    }

    /// Appends one event per character, which is its aggregate's id.
    /// An upper-case aggregate has the tenant `acme`.
    async fn append(&mut self, aggregates: &str) {
        let append = "SELECT append('shop.order.placed', id, '{}', event_id => 'e-' || $2 + n, \
                                    tenant_id => CASE WHEN id = upper(id) THEN 'acme' END) \
                        FROM string_to_table($1, NULL) WITH ORDINALITY AS one (id, n)";
        let append = sqlx::query(append).bind(aggregates).bind(self.appended);
        let done = append.execute(&mut self.owner).await.expect("appended");
        self.appended += done.rows_affected().cast_signed();
    }

    /// Appends events as [`Self::append`] does, and relays them.
    async fn deliver(&mut self, aggregates: &str) {
        self.append(aggregates).await;
        assert_eq!(self.drain().await.len(), aggregates.len());
    }

    /// Relays until nothing more can be sent, and returns the positions in sending order.
    async fn drain(&mut self) -> Vec<i64> {
        let mut all = Vec::new();
        loop {
            let (sent, parked) = self.worker.relay().await;
            if sent.is_empty() && parked == 0 {
                return all;
            }
            all.extend(sent);
        }
    }

    async fn preview(&self, selection: &RepublishSelection) -> Result<(), RepublishRefusal> {
        let (id, context) = (republish_id(), action_context());
        let preview = self.operator.preview(&id, &context, selection);
        preview.await.expect("a database response").map(drop)
    }

    async fn step(&mut self, operator: &str, step: BulkStep) -> Result<(), Refusal> {
        self.requests += 1;
        let key = CommandId::parse(format!("step-{}", self.requests)).expect("valid");
        let context = ActionContext {
            operator: OperatorId::parse(operator).expect("valid"),
            ..action_context()
        };
        let action = OperatorAction::Bulk { bulk: republish_id(), step };
        let done = self.operator.perform(&key, &context, &action).await;
        done.expect("a database response").map(drop)
    }

    async fn start(&mut self, selection: &RepublishSelection) {
        self.preview(selection).await.expect("previewed");
        self.step("ada", BulkStep::Apply).await.expect("started");
    }

    /// Queues the republish's next batch of up to 40 events, and returns their number.
    async fn queue_batch(&mut self) -> u32 {
        self.sql("UPDATE outbox_republish SET next_batch_at = '-infinity'").await;
        self.operator.advance(1).await.expect("advanced")
    }

    /// Queues batches until the republish has finished, and checks that it left no working rows.
    async fn finish(&mut self) {
        let deadline = Instant::now() + Duration::from_mins(1);
        let unfinished = "SELECT count(*) FROM outbox_republish WHERE NOT finished";
        while self.query_number(unfinished).await > 0 {
            assert!(Instant::now() < deadline, "the republish does not finish");
            self.queue_batch().await;
        }
        let left = "SELECT (SELECT count(*) FROM outbox_republish_key) + (SELECT count(*) FROM outbox_republish_item)";
        assert_eq!(self.query_number(left).await, 0);
    }

    async fn status(&self) -> (BulkStatus, RepublishStatus) {
        let bulk = self.operator.bulk(&republish_id()).await.expect("a database response");
        let statuses = self.operator.statuses(&["republish"]).await;
        let republish = statuses.expect("a database response").remove("republish");
        let (bulk, republish) = bulk.zip(republish).expect("a republish");
        assert_eq!(republish.bulk, bulk, "the status has the totals of its own snapshot");
        (bulk, republish)
    }

    async fn appended_at(&mut self, position: i64) -> Option<DatabaseInstant> {
        let micros = format!(
            "SELECT (extract(epoch FROM created_at) * 1000000)::bigint FROM outbox_event WHERE position = {position}"
        );
        Some(DatabaseInstant::from_epoch_micros(self.query_number(&micros).await))
    }
}

fn principal(permissions: &[Permission], tenants: Reach<TenantScope>) -> Principal {
    Principal {
        name: OperatorId::parse("ada").expect("valid"),
        permissions: permissions.iter().copied().collect(),
        destinations: Reach::All,
        tenants,
    }
}

fn operators(outbox: &Outbox) -> Operators {
    let store = Arc::new(outbox.operator.clone());
    Operators::new(&store)
}

#[test]
fn includes_events_that_were_delivered_after_the_clock_was_set_back() {
    run(async |test_db| {
        let mut outbox = Outbox::new(test_db).await;
        outbox.deliver("aa").await;
        outbox.preview(&everything()).await.expect("previewed");
        // Make it seem that the clock was ten minutes ahead during the preview.
        let clock_was_ahead =
            "UPDATE outbox_republish SET batches_to = batches_to + interval '10 minutes'";
        outbox.sql(clock_was_ahead).await;
        outbox.deliver("a").await;
        outbox.step("ada", BulkStep::Apply).await.expect("started");
        outbox.finish().await;
        assert_eq!(outbox.drain().await, [1, 2, 3]);
    });
}

#[test]
fn resends_a_key_from_its_first_match_through_its_latest_ahead_of_live_events() {
    run(async |test_db| {
        let mut outbox = Outbox::new(test_db).await;
        // Events 1 to 6 belong to `a` and event 7 to `b`. An operator has skipped event 3.
        outbox.deliver("aaaaaab").await;
        let skip = "INSERT INTO outbox_delivery (position, state, contract_id, destination, tenant_scope, aggregate_id) \
                    VALUES (3, 'SKIPPED', 'shop.order.placed', 'shop-events', 'system', 'a')";
        outbox.sql(skip).await;

        let only_event_2 = matching(RepublishFilter {
            since: outbox.appended_at(2).await,
            until: outbox.appended_at(3).await,
            ..RepublishFilter::default()
        });
        outbox.preview(&only_event_2).await.expect("previewed");
        outbox.preview(&only_event_2).await.expect("a repetition");
        // The same id cannot be used for another selection.
        let other = outbox.preview(&everything()).await;
        assert_eq!(other, Err(Refusal::Conflict.into()));

        let (bulk, republish) = outbox.status().await;
        // The filter selects event 2, which brings in 4, 5 and 6 of the same aggregate.
        assert_eq!((republish.selected, bulk.matched, bulk.aggregates), (1, 4, 1));
        assert_eq!(republish.filter, only_event_2.filter);
        assert_eq!(outbox.queue_batch().await, 0, "a preview sends nothing");

        // After the preview, 5 is erased, 8 and 9 are delivered, and 10 is fetched but not yet
        // sent.
        outbox.sql("DELETE FROM outbox_event WHERE position = 5").await;
        outbox.deliver("aa").await;
        outbox.append("a").await;

        let lanes = outbox.worker.lanes().await;
        let fetched = outbox.worker.read(&lanes).await.expect("fetched");
        outbox.step("ada", BulkStep::Apply).await.expect("started");
        outbox.finish().await;

        // The republish has invalidated the fetch, so event 10 cannot overtake the resent events.
        let [open, _] = outbox.worker.batch_writes(&fetched[0]);
        let written = outbox.worker.write(&[open]).await.expect("a database response");
        assert_eq!(written, [WriteOutcome::Stale]);

        // Five events are republished, and the live event 10 follows them.
        assert_eq!(outbox.drain().await, [2, 4, 6, 8, 9, 10]);
        let (bulk, _) = outbox.status().await;
        assert_eq!((bulk.state, bulk.matched, bulk.applied), (BulkState::Done, 5, 5));

        let audited = "SELECT sum((details::json ->> 'events')::bigint)::bigint FROM outbox_audit \
                        WHERE (act, subject, operator, reference) = ('republish', 'republish', 'ada', 'change-1')";
        assert_eq!(outbox.query_number(audited).await, 5);
    });
}

#[test]
fn sends_an_event_that_was_in_flight_again_after_its_predecessors() {
    run(async |test_db| {
        let mut outbox = Outbox::new(test_db).await;
        outbox.deliver("aaa").await;
        outbox.start(&everything()).await;

        // Event 4 is in flight when the republish queues events 1 to 3.
        outbox.append("a").await;
        let lanes = outbox.worker.lanes().await;
        let fetched = outbox.worker.read(&lanes).await.expect("fetched");
        let [open, settle] = outbox.worker.batch_writes(&fetched[0]);
        outbox.worker.write(&[open]).await.expect("opened");

        assert_eq!(outbox.queue_batch().await, 3);
        assert_eq!(outbox.queue_batch().await, 0, "it waits for the batch");
        outbox.worker.write(&[settle]).await.expect("settled");

        // The last queued event of an unfinished key is held back, so that the live event 5 cannot
        // be sent before the republish has queued event 4 again.
        outbox.append("a").await;
        assert_eq!(outbox.drain().await, [1, 2], "event 3 blocks the live event");

        outbox.finish().await;
        assert_eq!(outbox.drain().await, [3, 4, 5]);
    });
}

/// A *canary* is the number of events after which a bulk action pauses itself.
#[test]
fn finishes_a_started_key_after_a_canary_or_cancellation_and_starts_no_other() {
    run(async |test_db| {
        let mut outbox = Outbox::new(test_db).await;
        // `a` has events 1 to 100, `b` 101 to 200, and `c` 201 to 300.
        let aggregates = ["a", "b", "c"].map(|id| id.repeat(100));
        outbox.deliver(&aggregates.concat()).await;
        let canary = RepublishSelection { canary: 10, ..everything() };
        outbox.start(&canary).await;
        assert_eq!(outbox.queue_batch().await, 10);

        let (bulk, republish) = outbox.status().await;
        assert_eq!((bulk.state, republish.open_keys), (BulkState::Paused, 1));

        // Despite the pause, the rest of `a` is sent, and then its live event 301.
        outbox.append("a").await;
        let mut sent = outbox.drain().await;
        while outbox.queue_batch().await > 0 {
            sent.extend(outbox.drain().await);
        }
        assert_eq!(sent, Vec::from_iter((1..=100).chain([301])));

        // One full batch starts `b`, so a cancellation still sends all of `b`, and none of `c`.
        outbox.step("ada", BulkStep::Resume).await.expect("resumed");
        assert_eq!(outbox.queue_batch().await, 40);
        outbox.step("ada", BulkStep::Cancel).await.expect("ended");
        outbox.finish().await;
        assert_eq!(outbox.drain().await, Vec::from_iter(101..=200));

        let (bulk, _) = outbox.status().await;
        assert_eq!((bulk.state, bulk.applied), (BulkState::Cancelled, 200));
    });
}

#[test]
fn keeps_to_its_rate() {
    run(async |test_db| {
        let mut outbox = Outbox::new(test_db).await;
        outbox.deliver("abcdefghijklmnopqrst").await;
        let slow = RepublishSelection { rate: 3, ..everything() };
        outbox.start(&slow).await;

        // `paced_to` is the time up to which the rate of 3 events a second is used up. Idle time is
        // credited for at most two seconds.
        let paced = |when| format!("UPDATE outbox_bulk SET paced_to = now() + '{when}'");
        outbox.sql(&paced("-1 hour")).await;
        assert_eq!(outbox.queue_batch().await, 6, "two seconds' worth");
        outbox.sql(&paced("1 hour")).await;
        assert_eq!(outbox.queue_batch().await, 0);
    });
}

/// The *requeue horizon* is how long after its append an event may be sent again. Consumers may
/// have forgotten an older event, so republishing one needs approval.
#[test]
fn needs_a_second_operator_past_the_horizon_and_restarts_the_deadline() {
    run(async |test_db| {
        let mut outbox = Outbox::new(test_db).await;
        outbox.deliver("aa").await;
        // Event 3 fails, so it is not part of the republish.
        outbox.append("b").await;
        let lanes = outbox.worker.lanes().await;
        let fetched = outbox.worker.read(&lanes).await.expect("fetched");
        outbox.worker.exhaust_first(&fetched[0]).await;

        // Events 1 and 3 are past the horizon of 168 hours, and event 2 is just within it. A parked
        // row at position 0 pauses aggregate `a`, so its republished events are parked first.
        let age = "UPDATE outbox_event SET created_at = now() - interval '1 hour' * CASE position WHEN 2 THEN 167 ELSE 200 END; \
                   INSERT INTO outbox_parked SELECT partition_key_text, 0, true FROM outbox_event WHERE position = 1";
        outbox.sql(age).await;
        outbox.preview(&everything()).await.expect("previewed");
        let (bulk, republish) = outbox.status().await;
        assert_eq!((bulk.matched, republish.past_horizon, republish.needs_approval), (2, 1, true));

        // Ada's own approval does not let her start it. Bob's does.
        for approver in ["ada", "bob"] {
            let started = outbox.step("ada", BulkStep::Apply).await;
            assert_eq!(started, Err(Refusal::NoApproval));
            let approved = outbox.step(approver, BulkStep::Approve).await;
            approved.expect("approved");
        }

        outbox.step("ada", BulkStep::Apply).await.expect("started");
        outbox.finish().await;
        assert!(outbox.drain().await.is_empty(), "the aggregate is paused");

        let unpause = "DELETE FROM outbox_parked WHERE position = 0; \
                       SELECT release_scope(partition_key_text) FROM outbox_event WHERE position = 1";
        outbox.sql(unpause).await;
        let fetched = outbox.worker.read(&lanes).await.expect("fetched");
        // The relay gives up on events by their age, which now counts from the republish.
        let ages: Vec<_> = fetched[0].events.iter().map(|event| event.age).collect();
        assert!(ages.len() == 2 && ages.iter().all(|age| *age < HORIZON / 100));

        // A republished event that fails can be requeued; one that is merely old cannot.
        outbox.worker.exhaust_first(&fetched[0]).await;
        let (operators, ada) = (operators(&outbox), principal(Permission::ALL, Reach::All));
        for (event, offered) in [("e-1", true), ("e-3", false)] {
            let event = event.parse().expect("valid");
            let available = operators.available_actions(&ada, &event).await;
            let actions = available.expect("visible").actions;
            assert_eq!(actions.contains(&Disposition::Requeue), offered, "{event}");
            assert!(actions.contains(&Disposition::Skip));
        }
    });
}

#[test]
fn retention_keeps_events_until_the_republish_ends() {
    run(async |test_db| {
        let mut outbox = Outbox::new(test_db).await;
        outbox.deliver("abcb").await;
        // Runs retention with a period of zero. The republish needs the events from position 2 on.
        let remove = "SELECT remove_old('0 s', 100)";
        outbox.preview(&aggregate("b")).await.expect("previewed");
        assert_eq!(outbox.query_number(remove).await, 1, "only the earlier event");

        outbox.step("ada", BulkStep::Apply).await.expect("started");
        outbox.step("ada", BulkStep::Pause).await.expect("paused");
        let backdate = "UPDATE outbox_bulk SET selected_at = now() - interval '1 year'";
        outbox.sql(backdate).await;
        assert_eq!(outbox.query_number(remove).await, 0);

        outbox.step("ada", BulkStep::Resume).await.expect("resumed");
        outbox.finish().await;
        assert_eq!(outbox.drain().await, [2, 4]);
        assert_eq!(outbox.query_number(remove).await, 3);
    });
}

/// A *report* is the result of verifying a topic against the outbox. This one finds event 2
/// missing, and event 4 is the next one of the same aggregate.
#[test]
fn selects_the_events_of_a_finished_report() {
    run(async |test_db| {
        let mut outbox = Outbox::new(test_db).await;
        outbox.deliver("aabab").await;
        let report = matching(RepublishFilter {
            report: "report".parse().ok(),
            ..RepublishFilter::default()
        });

        let unfinished = "INSERT INTO outbox_verification (report_id, destination, topic, last_position, requested_by) \
                          VALUES ('report', 'shop-events', 'shop.events', 5, 'ada'); \
                          INSERT INTO outbox_verification_item (report_id, position, problem) VALUES ('report', 2, 'MISSING')";
        outbox.sql(unfinished).await;
        let rejected = outbox.preview(&report).await;
        assert_eq!(rejected, Err(RepublishRefusal::NoReport));

        let rejected = outbox.preview(&aggregate("z")).await;
        assert_eq!(rejected, Err(RepublishRefusal::NoEvents));
        outbox.sql("UPDATE outbox_verification SET finished_at = now()").await;
        outbox.start(&report).await;
        outbox.finish().await;
        assert_eq!(outbox.drain().await, [2, 4]);
    });
}

#[test]
fn selects_only_the_tenants_of_the_principal() {
    run(async |test_db| {
        let mut outbox = Outbox::new(test_db).await;
        // Events 2 and 4 have the tenant `acme`, to which the operator is limited.
        outbox.deliver("aAbA").await;

        let operators = operators(&outbox);
        let history = application_core::history::History::new(
            operators.clone(),
            &Arc::new(outbox.operator.clone()),
        );
        let preview = async |permissions| {
            let acme = TenantScope::from_stored("acme").expect("valid");
            let operator = principal(permissions, Reach::Only([acme].into()));
            let context = action_context();
            let why = Justification {
                reason_code: context.reason_code,
                reason: context.reason,
                reference: context.reference,
                approval: None,
            };

            let selection = matching(RepublishFilter {
                events: Filter {
                    destinations: Some(vec!["shop-events".parse().expect("valid")]),
                    ..Filter::default()
                },
                ..RepublishFilter::default()
            });
            submit(&history, &operator, &republish_id(), why, selection).await
        };
        preview(&[Permission::Read]).await.expect_err("denied");

        let denials = "SELECT count(*) FROM outbox_audit WHERE act = 'denied'";
        assert_eq!(outbox.query_number(denials).await, 1);

        let allowed = preview(&[Permission::Read, Permission::Dispose]).await;
        allowed.expect("allowed").expect("previewed");
        outbox.step("ada", BulkStep::Apply).await.expect("started");
        outbox.finish().await;
        assert_eq!(outbox.drain().await, [2, 4]);
    });
}

/// The *authority* is the system that publishes events: the relay (`POLLING_V2`) or Debezium
/// (`CDC`). Each change of it starts a new *epoch*.
#[test]
fn stops_when_the_publication_authority_changes() {
    run(async |test_db| {
        let mut outbox = Outbox::new(test_db).await;
        outbox.deliver("a").await;
        let switch = |to| format!("UPDATE outbox_gate SET epoch = epoch + 1, authority = '{to}'");
        outbox.sql(&switch("CDC")).await;
        let rejected = outbox.preview(&everything()).await;
        assert_eq!(rejected, Err(RepublishRefusal::NotPolling));

        outbox.sql(&switch("POLLING_V2")).await;
        outbox.start(&everything()).await;
        outbox.sql(&switch("CDC")).await;
        assert_eq!(outbox.queue_batch().await, 0);

        let (_, republish) = outbox.status().await;
        assert_eq!(republish.blocked_by, Some(RepublishRefusal::EpochChanged));
        outbox.step("ada", BulkStep::Cancel).await.expect("ended");
        outbox.finish().await;
    });
}

/// A *backfill* hands the relay the events that a CDC connector did not confirm. To restore their
/// order, it starts a republish if their keys have later events.
#[test]
fn cdc_backfill_republishes_the_later_events_of_its_keys() {
    run(async |test_db| {
        let mut outbox = Outbox::new(test_db).await;
        outbox.deliver("abaaca").await;
        let connector = "INSERT INTO outbox_cdc_connector (name, role, config, allow_ordered, allow_unvalidated, epoch, retired_at) \
                         VALUES ('old', 'production', '{}', true, true, 0, now())";
        outbox.sql(connector).await;

        let mut operator = test_db.session(Login::Operator).await;
        struct Case {
            /// The unconfirmed events, as SQL rows of a position and the connector's id.
            missing: &'static str,
            sent: &'static [i64],
            /// The number of bulk actions afterwards.
            bulks: usize,
        }

        for Case { missing, sent, bulks } in [
            // Event 2 is the only one of `b`, so no republish is needed.
            Case { missing: "(2, 1)", sent: &[2], bulks: 0 },
            // Events 4 and 6 are the later ones of `a`.
            Case { missing: "(1, 1), (3, 1)", sent: &[1, 3, 4, 6], bulks: 1 },
        ] {
            let gap =
                format!("INSERT INTO outbox_cdc_pending (position, connector) VALUES {missing}");
            outbox.sql(&gap).await;

            // Each call takes one event of connector 1, so three calls leave none.
            for _ in 0..3 {
                let backfill = operator.execute("SELECT countersign.cdc_backfill(1, 1, false)");
                backfill.await.expect("backfilled");
            }

            outbox.finish().await;
            assert_eq!(outbox.drain().await, sent);
            let listed = outbox.operator.bulks(None, None, 10).await.expect("listed");
            assert_eq!(listed.len(), bulks);
        }
    });
}
