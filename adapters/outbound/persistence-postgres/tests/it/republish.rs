//! A republish resends each ordering key from its first selected event through its latest, ahead of
//! pending events, so that an old event is never a key's last record. Also covers its approval, its
//! rate, and races with retention.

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
use application_core::operator::{Justification, Operators, Principal, Reach};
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
    appended: i64,
    requests: u32,
}

fn id() -> CommandId {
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

    async fn number(&mut self, sql: &str) -> i64 {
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

    async fn deliver(&mut self, aggregates: &str) {
        self.append(aggregates).await;
        assert_eq!(self.drain().await.len(), aggregates.len());
    }

    /// Relays until nothing more can be sent, and returns the positions in sending order.
    async fn drain(&mut self) -> Vec<i64> {
        let mut all = Vec::new();
        loop {
            match self.worker.relay().await {
                (sent, 0) if sent.is_empty() => return all,
                (sent, _) => all.extend(sent),
            }
        }
    }

    async fn preview(&self, selection: &RepublishSelection) -> Result<(), RepublishRefusal> {
        let (id, context) = (id(), action_context());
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
        let action = OperatorAction::Bulk { bulk: id(), step };
        let done = self.operator.perform(&key, &context, &action).await;
        done.expect("a database response").map(drop)
    }

    async fn start(&mut self, selection: &RepublishSelection) {
        self.preview(selection).await.expect("previewed");
        self.step("ada", BulkStep::Apply).await.expect("started");
    }

    /// Runs one batch of up to 40 events.
    async fn batch(&mut self) -> u32 {
        self.sql("UPDATE outbox_republish SET next_batch_at = '-infinity'").await;
        self.operator.advance(1).await.expect("advanced")
    }

    async fn finish(&mut self) {
        let deadline = Instant::now() + Duration::from_mins(1);
        let unfinished = "SELECT count(*) FROM outbox_republish WHERE NOT finished";
        while self.number(unfinished).await > 0 {
            assert!(Instant::now() < deadline, "the republish does not finish");
            self.batch().await;
        }
        let left = "SELECT (SELECT count(*) FROM outbox_republish_key) + (SELECT count(*) FROM outbox_republish_item)";
        assert_eq!(self.number(left).await, 0);
    }

    async fn status(&self) -> (BulkStatus, RepublishStatus) {
        let bulk = self.operator.bulk(&id()).await.expect("a database response");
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
        Some(DatabaseInstant::from_epoch_micros(self.number(&micros).await))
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
        let fast = "UPDATE outbox_republish SET batches_to = batches_to + interval '10 minutes'";
        outbox.sql(fast).await;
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
        outbox.deliver("aaaaaab").await;
        let skip = "INSERT INTO outbox_delivery (position, state, contract_id, destination, tenant_scope, aggregate_id) \
                    VALUES (3, 'SKIPPED', 'shop.order.placed', 'shop-events', 'system', 'a')";
        outbox.sql(skip).await;

        let second = matching(RepublishFilter {
            since: outbox.appended_at(2).await,
            until: outbox.appended_at(3).await,
            ..RepublishFilter::default()
        });
        outbox.preview(&second).await.expect("previewed");
        outbox.preview(&second).await.expect("a repetition");
        let other = outbox.preview(&everything()).await;
        assert_eq!(other, Err(Refusal::Conflict.into()));

        let (bulk, republish) = outbox.status().await;
        assert_eq!((republish.selected, bulk.matched, bulk.aggregates), (1, 4, 1));
        assert_eq!(republish.filter, second.filter);
        assert_eq!(outbox.batch().await, 0, "a preview sends nothing");

        // After the preview, 5 is erased, 8 and 9 are delivered, and 10 is fetched but not yet
        // sent.
        outbox.sql("DELETE FROM outbox_event WHERE position = 5").await;
        outbox.deliver("aa").await;
        outbox.append("a").await;

        let lanes = outbox.worker.lanes().await;
        let fetched = outbox.worker.read(&lanes).await.expect("fetched");
        outbox.step("ada", BulkStep::Apply).await.expect("started");
        outbox.finish().await;
        let [open, _] = outbox.worker.batch_writes(&fetched[0]);
        let written = outbox.worker.write(&[open]).await.expect("a database response");
        assert_eq!(written, [WriteOutcome::Stale]);

        assert_eq!(outbox.drain().await, [2, 4, 6, 8, 9, 10]);
        let (bulk, _) = outbox.status().await;
        assert_eq!((bulk.state, bulk.matched, bulk.applied), (BulkState::Done, 5, 5));

        let audited = "SELECT sum((details::json ->> 'events')::bigint)::bigint FROM outbox_audit \
                        WHERE (act, subject, operator, reference) = ('republish', 'republish', 'ada', 'change-1')";
        assert_eq!(outbox.number(audited).await, 5);
    });
}

#[test]
fn sends_an_event_that_was_in_flight_again_after_its_predecessors() {
    run(async |test_db| {
        let mut outbox = Outbox::new(test_db).await;
        outbox.deliver("aaa").await;
        outbox.start(&everything()).await;
        outbox.append("a").await;
        let lanes = outbox.worker.lanes().await;
        let fetched = outbox.worker.read(&lanes).await.expect("fetched");
        let [open, settle] = outbox.worker.batch_writes(&fetched[0]);
        outbox.worker.write(&[open]).await.expect("opened");

        assert_eq!(outbox.batch().await, 3);
        assert_eq!(outbox.batch().await, 0, "it waits for the batch");
        outbox.worker.write(&[settle]).await.expect("settled");
        outbox.append("a").await;
        assert_eq!(outbox.drain().await, [1, 2], "event 3 blocks the live event");

        outbox.finish().await;
        assert_eq!(outbox.drain().await, [3, 4, 5]);
    });
}

#[test]
fn finishes_a_started_key_after_a_canary_or_cancellation_and_starts_no_other() {
    run(async |test_db| {
        let mut outbox = Outbox::new(test_db).await;
        let aggregates = ["a", "b", "c"].map(|id| id.repeat(100));
        outbox.deliver(&aggregates.concat()).await;
        let canary = RepublishSelection { canary: 10, ..everything() };
        outbox.start(&canary).await;
        assert_eq!(outbox.batch().await, 10);

        let (bulk, republish) = outbox.status().await;
        assert_eq!((bulk.state, republish.open_keys), (BulkState::Paused, 1));
        outbox.append("a").await;
        let mut sent = outbox.drain().await;
        while outbox.batch().await > 0 {
            sent.extend(outbox.drain().await);
        }
        assert_eq!(sent, Vec::from_iter((1..=100).chain([301])));

        outbox.step("ada", BulkStep::Resume).await.expect("resumed");
        assert_eq!(outbox.batch().await, 40);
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
        let paced = |when| format!("UPDATE outbox_bulk SET paced_to = now() + '{when}'");
        outbox.sql(&paced("-1 hour")).await;
        assert_eq!(outbox.batch().await, 6, "two seconds' worth");
        outbox.sql(&paced("1 hour")).await;
        assert_eq!(outbox.batch().await, 0);
    });
}

#[test]
fn needs_a_second_operator_past_the_horizon_and_restarts_the_deadline() {
    run(async |test_db| {
        let mut outbox = Outbox::new(test_db).await;
        outbox.deliver("aa").await;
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
        let remove = "SELECT remove_old('0 s', 100)";
        outbox.preview(&aggregate("b")).await.expect("previewed");
        assert_eq!(outbox.number(remove).await, 1, "only the earlier event");

        outbox.step("ada", BulkStep::Apply).await.expect("started");
        outbox.step("ada", BulkStep::Pause).await.expect("paused");
        let backdate = "UPDATE outbox_bulk SET selected_at = now() - interval '1 year'";
        outbox.sql(backdate).await;
        assert_eq!(outbox.number(remove).await, 0);

        outbox.step("ada", BulkStep::Resume).await.expect("resumed");
        outbox.finish().await;
        assert_eq!(outbox.drain().await, [2, 4]);
        assert_eq!(outbox.number(remove).await, 3);
    });
}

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
            history.preview_republish(&operator, &id(), why, selection).await
        };
        preview(&[Permission::Read]).await.expect_err("denied");

        let denials = "SELECT count(*) FROM outbox_audit WHERE act = 'denied'";
        assert_eq!(outbox.number(denials).await, 1);

        let allowed = preview(&[Permission::Read, Permission::Dispose]).await;
        allowed.expect("allowed").expect("previewed");
        outbox.step("ada", BulkStep::Apply).await.expect("started");
        outbox.finish().await;
        assert_eq!(outbox.drain().await, [2, 4]);
    });
}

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
        assert_eq!(outbox.batch().await, 0);

        let blocked_by = outbox.status().await.1.blocked_by;
        assert_eq!(blocked_by, Some(RepublishRefusal::EpochChanged));
        outbox.step("ada", BulkStep::Cancel).await.expect("ended");
        outbox.finish().await;
    });
}

#[test]
fn cdc_backfill_republishes_the_later_events_of_its_keys() {
    run(async |test_db| {
        let mut outbox = Outbox::new(test_db).await;
        outbox.deliver("abaaca").await;
        let connector = "INSERT INTO outbox_cdc_connector (name, role, config, allow_ordered, allow_unvalidated, epoch, retired_at) \
                         VALUES ('old', 'production', '{}', true, true, 0, now())";
        outbox.sql(connector).await;

        let mut operator = test_db.session(Login::Operator).await;
        for (missing, sent, bulks) in
            [("(2, 1)", &[2][..], 0), ("(1, 1), (3, 1)", &[1, 3, 4, 6][..], 1)]
        {
            let gap =
                format!("INSERT INTO outbox_cdc_pending (position, connector) VALUES {missing}");
            outbox.sql(&gap).await;
            for _ in 0..3 {
                let batch = operator.execute("SELECT countersign.cdc_backfill(1, 1, false)");
                batch.await.expect("backfilled");
            }

            outbox.finish().await;
            assert_eq!(outbox.drain().await, sent);
            let listed = outbox.operator.bulks(None, None, 10).await.expect("listed");
            assert_eq!(listed.len(), bulks);
        }
    });
}
