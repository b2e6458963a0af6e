//! Tests which problems `countersign status` lists for a snapshot of a deployment. `TROUBLE` is the
//! code for failed events, and `FENCED` for a pause.

use super::limited::Share;
use super::{Problem, Snapshot, Status};
use crate::health::jobs::Waiting;
use crate::health::{About, Finding};
use crate::history::ports::reconciliation::{Account, NotChecked};
use crate::operator::ports::{OutboxStatus, PauseTarget, SubscriptionStatus};
use crate::operator::{Principal, Reach, Role};
use crate::status::ports::{LiveRelay, PublishedDestination, ReportedFinding};
use domain_core::authority::{Authority, Epoch};
use domain_core::capacity::BacklogSample;
use domain_core::identity::{LogicalDestinationId, OperatorId};
use domain_core::instant::DatabaseInstant;
use domain_core::permission::Permission;
use domain_core::severity::Severity;
use domain_core::topic::TopicIdentity;
use std::time::Duration;

/// The indexes of the relays in [`snapshot`].
const RELAY_A: usize = 0;
const RELAY_B: usize = 1;

fn destination_id(name: &str) -> LogicalDestinationId {
    LogicalDestinationId::parse(name).unwrap()
}

/// A healthy deployment: relays `a` and `b` serve the destination `shop`.
fn snapshot() -> Snapshot {
    let mut snapshot = Snapshot::of(OutboxStatus {
        epoch: Epoch { number: 1, authority: Authority::PollingV2, frozen: false },
        pauses: Vec::new(),
        backlog: BacklogSample {
            at: DatabaseInstant::from_epoch_micros(0),
            unresolved: 0,
            oldest: None,
            store_bytes: 0,
        },
        exhausted: 0,
        held: 0,
        aggregates: 0,
    });
    snapshot.knows_relays = true;

    let inventory = &mut snapshot.deployment.inventory;
    inventory.relays.extend(["a", "b"].map(|name| LiveRelay {
        name: name.to_owned(),
        version: Some("1".to_owned()),
        leased: true,
        cluster_id: Some("cluster".to_owned()),
        destinations: vec!["shop".to_owned()],
        ..LiveRelay::default()
    }));

    inventory.destinations.push(PublishedDestination {
        name: "shop".to_owned(),
        topic: "shop.events".to_owned(),
        partitions: 3,
        seconds_since_seen: Some(1),
        replaced: false,
    });
    snapshot
}

/// Makes a relay report a finding that is `seconds` old.
fn report(snapshot: &mut Snapshot, relay: usize, code: &str, about: &About, seconds: u64) {
    let finding =
        ReportedFinding::new(code, about, "see `countersign bulk list`".to_owned(), seconds);
    snapshot.deployment.inventory.relays[relay].findings.push(finding);
}

/// The subscription `billing` in this state, with nothing unread or stored.
fn subscription(state: &str) -> SubscriptionStatus {
    SubscriptionStatus {
        stalls: Vec::new(),
        consumer: "billing".to_owned(),
        topic: "shop.events".to_owned(),
        group: "billing".to_owned(),
        identity: TopicIdentity::default(),
        state: state.to_owned(),
        reason: None,
        has_workers: false,
        is_paused: false,
        partitions: 1,
        unread: 0,
        stored: 0,
        held: 0,
        retrying: 0,
        oldest_retries: Vec::new(),
        reported_at: None,
        loss: None,
    }
}

/// A clean account of a subscription to `shop` or, with `None`, of its topic.
fn account(subscription: Option<&str>) -> Account {
    Account {
        destination: Some(destination_id("shop")),
        subscription: subscription.map(str::to_owned),
        ..Account::default()
    }
}

/// The problems and notices, as a process without a relay of its own sees them.
fn problems_of(snapshot: &Snapshot) -> Vec<Problem> {
    super::problems::of(snapshot, Vec::new())
}

/// The codes of the problems, without the notices.
fn problem_codes(snapshot: &Snapshot) -> Vec<String> {
    let problems = problems_of(snapshot).into_iter();
    let problems = problems.filter(|problem| problem.severity != Severity::Notice);
    problems.map(|problem| problem.finding.code).collect()
}

#[test]
fn merges_what_several_relays_report_and_keeps_unknown_codes() {
    let (mut snapshot, outbox) = (snapshot(), About::Whole("outbox"));
    assert!(problem_codes(&snapshot).is_empty());
    report(&mut snapshot, RELAY_A, "OF_A_LATER_RELEASE", &outbox, 5);
    report(&mut snapshot, RELAY_B, "OF_A_LATER_RELEASE", &outbox, 9);
    let [problem] = &problems_of(&snapshot)[..] else {
        panic!("{:?}", problem_codes(&snapshot));
    };
    assert_eq!(problem.relays, ["a", "b"]);
    // The greater age counts, and an unknown code gets the default advice and severity.
    assert_eq!(problem.finding.seconds, 9);
    assert_eq!(problem.next[0].command, "countersign preflight");
    assert_eq!(problem.severity, Severity::Ticket);
}

#[test]
fn prefers_the_store_to_an_outdated_report_and_unpauses_last() {
    let mut snapshot = snapshot();
    // The store shows no freeze, so this report is out of date and must not be listed.
    report(&mut snapshot, RELAY_A, "FROZEN", &About::Whole("outbox"), 5);
    snapshot.outbox.pauses.push(PauseTarget::Everything);
    snapshot.outbox.held = 1;
    snapshot.accounts.push(Account { missing: 1, ..account(Some("billing")) });
    assert_eq!(problem_codes(&snapshot), ["TROUBLE", "EVENTS_MISSING", "FENCED"]);
}

#[test]
fn is_unhealthy_from_a_topics_replacement_until_its_verification() {
    let mut snapshot = snapshot();
    snapshot.deployment.inventory.destinations[0].replaced = true;
    assert_eq!(problem_codes(&snapshot), ["VERIFICATION_PENDING"]);

    // Reconciliation has started the verification, but not finished it.
    snapshot.deployment.inventory.destinations[0].replaced = false;
    snapshot.accounts.push(Account { topic_pending: true, ..account(None) });
    assert_eq!(problem_codes(&snapshot), ["VERIFICATION_PENDING"]);
}

/// A relay takes its lease before it replaces the report that says that it is starting.
#[test]
fn a_starting_relay_does_not_stall_its_destination() {
    let mut snapshot = snapshot();
    let starting = ReportedFinding { stops_relay: true, ..Finding::relay_starting().into() };
    snapshot.deployment.inventory.relays[RELAY_A].findings = vec![starting.clone()];
    assert!(!snapshot.is_stalled("shop"));

    let outage = ReportedFinding { code: "BROKER_UNAVAILABLE".to_owned(), ..starting };
    snapshot.deployment.inventory.relays[RELAY_B].findings = vec![outage];
    assert!(snapshot.is_stalled("shop"));
}

#[test]
fn a_starting_relay_does_not_hide_a_verification() {
    let mut snapshot = snapshot();
    snapshot.deployment.inventory.relays = vec![LiveRelay {
        blocked: true,
        findings: vec![Finding::relay_starting().into()],
        ..LiveRelay::default()
    }];

    for (replaced, topic_pending) in [(false, false), (true, false), (false, true)] {
        snapshot.deployment.inventory.destinations[0].replaced = replaced;
        snapshot.accounts = vec![Account { topic_pending, ..account(None) }];
        let is_reported =
            problem_codes(&snapshot).iter().any(|code| code == "VERIFICATION_PENDING");
        assert_eq!(is_reported, replaced || topic_pending);
    }
}

#[test]
fn reports_pending_events_that_no_relay_serves_or_explains() {
    let mut snapshot = snapshot();
    // An event is overdue after 60 seconds, but these relays would report the cause themselves.
    snapshot.deployment.depth.destinations.push(Waiting {
        destination: "shop".to_owned(),
        events: 1,
        uncounted: 0,
        age: Duration::from_secs(61),
    });
    assert!(problem_codes(&snapshot).is_empty());

    // A relay without a version reports no findings, so the delay is unexplained.
    snapshot.deployment.inventory.relays[RELAY_A].version = None;
    assert_eq!(problem_codes(&snapshot), ["BACKLOG_AGE"]);

    // The relays run, but serve other destinations.
    for relay in &mut snapshot.deployment.inventory.relays {
        relay.destinations.clear();
    }
    let summary = problems_of(&snapshot).remove(0).summary;
    assert_eq!(summary, "No relay serves destination shop.");

    // No relay runs at all.
    snapshot.deployment.inventory.relays.clear();
    assert_eq!(problem_codes(&snapshot), ["DOWN"]);
}

#[test]
fn a_paused_destination_still_shows_its_missing_topic() {
    let mut snapshot = snapshot();
    snapshot.outbox.pauses.push(PauseTarget::Destination(destination_id("shop")));
    // A topic counts as missing once no relay has seen it for 30 seconds.
    snapshot.deployment.inventory.destinations[0].seconds_since_seen = Some(31);
    assert_eq!(problem_codes(&snapshot), ["DESTINATION_MISSING", "FENCED"]);
    let first = problems_of(&snapshot).remove(0).next.remove(0).command;
    assert!(first.ends_with("--create --topic shop.events --partitions 3"));
}

#[test]
fn a_notice_becomes_a_problem_when_events_may_be_affected() {
    let mut snapshot = snapshot();
    let billing = About::Subscription("billing".to_owned());
    report(&mut snapshot, RELAY_A, "TOPIC_RECREATED", &billing, 1);
    snapshot.subscriptions.push(subscription("INACTIVE"));
    snapshot.accounts.push(account(Some("billing")));

    // The recreated topic and the stopped consumer are notices while reconciliation checks the
    // subscription and no event waits for it.
    assert_eq!(problems_of(&snapshot).len(), 2);
    assert!(problem_codes(&snapshot).is_empty());

    // Now an event waits, and reconciliation cannot check the subscription.
    snapshot.accounts[0].in_transit = 1;
    snapshot.accounts[0].not_checked = Some(NotChecked::NoFilter);
    assert_eq!(problem_codes(&snapshot), ["TOPIC_RECREATED", "SUBSCRIPTION_UNSERVED"]);
}

#[test]
fn a_limited_principal_sees_only_its_destinations() {
    let mut snapshot = snapshot();
    report(&mut snapshot, RELAY_A, "UNAUTHORIZED", &About::Destination(destination_id("shop")), 1);
    report(&mut snapshot, RELAY_A, "TLS_FAILED", &About::Whole("brokers"), 1);
    snapshot.subscriptions.push(subscription("STALLED"));
    snapshot.accounts.push(account(None));
    let problems = problems_of(&snapshot);
    // One each about the destination, the brokers and the subscription.
    assert_eq!(problems.len(), 3);

    // A role for another destination sees only the problem of the shared brokers.
    let role = Role {
        permissions: [Permission::Read].into(),
        destinations: Reach::Only([destination_id("mail")].into()),
        tenants: Reach::All,
    };

    let grace = Principal::with_roles(OperatorId::parse("grace").unwrap(), [&role]);
    let Status { snapshot, problems } =
        Status::limited(&grace, snapshot, Vec::new(), &Share::default());
    assert!(matches!(&problems[..], [problem] if problem.finding.code == "TLS_FAILED"));
    assert!(snapshot.subscriptions.is_empty() && snapshot.accounts.is_empty());
    assert!(snapshot.deployment.inventory.destinations.is_empty());
    assert_eq!(snapshot.relays_of("shop").count(), 0);
}
