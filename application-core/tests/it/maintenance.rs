//! The background jobs retry after failures, report each once, and complete a handover only when it
//! is safe. A handover starts the use of added partitions, once each consumer group has read the
//! old ones to their saved end offsets.
//!
//! A *refusal* is a permanent error of the store, here a missing privilege. An outage is transient.

use crate::operate::MockStore;
use crate::{refused, unavailable};
use application_core::BrokerError;
use application_core::health::AppendObstacle;
use application_core::health::HealthMonitor;
use application_core::health::LaneHead;
use application_core::history::ports::reconciliation::LogBounds;
use application_core::jobs::ports::{
    Depth, Handover, HandoverStore, MaintenanceStore, PartitionOffsets, TopicInspector,
    TruncatePolicy,
};
use application_core::jobs::{BackgroundJobs, JobObserver, Observation, Settings, TopicWatch};
use application_core::operator::ports::RetentionStep;
use application_core::store::StoreError;
use async_trait::async_trait;
use conformance::store::FakeStore;
use conformance::time::ManualTime;
use domain_core::capacity::BacklogQuota;
use domain_core::topic::{Commit, TopicIdentity};
use futures_util::FutureExt as _;
use mockall::mock;
use std::sync::{Arc, Mutex};
use std::time::Duration;

mock! {
    Queue {}
    #[async_trait]
    impl MaintenanceStore for Queue {
        async fn maintain(&self, truncate: TruncatePolicy) -> Result<(), StoreError>;
        async fn declare_retention(&self, destinations: &[String], period: Duration) -> Result<Duration, StoreError>;
        async fn depth(&self) -> Result<Depth, StoreError>;
        async fn index_history(&self) -> Result<bool, StoreError>;
        async fn append_obstacles(&self) -> Result<Vec<AppendObstacle>, StoreError>;
        async fn lane_heads(&self) -> Result<Vec<LaneHead>, StoreError>;
    }
}

mock! {
    Handovers {}
    #[async_trait]
    impl HandoverStore for Handovers {
        async fn record_topic(&self, destination: &str, topic: &str, identity: &TopicIdentity) -> Result<(), StoreError>;
        async fn due_handovers(&self) -> Result<Vec<Handover>, StoreError>;
        async fn save_handover(&self, handover: &Handover) -> Result<(), StoreError>;
        async fn complete_handover(&self, handover: &Handover) -> Result<(), StoreError>;
    }
}

mock! {
    Inspector {}
    #[async_trait]
    impl TopicInspector for Inspector {
        fn topics(&self) -> Vec<(String, String)>;
        async fn identify(&self, topic: &str) -> Option<TopicIdentity>;
        async fn group_offsets(&self, topic: &str, group: &str, partitions: i32) -> Result<(TopicIdentity, Vec<PartitionOffsets>), BrokerError>;
        fn disconnect(&self);
        async fn log_bounds(&self, topic: &str) -> Option<LogBounds>;
        fn is_shared(&self, destination: &str) -> bool;
        fn allows_compaction(&self, destination: &str) -> bool;
    }
}

/// Records each observation of the jobs in its `Debug` form, except for the backlog measurements.
#[derive(Default)]
struct Log(Mutex<Vec<String>>);

impl JobObserver for Log {
    fn observe(&self, observation: Observation<'_>) {
        if !matches!(observation, Observation::Backlog { .. }) {
            let mut lines = self.0.lock().expect("the log");
            lines.push(format!("{observation:?}"));
        }
    }
}

/// What the jobs reported.
struct Reported {
    /// The lines of the [`Log`].
    log: Vec<String>,
    /// The codes of the problems in the health report.
    findings: Vec<&'static str>,
}

/// Runs the jobs on an empty store for five rounds. Each poll of their future is one round.
/// `configure` puts a test's mocks in place. A job whose port stays `None` does not run.
fn run_five_rounds(configure: impl FnOnce(&mut BackgroundJobs)) -> Reported {
    let time = Arc::new(ManualTime::default());
    let store = FakeStore::new(time.clone(), None);
    let health = Arc::new(HealthMonitor::new(time.clone()));
    let log = Arc::new(Log::default());

    let mut jobs = BackgroundJobs {
        destinations: Arc::new(Vec::new),
        store: store.clone(),
        view: store.clone(),
        operator_store: store,
        queue: None,
        adoptions: None,
        schedule: None,
        erasures: None,
        reconciliation: None,
        topics: None,
        timer: time,
        health: health.clone(),
        observer: log.clone(),
        settings: Settings {
            retention: Duration::from_hours(1),
            truncate: TruncatePolicy::Never,
            backlog: BacklogQuota {
                unresolved: 100,
                oldest_age: Duration::from_hours(1),
                growth_per_second: 100,
                store_bytes: u64::MAX,
            },
        },
    };
    configure(&mut jobs);

    let appended = application_core::signal::Signal::default();
    let mut running = Box::pin(jobs.run(&appended));
    for _ in 0..5 {
        assert!(running.as_mut().now_or_never().is_none());
    }

    let reasons = health.report().reasons;
    let lines = log.0.lock().expect("the log").clone();
    Reported { log: lines, findings: reasons.iter().map(|reason| reason.finding.code).collect() }
}

#[test]
fn reports_each_series_of_refusals_once_and_keeps_going() {
    // One result for each round. An outage is not reported here, and the success separates two
    // series of refusals.
    let mut results =
        [Err(unavailable()), Err(refused()), Err(refused()), Ok(()), Err(refused())].into_iter();

    // Only `maintain` is under test. The other jobs that use this port succeed and find nothing.
    let mut queue = MockQueue::new();
    queue.expect_index_history().returning(|| Ok(false));
    queue.expect_append_obstacles().returning(|| Ok(Vec::new()));
    queue.expect_lane_heads().returning(|| Ok(Vec::new()));
    queue.expect_depth().returning(|| Ok(Depth::default()));
    queue.expect_declare_retention().returning(|_, period| Ok(period));
    queue
        .expect_maintain()
        .withf(|truncate| *truncate == TruncatePolicy::Never)
        .times(5)
        .returning(move |_| results.next().unwrap());

    let Reported { log, .. } = run_five_rounds(|jobs| jobs.queue = Some(Arc::new(queue)));
    let line = r#"Refused { job: "queue maintenance", reason: "permission denied" }"#;
    assert_eq!(log, [line, line]);
}

#[test]
fn missing_operator_privileges_are_not_a_failure() {
    let mut store = MockStore::new();
    // `advance` processes the next events of operators' bulk actions.
    store.expect_advance().times(5).returning(|_| Err(refused()));
    let Reported { log, findings } = run_five_rounds(|jobs| jobs.operator_store = Arc::new(store));
    assert_eq!(log, [r#"BulkActionsUnavailable("permission denied")"#]);
    assert!(findings.is_empty(), "{findings:?}");
}

#[test]
fn retention_continues_until_a_batch_is_short() {
    // Two full batches and a short one, which are reported together as one total.
    let mut batches = [5_000, 5_000, 7].into_iter();
    let mut store = MockStore::new();
    store
        .expect_retention_step()
        .withf(|retention| retention.older_than == Duration::from_hours(1))
        .returning(move |retention| {
            let removed = batches.next().unwrap_or(0);
            Ok(RetentionStep { removed, more: removed == u64::from(retention.limit) })
        });
    let Reported { log, .. } = run_five_rounds(|jobs| jobs.store = Arc::new(store));
    assert_eq!(log, ["Removed(10007)"]);
}

#[test]
fn a_handover_completes_only_at_the_saved_end_offsets() {
    // The group must reach the saved end offset, although the log has grown since.
    const SAVED_END: i64 = 10;
    const LOG_END: i64 = 25;

    // The group's committed offset, or the error of reading it.
    for (committed, completes) in [
        (Ok(Some(SAVED_END)), true),
        (Ok(Some(SAVED_END - 1)), false),
        (Ok(None), false),
        (Err("no coordinator".to_owned()), false),
    ] {
        let mut store = MockHandovers::new();
        store.expect_due_handovers().returning(|| {
            Ok(vec![Handover {
                destination: "shop-events".to_owned(),
                binding_revision: 2,
                topic: "shop.events".to_owned(),
                old_partitions: 1,
                groups: vec!["billing".to_owned()],
                identity: TopicIdentity::default(),
                end_offsets: Some(vec![SAVED_END]),
            }])
        });
        // The mock returns the handover in every round, so it is completed in each of the five.
        store.expect_complete_handover().times(if completes { 5 } else { 0 }).returning(|_| Ok(()));

        // The inspector stands for Kafka. `topics` pairs each logical destination with its topic.
        let mut inspector = MockInspector::new();
        inspector
            .expect_topics()
            .returning(|| vec![("shop-events".to_owned(), "shop.events".to_owned())]);

        inspector.expect_identify().returning(|_| None);
        inspector.expect_group_offsets().returning(move |_, _, _| {
            // The commit has none of Countersign's metadata, as when another client made it.
            let stamp = None;
            let offsets = PartitionOffsets {
                start: 0,
                end: LOG_END,
                commit: committed.clone()?.map(|offset| Commit { offset, stamp }),
            };
            Ok((TopicIdentity::default(), vec![offsets]))
        });

        let Reported { findings, .. } = run_five_rounds(|jobs| {
            jobs.topics =
                Some(TopicWatch { store: Arc::new(store), inspector: Arc::new(inspector) });
        });
        assert_eq!(findings.contains(&"HANDOVER_WAITS"), !completes);
    }
}
