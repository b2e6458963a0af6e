//! The final check of a simulated relay run (a history). It compares the fake broker's log and the
//! store with the events that the writers committed.

use super::history::{Committed, History, order_key, ordering_keys};
use application_core::inbox::ports::{EventLog as _, ReadLimit, Record};
use application_core::operator::ports::OperatorView as _;
use conformance::store::FakeStore;
use domain_core::delivery::State;
use domain_core::identity::EventId;
use futures_util::FutureExt as _;
use std::collections::{BTreeMap, HashMap, HashSet};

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
    let business = history.business.lock().expect("one thread");
    let known: HashMap<_, _> =
        business.committed.iter().map(|event| (event.event_id.as_str(), event)).collect();
    let keys: Vec<_> = ordering_keys().iter().map(|ordering_key| order_key(ordering_key)).collect();
    let mut seen = HashSet::new();
    let mut newest = BTreeMap::new();

    for (event_id, key) in published(history) {
        let Some(event) = known.get(event_id.as_str()) else {
            return Err(format!("{event_id} was never committed"));
        };
        if key != keys[event.ordering_key].as_str() {
            return Err(format!("{event_id} has another key"));
        }

        let again = !seen.insert(event_id.clone());
        if again {
            history.env.count("repeated record");
        }
        if again || business.disposed.contains(&event_id) {
            continue;
        }

        let before = newest.insert(event.ordering_key, event.sequence).unwrap_or(0);
        if event.sequence < before {
            return Err(format!("{event_id} comes after sequence {before}"));
        }
    }

    for event in &business.committed {
        let state = state(&history.store, event).now_or_never().expect("the fake never waits");
        if !is_resolved(state) {
            return Err(format!("{} is stuck in {state}", event.event_id));
        }
        if state == State::DeliveryRecorded && !seen.contains(&event.event_id) {
            return Err(format!("{} is recorded and was never sent", event.event_id));
        }
    }

    match history.store.in_flight() {
        // A failover can undo a settlement that the relay will not repeat.
        _ if history.plan.uses_log => Ok(()),
        0 => Ok(()),
        windows => Err(format!("{windows} batches were opened and never settled")),
    }
}

/// The ids and keys of the published records, each partition's in order.
fn published(history: &History) -> Vec<(String, String)> {
    if !history.plan.uses_log {
        // The fixture's two destinations have 7 and 12 lanes.
        let records = (0..19).flat_map(|lane| history.cluster.log(lane));
        return records.map(|record| (record.event_id, record.key)).collect();
    }

    let everything = ReadLimit { records: u32::MAX, bytes: usize::MAX };
    let page = history.store.read("shop-events", 0, everything).now_or_never();
    let records = page.expect("the fake never waits").expect("fake store call").records;
    let key = |record: &Record| {
        String::from_utf8_lossy(record.key.as_deref().expect("a key")).into_owned()
    };
    records.iter().map(|record| (record.headers.id.clone().expect("an id"), key(record))).collect()
}
