//! Feeds one observation of each kind to the metrics, and checks the scrape: its values, its
//! agreement with the manual, and that no event data leaks into it.

use super::{ConsumerMetrics, Metrics, NatsMetrics, ProducerUsage};
use application_core::clock::Clock;
use application_core::health::HealthMonitor;
use application_core::history::ports::reconciliation::Account;
use application_core::inbox::consume;
use application_core::inbox::consume::Observation as Consumed;
use application_core::jobs::ports::{Depth, FailedCount, Waiting};
use application_core::relay::{Observation, RelayObserver as _, Times};
use domain_core::delivery::State;
use domain_core::failure::{Certainty, Failure, FailureClass};
use domain_core::identity::LogicalDestinationId;
use domain_core::inbox::{Answer, Trouble, TroubleClass};
use domain_core::instant::MonotonicInstant;
use domain_core::lane::Lane;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

const REFERENCE: &str = include_str!("../../../../../docs/reference/metrics.md");

struct StoppedClock;

impl Clock for StoppedClock {
    fn now(&self) -> MonotonicInstant {
        MonotonicInstant::since_origin(Duration::ZERO)
    }
}

/// Metrics with a value for every name. The numbers are arbitrary. The event id and the failure
/// texts stand for event data, which must not be exported.
fn populated_metrics() -> Arc<Metrics> {
    let health = Arc::new(HealthMonitor::new(Arc::new(StoppedClock)));
    let metrics = Arc::new(Metrics::new(health.clone()));
    observe_relay(&health, &metrics);
    set_backlog_and_producer(&metrics);
    observe_consumer(&metrics);

    metrics.set_certificates([("kafka.certificate", 100..400)]);
    metrics.set_cdc(domain_core::cdc::ConnectorRole::Production, Some(Default::default()));
    metrics.set_accounts(&[Account {
        destination: Some("shop-events".parse().unwrap()),
        ..Account::default()
    }]);

    observe_nats(&metrics);
    metrics
}

/// One lane (a partition's share of the outbox) delivers 12 events, and gets no answer for 2. Then
/// an event fails, the lease expires and the lane stalls.
fn observe_relay(health: &HealthMonitor, metrics: &Metrics) {
    let lane = Lane {
        number: 3,
        destination: LogicalDestinationId::parse("shop-events").unwrap(),
        partition: 3,
    };

    let failure = || {
        Failure::new(
            Certainty::Indeterminate,
            FailureClass::DeadlineExceeded,
            "no answer about event-17 of customer Ada",
        )
    };

    let times = Times {
        wait: Duration::from_millis(40),
        send: Duration::from_millis(2),
        acknowledge: Duration::from_millis(7),
        record: Duration::from_millis(3),
    };

    for observation in [
        Observation::Lanes(vec![lane.clone()]),
        Observation::Recorded { lane: 3, events: 12, times },
        Observation::Unacknowledged { lane: 3, events: 2, failure: failure() },
        Observation::Trouble {
            lane: lane.clone(),
            event_id: "event-17".to_owned(),
            state: State::Exhausted,
            failure: failure(),
        },
        Observation::LeaseLapsed(3),
        Observation::LaneWaits { lane, failure: failure() },
    ] {
        health.observe(observation.clone());
        metrics.observe(observation);
    }
}

fn set_backlog_and_producer(metrics: &Metrics) {
    let depth = Depth {
        destinations: vec![Waiting {
            destination: "shop-events".to_owned(),
            events: 10_000,
            uncounted: 1,
            age: Duration::from_millis(1_500),
        }],
        failures: vec![FailedCount {
            destination: "shop-events".to_owned(),
            state: "HOLD".to_owned(),
            class: "INVALID_PAYLOAD".to_owned(),
            events: 4,
        }],
        parked: 9,
        requeued: 5,
        appends: Some(123_456),
    };
    let blocked_aggregates = Some(2);
    metrics.set_backlog(Some(&depth), blocked_aggregates);

    metrics.set_producer(ProducerUsage {
        generation: 3,
        in_flight: 11,
        buffer_available: Some(60_000_000),
        throttle: Some(Duration::from_millis(250)),
    });
}

fn observe_consumer(metrics: &Arc<Metrics>) {
    let consuming =
        ConsumerMetrics { metrics: Arc::clone(metrics), consumer: "billing".to_owned() };
    let failure = Trouble::new(TroubleClass::HandlerFailed, "no answer about event-17");
    let observations = [
        Consumed::Applied(0, &[Answer::Applied, Answer::Applied, Answer::Duplicate]),
        Consumed::Retried(0, &failure),
    ];
    for observation in observations {
        consume::Observer::observe(&consuming, observation);
    }

    consume::Observer::rebalanced(&consuming);
    consume::Observer::requests_opened(&consuming, 1);
    consume::Observer::handler_ran(&consuming, Duration::from_millis(30));
    let (lag, held) = (17, Some(2));
    metrics.set_consumer("billing", lag, held);
}

fn observe_nats(metrics: &Metrics) {
    let nats = NatsMetrics::default();
    metrics.include_nats(&nats);
    for event in [
        nats_core::Event::Decided {
            id: "event-17",
            name: "inspect",
            outcome: nats_core::interaction::Outcome::Succeeded,
        },
        nats_core::Event::Ignored("late"),
        nats_core::Event::Failed(&nats_core::Error::Unavailable("no answer".to_owned())),
    ] {
        nats_core::Observer::observe(&nats, event);
    }
}

/// The label names of each metric in a scrape.
fn exported(page: &str) -> BTreeMap<String, BTreeSet<String>> {
    let mut exported = BTreeMap::new();
    for line in page.lines().filter(|line| !line.starts_with('#')) {
        let (name, rest) = line.split_at(line.find(['{', ' ']).unwrap());
        let name = name.trim_end_matches("_bucket").trim_end_matches("_count");
        let name = name.trim_end_matches("_sum").to_owned();
        let labels: &mut BTreeSet<String> = exported.entry(name).or_default();
        let inner = rest.strip_prefix('{').and_then(|rest| rest.split_once('}'));
        for label in inner.map_or("", |(labels, _)| labels).split(',') {
            if let Some((label, _)) = label.split_once('=').filter(|(label, _)| *label != "le") {
                labels.insert(label.to_owned());
            }
        }
    }
    exported
}

#[test]
fn the_registry_lists_exactly_what_is_shown() {
    // A row of the manual's tables has the metric's name and then its labels, each in backticks.
    let listed = REFERENCE.lines().filter_map(|line| {
        let mut cells = line.strip_prefix("| `")?.split(" | ");
        let quoted = |cell: &str| -> Vec<String> {
            cell.split('`').skip(1).step_by(2).map(str::to_owned).collect()
        };
        let name = cells.next()?.trim_end_matches('`').to_owned();
        Some((name, quoted(cells.next()?).into_iter().collect()))
    });
    let listed: BTreeMap<String, BTreeSet<String>> = listed.collect();
    assert_eq!(listed, exported(&populated_metrics().encode()));
}

#[test]
fn exports_observed_values_and_no_event_data() {
    let page = populated_metrics().encode();
    for secret in ["event-17", "Ada", "no answer"] {
        assert!(!page.contains(secret), "{page}");
    }

    let sent = "messaging_client_sent_messages_total{messaging_destination_name=\"shop-events\"";
    for line in [
        &format!("{sent},outcome=\"ACCEPTED\",error_type=\"\"}} 12"),
        &format!("{sent},outcome=\"INDETERMINATE\",error_type=\"DEADLINE_EXCEEDED\"}} 2"),
        "countersign_relay_duration_seconds_sum{messaging_destination_name=\"shop-events\",step=\"acknowledge\"} 0.007",
        "countersign_outbox_oldest_age_seconds{messaging_destination_name=\"shop-events\"} 1.5",
        "countersign_outbox_appends 123456.0",
        "countersign_producer_throttle_seconds 0.25",
        "messaging_client_consumed_messages_total{messaging_consumer_group_name=\"billing\",outcome=\"APPLIED\",error_type=\"\"} 2",
        "countersign_consumer_lag_records{messaging_consumer_group_name=\"billing\"} 17.0",
        "countersign_ready{role=\"relay\"} 0.0",
        "countersign_relay_standing_lanes{messaging_destination_name=\"shop-events\"} 1.0",
    ] {
        assert!(page.lines().any(|exported| exported == line), "{line}\n{page}");
    }
}

#[test]
fn omits_gauges_whose_values_are_unavailable() {
    let metrics = populated_metrics();
    metrics.set_backlog(None, None);
    metrics.set_producer(ProducerUsage::default());
    let page = metrics.encode();
    assert!(
        !page.lines().any(|line| line.starts_with("countersign_outbox")
            || line.starts_with("countersign_producer_buffer")),
        "{page}"
    );
    assert!(page.contains("messaging_client_sent_messages_total{"));
}
