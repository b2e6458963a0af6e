//! Judges the product by the application's tables, the topic and the receivers' logs.
//!
//! Invariant checked: every event whose commit survives reaches every consumer in its aggregate's
//! order, unless it was skipped or erased. After a loss it may arrive late, but only through
//! commands that the product's status calls for. Records of lost commits are listed, and once
//! everything has arrived no alarm remains.
//!
//! A *lost commit* is a transaction that the database no longer has, as after a restore, although
//! its event is in the topic. Reconciliation is the product's job that lists such records and
//! missing events. The consumers are the webhook receivers and the Rust consumer `LEDGER`.

use super::application::{Ids, LEDGER, PAID, PLACED};
use super::operator::{Status, dead_letter_topic, respond};
use super::system::SystemUnderTest;
use super::webhook::Behaviour;
use crate::pass;
use domain_core::severity::Severity;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

/// The index in `webhooks` of the subscription that has a dead-letter topic.
const DEAD_LETTERING: usize = 1;

/// How long the product has to deliver or report an event.
const LIMIT: Duration = Duration::from_mins(2);

/// A committed event, as the application's table `written` lists it.
struct Event {
    id: String,
    contract: String,
    aggregate: String,
    sequence: i64,
}

/// The events that a consumer must receive, and those that it has received.
struct ConsumerAccount {
    name: String,
    contracts: &'static [&'static str],
    received: Vec<String>,
    /// Events that it need not receive, such as skipped and erased ones.
    excused: Ids,
    /// Events that it may receive after later ones of their aggregate.
    late: Ids,
    /// Events that it may have received under a contract that was removed afterwards.
    before_removal: Ids,
}

/// Ends the test's own faults, follows the product's advice, and checks everything that was
/// committed before the call.
pub(super) async fn settle(system: &mut SystemUnderTest) {
    for webhook in &mut system.webhooks {
        webhook.behave(Behaviour::Accept);
    }

    if !system.is_consuming() {
        let (processes, _) = system.stop_all().await;
        let with_consumers = true;
        system.start_all(processes, with_consumers);
    }
    if system.needs_repair() {
        system.app.await_topic_check("shop-events").await;
    }

    // The topic is read before the events, so a record without an event can only belong to a lost
    // commit, and not to a new one.
    let records = Ids::from_iter(system.kafka.event_ids(&system.app.topic).await);
    let due = committed_events(system).await;
    let lost_commits = &records - &due.iter().map(|event| event.id.clone()).collect();

    poll_status(system, async |system, status| {
        let is_idle = system.writers.are_stopped();
        let mut problems = status.alarms(is_idle);
        // If the product reports nothing while no writer runs, every event must have arrived.
        let claims_completion = is_idle && problems.is_empty();
        for (name, ids) in missing(system, &due).await {
            let problem = format!("{name} lacks {}", sample(&ids));
            // This subscription's missing events may be in its dead-letter topic, which counts as
            // having reported them.
            let is_excusable = name == system.webhooks[DEAD_LETTERING].name;
            assert!(!claims_completion || is_excusable, "healthy, but {problem}");
            problems.push(problem);
        }

        if problems.is_empty() && !system.oracle_state.topic_has_changed {
            // The product notices purged records only when it next fetches the topic's offsets, so
            // keep polling until they have been reported and resent.
            let absent = absent_from_topic(system, &due).await;
            if !absent.is_empty() {
                problems.push(format!("the topic lacks {}", sample(&absent)));
            }
        }

        let unlisted = &lost_commits - &system.oracle_state.reported_unexplained;
        if !unlisted.is_empty() {
            problems.push(format!("lost commits are not listed: {}", sample(&unlisted)));
        }
        if !problems.is_empty() {
            respond(system, status).await;
        }
        problems
    })
    .await;

    system.losses.repaired = system.losses.caused;
    check_receptions(system, &due).await;
}

/// The ids of the events that the topic does not have, apart from erased ones.
async fn absent_from_topic(system: &SystemUnderTest, due: &[Event]) -> Ids {
    let records = Ids::from_iter(system.kafka.event_ids(&system.app.topic).await);
    let ids: Ids = due.iter().map(|event| event.id.clone()).collect();
    &(&ids - &records) - &system.oracle_state.erased
}

/// Waits until reconciliation lists every event that is missing, with no operator's help.
/// There must be one.
pub(super) async fn await_report(system: &mut SystemUnderTest) {
    let due = committed_events(system).await;
    poll_status(system, async |system, status| {
        let missing = missing(system, &due).await;
        assert!(!missing.is_empty(), "no event was lost");
        let unlisted = missing.into_iter().filter_map(|(name, ids)| {
            let ids = &ids - &status.missing(&name);
            (!ids.is_empty()).then(|| format!("not listed for {name}: {}", sample(&ids)))
        });
        unlisted.collect()
    })
    .await;

    for process in &system.processes {
        system.await_finding(process, "EVENTS_MISSING").await;
    }
}

/// Fails if a process reports a code that pages.
/// The caller knows that nothing is missing or stalled.
pub(super) fn assert_no_page(system: &SystemUnderTest) {
    for readiness in system.processes.iter().filter_map(|process| system.readiness(process)) {
        for reason in readiness["reasons"].as_array().unwrap() {
            let severity = Severity::of(reason["code"].as_str().unwrap());
            assert_ne!(severity, Severity::Page, "false page: {reason}");
        }
    }
}

/// Reads the status until `judge` finds no problem. A false report fails at once.
async fn poll_status(
    system: &mut SystemUnderTest,
    mut judge: impl AsyncFnMut(&mut SystemUnderTest, &Status) -> Vec<String>,
) {
    let (start, mut next_notice) = (Instant::now(), Duration::from_secs(15));
    loop {
        let status = Status::read(system);
        system.oracle_state.reported_unexplained.extend(status.unexplained());
        check_for_false_alarms(system).await;

        let problems = judge(system, &status).await;
        if problems.is_empty() {
            return;
        }
        assert!(
            start.elapsed() < LIMIT,
            "after {LIMIT:?}, with {} alarms: {problems:#?}",
            status.alarms(false).len()
        );

        if start.elapsed() > next_notice {
            next_notice *= 2;
            println!("        waiting: {}", problems.join("; "));
        }
        // Poll less often as the wait goes on. Each poll starts several processes.
        pass(Duration::from_secs(2).max(start.elapsed() / 10)).await;
    }
}

/// Fails if reconciliation has ever called an existing event unexplained (a record without an
/// event), or reported as missing an event that was committed after the test's latest deliberate
/// loss. The test's table `discrepancy` keeps a copy of everything that was ever reported.
async fn check_for_false_alarms(system: &SystemUnderTest) {
    let found = "SELECT event_id, kind, consumer_id, event_id IN (SELECT event_id FROM written) FROM discrepancy";
    for (id, kind, consumer, exists) in
        system.sql.rows::<(String, String, String, bool)>(found).await
    {
        let is_plausible = match kind.as_str() {
            "UNEXPLAINED" => !exists,
            _ => system.oracle_state.exposed.contains(&id),
        };
        assert!(is_plausible, "false alarm: {id} is {kind} {consumer}");
    }
}

/// Checks that the topic and the consumers have only events that were committed here, that the
/// consumers got them in order, and that the Rust consumer applied each once.
async fn check_receptions(system: &SystemUnderTest, due: &[Event]) {
    let records = Ids::from_iter(system.kafka.event_ids(&system.app.topic).await);
    let dead_letters = system.kafka.event_ids(&dead_letter_topic(system)).await;
    let mut accounts = accounts(system).await;
    let submitted = system.writers.submitted();
    let never_submitted = &records - &submitted;
    assert!(never_submitted.is_empty(), "never committed here: {never_submitted:?}");

    // A dead letter is delivered by a later replay.
    accounts[DEAD_LETTERING].late.extend(dead_letters);
    for account in &accounts {
        let (name, received) = (&account.name, Ids::from_iter(account.received.clone()));
        let never_submitted = &received - &submitted;
        assert!(never_submitted.is_empty(), "{name} received {never_submitted:?}");
        if name == LEDGER {
            assert_eq!(received.len(), account.received.len(), "repeated effects");
        }
        assert_eq!(account.misplaced(due), [""; 0], "at {name}");
    }
}

/// The events that are *due* to the consumers: those whose commit the database still has.
async fn committed_events(system: &SystemUnderTest) -> Vec<Event> {
    let query = "SELECT event_id, contract, aggregate, sequence FROM written";
    let rows = system.sql.rows(query).await.into_iter();
    let events =
        rows.map(|(id, contract, aggregate, sequence)| Event { id, contract, aggregate, sequence });
    events.collect()
}

/// The events that each consumer still lacks.
async fn missing(system: &SystemUnderTest, due: &[Event]) -> BTreeMap<String, Ids> {
    let accounts = accounts(system).await.into_iter();
    let missing = accounts.map(|account| (account.name.clone(), account.missing(due)));
    missing.filter(|(_, ids)| !ids.is_empty()).collect()
}

/// The webhooks' accounts in their order, then the Rust consumer's.
async fn accounts(system: &SystemUnderTest) -> Vec<ConsumerAccount> {
    let webhooks = system.webhooks.iter().map(|webhook| ConsumerAccount {
        name: webhook.name.clone(),
        contracts: webhook.contracts,
        received: webhook.received(),
        excused: &webhook.excused | &system.oracle_state.erased,
        late: webhook.late.clone(),
        before_removal: webhook.before_removal.clone(),
    });

    let ledger = ConsumerAccount {
        name: LEDGER.to_owned(),
        contracts: &[PLACED, PAID],
        received: system.effects().await,
        excused: system.oracle_state.erased.clone(),
        late: system.oracle_state.late_in_ledger.clone(),
        before_removal: Ids::new(),
    };
    webhooks.chain([ledger]).collect()
}

impl ConsumerAccount {
    fn missing(&self, due: &[Event]) -> Ids {
        let subscribed = due.iter().filter(|event| self.subscribes_to(event));
        let owed: Ids = subscribed.map(|event| event.id.clone()).collect();
        &(&owed - &self.excused) - &Ids::from_iter(self.received.clone())
    }

    /// Events that were not subscribed to, or that first arrived after a later event of their
    /// aggregate.
    fn misplaced(&self, due: &[Event]) -> Vec<String> {
        let mut unseen: BTreeMap<_, _> = due.iter().map(|event| (&event.id, event)).collect();
        let (mut latest, mut misplaced) = (BTreeMap::new(), Vec::new());
        for event in self.received.iter().filter_map(|id| unseen.remove(id)) {
            let (id, sequence) = (&event.id, event.sequence);
            let latest = latest.entry(&event.aggregate).or_insert(0);
            let may_be_late = self.late.contains(id) || self.excused.contains(id);
            if !self.subscribes_to(event) && !self.before_removal.contains(id) {
                misplaced.push(format!("{id} is a {}", event.contract));
            } else if sequence < *latest && !may_be_late {
                let aggregate = &event.aggregate;
                misplaced.push(format!("{id}: {sequence} of {aggregate} after {latest}"));
            }
            *latest = sequence.max(*latest);
        }
        misplaced
    }

    fn subscribes_to(&self, event: &Event) -> bool {
        self.contracts.contains(&event.contract.as_str())
    }
}

/// Describes a set by its size and its first three ids.
fn sample(ids: &Ids) -> String {
    let first: Vec<_> = ids.iter().take(3).collect();
    format!("{} events, such as {first:?}", ids.len())
}

#[test]
fn finds_missing_reordered_and_unsubscribed_events() {
    let event = |(sequence, contract): (i64, &str)| Event {
        id: format!("e{sequence}"),
        contract: contract.to_owned(),
        aggregate: "order".to_owned(),
        sequence,
    };

    let due = [(1, PLACED), (2, PLACED), (3, PLACED), (4, PAID)].map(event);
    let account = |received: &str| ConsumerAccount {
        name: "billing".to_owned(),
        contracts: &[PLACED],
        received: received.split(' ').map(str::to_owned).collect(),
        excused: Ids::new(),
        late: Ids::new(),
        before_removal: Ids::new(),
    };
    let sound = account("e1 e2 e1 e3");
    assert!(sound.missing(&due).is_empty() && sound.misplaced(&due).is_empty());
    assert_eq!(account("e1 e3").missing(&due), Ids::from(["e2".to_owned()]));
    assert_eq!(account("e4").misplaced(&due), ["e4 is a shop.order.paid"]);

    let mut reordered = account("e1 e3 e2");
    assert_eq!(reordered.misplaced(&due), ["e2: 2 of order after 3"]);
    reordered.late.insert("e2".to_owned());
    assert_eq!(reordered.misplaced(&due), [""; 0]);
}
