//! The final check of a simulated relay run (a history). It compares the fake broker's log and the
//! store with the events that the writers committed.
//!
//! `history.business` records what the application and its operators did: the `committed` events,
//! and the ids of those that an operator abandoned (`disposed`). An event's `ordering_key` is an
//! index into `ordering_keys()`. With `plan.uses_log`, the relay publishes to a log in the store
//! instead of the broker.

use super::history::{Committed, History, order_key, ordering_keys};
use application_core::inbox::ports::{EventLog as _, ReadLimit, Record};
use application_core::operator::ports::OperatorView as _;
use conformance::store::FakeStore;
use domain_core::delivery::State;
use domain_core::identity::EventId;
use futures_util::FutureExt as _;
use std::collections::{BTreeMap, HashMap, HashSet};

/// One lane for each partition of the fixture's two destinations.
const LANES: i32 = 7 + 12;

/// An event's current state.
pub(crate) async fn state(store: &FakeStore, event: &Committed) -> State {
    let event_id = EventId::parse(event.event_id.as_str()).expect("valid");
    let details = store.event_details(&event_id).await.expect("fake store call");
    details.expect("it is committed").delivery.state
}

pub(crate) fn is_resolved(state: State) -> bool {
    matches!(state, State::DeliveryRecorded | State::Skipped | State::Compensated)
}

/// Checks that no event was lost, invented or stuck, and that a deduplicating consumer would see
/// each key in order.
pub(crate) fn everything(history: &History) -> Result<(), String> {
    let published_ids = check_published_records(history)?;
    check_committed_events(history, &published_ids)?;
    check_batches(history)
}

/// Each record must be a committed event, and in order. Returns the records' event ids.
fn check_published_records(history: &History) -> Result<HashSet<String>, String> {
    let business = history.business.lock().expect("one thread");
    let known: HashMap<_, _> =
        business.committed.iter().map(|event| (event.event_id.as_str(), event)).collect();
    let record_keys: Vec<_> =
        ordering_keys().iter().map(|aggregate_id| order_key(aggregate_id)).collect();
    let mut published_ids = HashSet::new();
    let mut latest_sequence_by_key = BTreeMap::new();

    for (event_id, key) in published(history) {
        let Some(event) = known.get(event_id.as_str()) else {
            return Err(format!("{event_id} was never committed"));
        };
        if key != record_keys[event.ordering_key].as_str() {
            return Err(format!("{event_id} has another key"));
        }

        let is_repeated = !published_ids.insert(event_id.clone());
        if is_repeated {
            // Duplicates are allowed. The count shows the tests whether any occurred.
            history.env.count("repeated record");
        }
        // An event that an operator abandoned may arrive at any point, or not at all.
        if is_repeated || business.disposed.contains(&event_id) {
            continue;
        }

        let before = latest_sequence_by_key.insert(event.ordering_key, event.sequence).unwrap_or(0);
        if event.sequence < before {
            return Err(format!("{event_id} comes after sequence {before}"));
        }
    }
    Ok(published_ids)
}

/// Each event must be resolved, and must have been published if it is recorded as delivered.
fn check_committed_events(
    history: &History,
    published_ids: &HashSet<String>,
) -> Result<(), String> {
    let business = history.business.lock().expect("one thread");
    for event in &business.committed {
        let state = state(&history.store, event).now_or_never().expect("the fake never waits");
        if !is_resolved(state) {
            return Err(format!("{} is stuck in {state}", event.event_id));
        }
        if state == State::DeliveryRecorded && !published_ids.contains(&event.event_id) {
            return Err(format!("{} is recorded and was never sent", event.event_id));
        }
    }
    Ok(())
}

/// Each batch that a live relay recorded before sending (opened) must have its result (be settled).
fn check_batches(history: &History) -> Result<(), String> {
    match history.store.in_flight() {
        // A failover can undo a settlement that the relay will not repeat.
        _ if history.plan.uses_log => Ok(()),
        0 => Ok(()),
        batches => Err(format!("{batches} batches were opened and never settled")),
    }
}

/// The ids and keys of the published records, each partition's in order. With `uses_log`, the
/// store's own log takes the place of the broker.
fn published(history: &History) -> Vec<(String, String)> {
    if !history.plan.uses_log {
        let records = (0..LANES).flat_map(|lane| history.cluster.log(lane));
        return records.map(|record| (record.event_id, record.key)).collect();
    }

    let unlimited = ReadLimit { records: u32::MAX, bytes: usize::MAX };
    let first_offset = 0;
    let page = history.store.read("shop-events", first_offset, unlimited).now_or_never();
    let records = page.expect("the fake never waits").expect("fake store call").records;
    let key = |record: &Record| {
        String::from_utf8_lossy(record.key.as_deref().expect("a key")).into_owned()
    };
    records.iter().map(|record| (record.headers.id.clone().expect("an id"), key(record))).collect()
}
