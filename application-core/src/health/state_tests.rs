//! Tests of how [`HealthState`] turns the relay's observations into findings (conditions for
//! operators), readiness and log lines.
//!
//! Times are seconds since the start. `LaneWaits` and `LaneGoes` report a lane's stall and
//! recovery. `StoreAway` and `StoreBack` do so for the database, and `Trouble` reports a failed
//! event. A finding is logged as a warning after a second, and at the info level when it clears.
//! Readiness follows after five seconds.

use super::{About, Finding, HealthState, Level, Role};
use crate::relay::Observation;
use domain_core::delivery::State;
use domain_core::failure::{Certainty, Failure, FailureClass};
use domain_core::identity::LogicalDestinationId;
use domain_core::instant::MonotonicInstant;
use domain_core::lane::Lane;
use std::time::Duration;

fn at(seconds: u64) -> MonotonicInstant {
    MonotonicInstant::since_origin(Duration::from_secs(seconds))
}

fn lane(number: i32) -> Lane {
    let destination = LogicalDestinationId::parse("shop-events").unwrap();
    Lane { number, destination, partition: number }
}

fn failure(class: FailureClass, reason: &str) -> Failure {
    Failure::new(Certainty::NotAccepted, class, reason)
}

/// A started process that owns this many lanes of one destination.
fn with_lanes(count: i32) -> HealthState {
    let mut state = HealthState::default();
    assert!(!state.report(at(0)).ready);
    state.start();
    state.observe(Observation::Lanes((0..count).map(lane).collect()), at(0));
    state
}

/// The level and code of each line that is new at this time.
fn logged(state: &mut HealthState, second: u64) -> Vec<(Level, &'static str)> {
    let lines = state.take_log_entries(at(second));
    lines.into_iter().map(|line| (line.level, line.code)).collect()
}

#[test]
fn logs_an_outage_of_all_partitions_once_and_its_recovery_once() {
    let mut state = with_lanes(12);
    assert!(state.report(at(1)).ready);
    assert_eq!(logged(&mut state, 1), []);

    for number in 0..12 {
        let failure = failure(FailureClass::BrokerUnavailable, "all brokers are down");
        state.observe(Observation::LaneWaits { lane: lane(number), failure }, at(2));
    }

    let report = state.report(at(5));
    assert_eq!(report.reasons.len(), 1);
    assert_eq!(report.reasons[0].seconds, 3);

    let text = &report.reasons[0].finding.text;
    assert!(text.contains("12 of 12 partitions"), "{text}");
    assert!(text.contains("all brokers are down"), "{text}");
    assert_eq!(logged(&mut state, 5), [(Level::Warn, "BROKER_UNAVAILABLE")]);
    assert_eq!(logged(&mut state, 6), []);

    for number in 0..12 {
        state.observe(Observation::LaneGoes(lane(number)), at(9));
    }
    assert!(state.report(at(9)).reasons.is_empty());
    assert_eq!(logged(&mut state, 9), [(Level::Info, "BROKER_UNAVAILABLE")]);
}

#[test]
fn a_start_is_a_warning_only_if_it_is_slow() {
    // A start counts as slow after 30 seconds.
    let starting = || {
        let mut state = HealthState::default();
        state.set_findings(at(0), "copies", vec![Finding::relay_starting()]);
        assert_eq!(logged(&mut state, 2), [(Level::Info, "RELAY_STARTING")]);
        assert_eq!(logged(&mut state, 29), []);
        state
    };
    let mut normal = starting();
    normal.set_findings(at(29), "copies", Vec::new());
    assert_eq!(logged(&mut normal, 30), []);

    let mut slow = starting();
    assert_eq!(logged(&mut slow, 30), [(Level::Warn, "RELAY_STARTING")]);
    assert_eq!(logged(&mut slow, 31), []);

    slow.set_findings(at(32), "copies", Vec::new());
    assert_eq!(logged(&mut slow, 32), [(Level::Info, "RELAY_STARTING")]);
}

#[test]
fn logs_a_broker_outage_once_across_lane_changes() {
    let mut state = with_lanes(2);
    let unavailable = || Err(failure(FailureClass::BrokerUnavailable, "no broker answers"));
    state.probe(at(1), unavailable(), |_| unavailable());
    assert_eq!(logged(&mut state, 1), [], "it may be over in a moment");
    assert_eq!(logged(&mut state, 2), [(Level::Warn, "BROKER_UNAVAILABLE")]);

    state.probe(at(2), unavailable(), |_| unavailable());
    // The relay reports the same failure later and releases a lane. Neither is logged.
    let failure = failure(FailureClass::BrokerUnavailable, "time ran out");
    state.observe(Observation::LaneWaits { lane: lane(0), failure }, at(20));
    state.observe(Observation::Lanes(vec![lane(0)]), at(21));
    state.probe(at(29), unavailable(), |_| unavailable());
    assert_eq!(logged(&mut state, 29), []);

    state.probe(at(30), Ok(()), |_| Ok(()));
    assert_eq!(logged(&mut state, 30), [(Level::Info, "BROKER_UNAVAILABLE")]);
    state.observe(Observation::LaneGoes(lane(0)), at(31));
    assert_eq!(logged(&mut state, 31), []);
}

/// Makes the broker probe report that these lanes have no leader.
fn lose_leaders(state: &mut HealthState, lanes: std::ops::Range<i32>) {
    state.probe(at(1), Ok(()), |lane| {
        if lanes.contains(&lane.number) {
            Err(failure(FailureClass::BrokerUnavailable, "no leader"))
        } else {
            Ok(())
        }
    });
}

#[test]
fn a_finding_affects_only_the_roles_that_depend_on_it() {
    use Role::{Append, Consumer, Producer, Relay};
    const ALL: [Role; 4] = Role::ALL;
    type Cause = fn(&mut HealthState);

    // Each case has its name, its cause at second 1, and the roles that stay ready.
    let table: [(&str, Cause, &[Role]); 7] = [
        ("nothing", |_| {}, &ALL),
        (
            "the database is down",
            |state| state.observe(Observation::StoreAway("refused".to_owned()), at(1)),
            &[Producer, Consumer],
        ),
        (
            "no broker answers",
            |state| {
                let unavailable = failure(FailureClass::BrokerUnavailable, "no broker answers");
                state.probe(at(1), Err(unavailable), |_| Ok(()));
            },
            &[Append, Consumer],
        ),
        ("one partition of many waits", |state| lose_leaders(state, 0..1), &ALL),
        ("every partition waits", |state| lose_leaders(state, 0..12), &[Append, Consumer]),
        ("an event has failed", |state| state.set_failed_events(at(1), 1), &ALL),
        (
            "appends are frozen",
            |state| {
                let frozen = Finding {
                    code: "FROZEN",
                    about: About::Whole("outbox"),
                    stops: &[Append],
                    text: "frozen".to_owned(),
                };
                state.set_findings(at(1), "backlog", vec![frozen]);
            },
            &[Producer, Relay, Consumer],
        ),
    ];

    for (case, cause, expected) in table {
        let mut state = with_lanes(12);
        assert!(state.report(at(0)).ready);
        cause(&mut state);
        let report = state.report(at(1));
        assert_eq!(report.reasons.is_empty(), case == "nothing", "{case} is named at once");
        assert!(report.roles.values().all(|ready| *ready), "{case}: too early");
        let roles = state.report(at(6)).roles;
        let ready: Vec<_> = ALL.into_iter().filter(|role| roles[role]).collect();
        assert_eq!(ready, expected, "{case}");
    }
}

#[test]
fn reports_a_database_outage_and_a_silent_relay() {
    let mut state = with_lanes(1);
    state.observe(Observation::StoreAway("connection refused".to_owned()), at(1));
    assert_eq!(logged(&mut state, 2), [(Level::Warn, "STORE_AWAY")]);
    state.observe(Observation::StoreBack, at(3));

    // A relay is silent after more than ten seconds without a poll, counted from the outage's end.
    assert!(state.report(at(13)).reasons.is_empty());
    let silent = &state.report(at(14)).reasons[0];
    assert_eq!(silent.finding.code, "SILENT");
}

#[test]
fn logs_each_cause_of_a_database_outage_once() {
    let mut state = with_lanes(1);
    let mut second = 0;
    let mut lines_after = |observation| {
        second += 2;
        state.observe(observation, at(second));
        state.take_log_entries(at(second + 1)).len()
    };
    let fails = |cause: &str| Observation::StoreAway(cause.to_owned());

    for _outage in 0..2 {
        let causes = ["closed", "wrong password", "closed", "wrong password"];
        assert_eq!(causes.map(|cause| lines_after(fails(cause))), [1, 1, 0, 0]);
        let further = (0..20).map(|number| lines_after(fails(&format!("cause {number}"))));
        assert_eq!(further.sum::<usize>(), 6, "an outage logs at most eight causes");
        assert_eq!(lines_after(Observation::StoreBack), 1);
    }
}

#[test]
fn logs_few_failed_events_singly_and_many_together() {
    let mut state = with_lanes(1);
    let failed_event = |event: usize| Observation::Trouble {
        lane: lane(0),
        event_id: format!("event-{event}"),
        state: State::Exhausted,
        failure: failure(FailureClass::RecordTooLarge, &format!("{event} bytes too many")),
    };
    state.observe(failed_event(1), at(1));
    state.observe(failed_event(2), at(1));
    let lines = state.take_log_entries(at(1));
    assert_eq!(lines.len(), 2);

    for (line, event) in lines.iter().zip(1..) {
        for part in
            [format!("{event} bytes too many"), format!("countersign events show event-{event}`")]
        {
            assert!(line.text.contains(&part), "{part}: {lines:?}");
        }
    }

    // More than three failures of one kind share a line.
    (0..3_810).for_each(|event| state.observe(failed_event(event), at(2)));
    let lines = state.take_log_entries(at(2));
    assert_eq!(lines.len(), 1);
    assert!(lines[0].text.contains("3810 events"), "{lines:?}");

    let report = state.report(at(2));
    // The first two are among them: an operator had sent them again.
    assert_eq!((report.ready, report.failed_events), (true, 3_810));
    assert_eq!(report.reasons[0].finding.code, "TROUBLE");

    state.set_failed_events(at(3), 0);
    assert_eq!(logged(&mut state, 3), [(Level::Info, "TROUBLE")]);
    // Failures in another process are logged when the store counts them.
    state.set_failed_events(at(4), 2);
    assert_eq!(logged(&mut state, 5), [(Level::Warn, "TROUBLE")]);

    // One that the store has counted is requeued and given up again.
    state.observe(failed_event(1), at(6));
    assert_eq!(state.report(at(6)).failed_events, 2);
}

#[test]
fn logs_an_external_finding_once() {
    let mut state = with_lanes(1);
    let found = || {
        vec![Finding {
            code: "BACKLOG_EVENTS",
            about: About::Whole("backlog"),
            stops: &[Role::Append],
            text: "2 events wait; 1 may".to_owned(),
        }]
    };
    state.set_findings(at(1), "backlog", found());
    assert_eq!(logged(&mut state, 2), [(Level::Warn, "BACKLOG_EVENTS")]);

    state.set_findings(at(4), "backlog", found());
    assert_eq!(logged(&mut state, 4), []);
    assert_eq!(state.report(at(4)).reasons[0].seconds, 3);

    state.set_findings(at(5), "backlog", Vec::new());
    assert_eq!(logged(&mut state, 5), [(Level::Info, "BACKLOG_EVENTS")]);
}

/// The first pending event of lane 0. Sampling the same one again shows a lack of progress.
fn stuck_event() -> super::LaneHead {
    super::LaneHead { lane: lane(0), position: 7 }
}

#[test]
fn an_outage_is_one_finding_and_its_time_is_no_stall() {
    let mut state = with_lanes(0);
    let [failing, working] =
        ["retention", "erasure"].map(|name| state.progress.start_job(name, at(0)));
    // A lane is stalled after 120 seconds without progress, and a job after 600.
    let codes = |state: &mut HealthState, second| {
        let heads = vec![stuck_event()];
        state.set_lane_heads(at(second), heads);
        state.progress.job_succeeded(working, at(second));
        Vec::from_iter(state.reasons(at(second)).iter().map(|reason| reason.finding.code))
    };
    assert!(codes(&mut state, 0).is_empty());

    // The database is down for 1,000 seconds, so only 100 count by second 1,100.
    state.progress.job_failed(failing, "closed".to_owned(), at(10));
    state.observe(Observation::StoreAway("closed".to_owned()), at(10));
    assert_eq!(logged(&mut state, 1_000), [(Level::Warn, "STORE_AWAY")]);

    state.observe(Observation::StoreBack, at(1_010));
    assert!(codes(&mut state, 1_100).is_empty());
    assert_eq!(logged(&mut state, 1_100), [(Level::Info, "STORE_AWAY")]);

    // The brokers are down for 300 seconds, which count for the job but not for the lane.
    let down = failure(FailureClass::BrokerUnavailable, "no broker answers");
    state.probe(at(1_100), Err(down), |_| Ok(()));
    assert_eq!(codes(&mut state, 1_400), ["BROKER_UNAVAILABLE"]);

    state.probe(at(1_400), Ok(()), |_| Ok(()));
    // The lane reaches its limit at second 1,420, and the job at 1,600.
    assert!(codes(&mut state, 1_415).is_empty());
    assert_eq!(codes(&mut state, 1_430), ["DELIVERY_STALLED"]);
    assert_eq!(codes(&mut state, 1_601), ["JOB_STALLED", "DELIVERY_STALLED"]);
    assert!(state.report(at(1_700)).roles.values().all(|ready| *ready));
}

#[test]
fn a_request_that_fails_just_after_an_outage_is_not_logged_as_a_jobs_failure() {
    let mut state = with_lanes(0);
    let [late, working] =
        ["backlog check", "erasure"].map(|name| state.progress.start_job(name, at(0)));
    state.observe(Observation::StoreAway("closed".to_owned()), at(10));
    state.observe(Observation::StoreBack, at(11));

    let mut fail_at = |second| {
        state.progress.job_failed(late, "closed".to_owned(), at(second));
        state.progress.job_succeeded(working, at(second + 5));
        logged(&mut state, second + 5)
    };
    assert_eq!(fail_at(12), []);
    assert_eq!(fail_at(30), [(Level::Warn, "STORE_REFUSED")]);
}

#[test]
fn a_quota_does_not_hide_stalled_delivery() {
    let mut state = HealthState::default();
    state.start();
    let timeout = failure(FailureClass::DeadlineExceeded, "timed out");
    state.probe(at(0), Err(timeout.throttled(Duration::from_secs(40))), |_| Ok(()));
    // Longer than the 120 seconds after which a lane is stalled.
    for second in (0..=150).step_by(15) {
        state.set_lane_heads(at(second), vec![stuck_event()]);
    }
    let codes = Vec::from_iter(state.reasons(at(150)).iter().map(|reason| reason.finding.code));
    assert_eq!(codes, ["THROTTLED", "DELIVERY_STALLED"]);
}

#[test]
fn logs_each_new_step_of_a_failed_connection_with_its_address() {
    use domain_core::diagnosis::{Diagnosis, Service, Step};

    let mut state = HealthState::default();
    let mut probe = |second, reason: &str| {
        let failure = failure(FailureClass::BrokerUnavailable, reason);
        state.probe(at(second), Err(failure), |_| Ok(()));
        let lines = state.take_log_entries(at(second + 1));
        (lines.into_iter().map(|line| line.text).collect::<String>(), state.report(at(second + 1)))
    };
    let diagnosis = |step| Diagnosis::new(Service::Kafka, step, "kafka:9092", "").to_string();

    let (log, _) = probe(1, "no answer yet");
    assert!(log.contains("no answer yet"));

    // The log has the address, and the public report does not.
    let (log, report) = probe(3, &diagnosis(Step::NameLookup));
    assert!(log.contains("kafka:9092"), "{log}");
    assert!(report.reasons[0].finding.text.starts_with("the name lookup for Kafka failed. Check"));

    let (log, _) = probe(5, &diagnosis(Step::NameLookup));
    assert_eq!(log, "", "the same step is logged once");
    let (log, _) = probe(7, &diagnosis(Step::Tls));
    assert!(log.contains("TLS handshake"));
}
