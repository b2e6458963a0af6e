//! Compares the committed events with the topic's records.
//!
//! Invariant: each lost, invented, changed or reordered event is reported individually.
//! Duplicates are allowed.

use std::collections::HashMap;

/// An event whose transaction committed.
#[derive(Debug, Clone)]
pub(crate) struct Event {
    pub(crate) id: String,
    pub(crate) aggregate: String,
    /// Its place in its aggregate's commit order.
    pub(crate) sequence: i64,
    /// The payload exactly as the writer passed it.
    pub(crate) payload: String,
    /// The envelope that the outbox stored.
    pub(crate) document: Vec<u8>,
    /// The partition and offset in the delivery history.
    pub(crate) recorded: Option<(i32, i64)>,
}

/// A record read from the topic.
#[derive(Debug, Clone)]
pub(crate) struct Record {
    pub(crate) id: String,
    /// Its partition and offset.
    pub(crate) location: (i32, i64),
    pub(crate) value: Vec<u8>,
}

/// Returns every violation. Each partition's records must be in offset order.
pub(crate) fn find_violations(events: &[Event], records: &[Record]) -> Vec<String> {
    let known: HashMap<_, _> = events.iter().map(|event| (event.id.as_str(), event)).collect();
    let mut violations = Vec::new();
    let mut first_locations = HashMap::new();
    let mut ids_by_location = HashMap::new();

    // The partition and the last sequence of each aggregate.
    let mut latest_by_aggregate = HashMap::new();
    for record in records {
        let Some(event) = known.get(record.id.as_str()) else {
            violations.push(format!("invented: {} was never committed", record.id));
            continue;
        };

        if record.value != event.document {
            violations.push(format!("changed: {} at {:?}", event.id, record.location));
        }

        ids_by_location.insert(record.location, event.id.as_str());
        // Only the first copy counts, because an inbox ignores duplicates.
        if first_locations.insert(event.id.as_str(), record.location).is_some() {
            continue;
        }

        // An aggregate stays in one partition, and its sequences ascend there.
        let (partition, _) = record.location;
        let before =
            latest_by_aggregate.insert(event.aggregate.as_str(), (partition, event.sequence));
        if before.is_some_and(|(earlier_partition, earlier_sequence)| {
            earlier_partition != partition || earlier_sequence >= event.sequence
        }) {
            let location = format!("{} of {}", event.sequence, event.aggregate);
            violations.push(format!("out of order: {location} came after {before:?}"));
        }
    }

    for event in events {
        if !first_locations.contains_key(event.id.as_str()) {
            violations.push(format!("lost: {}", event.id));
        }
        if !event.document.ends_with(format!("\"payload\":{}}}", event.payload).as_bytes()) {
            violations.push(format!("not what the business wrote: {}", event.id));
        }

        let id_at_recorded_location =
            event.recorded.and_then(|location| ids_by_location.get(&location));
        if id_at_recorded_location != Some(&event.id.as_str()) {
            violations
                .push(format!("not where it was recorded: {} at {:?}", event.id, event.recorded));
        }
    }
    violations
}

/// Six events that alternate between two aggregates. `event-N` is at offset N of partition 0, and
/// `event-3` was sent a second time.
fn correct_run() -> (Vec<Event>, Vec<Record>) {
    let event = |offset: i64| Event {
        id: format!("event-{offset}"),
        aggregate: format!("order-{}", offset % 2),
        sequence: 1 + offset / 2,
        payload: "{ }".to_owned(),
        document: format!("{{\"eventId\":\"event-{offset}\",\"payload\":{{ }}}}").into_bytes(),
        recorded: Some((0, offset)),
    };
    let events: Vec<_> = (0..6).map(event).collect();

    let record = |offset, event: &Event| Record {
        id: event.id.clone(),
        location: (0, offset),
        value: event.document.clone(),
    };

    let mut records: Vec<_> =
        (0..).zip(&events).map(|(offset, event)| record(offset, event)).collect();
    records.push(record(6, &events[3]));
    (events, records)
}

#[test]
fn a_correct_run_has_no_violations() {
    let (events, records) = correct_run();
    assert_eq!(find_violations(&events, &records), [""; 0]);
}

#[test]
fn detects_each_kind_of_violation() {
    type Corruption = fn(&mut Vec<Event>, &mut Vec<Record>);
    let corruptions: [(&str, Corruption); 7] = [
        ("lost: event-5", |_, records| drop(records.remove(5))),
        ("invented: event-2 ", |events, _| drop(events.remove(2))),
        ("out of order: 2 of order-0 ", |_, records| {
            // Swaps two events and keeps the offsets ascending.
            records.swap(2, 4);
            let location = records[2].location;
            records[2].location = records[4].location;
            records[4].location = location;
        }),
        ("out of order: 3 of order-1 ", |events, records| {
            // Moves an aggregate's last event to another partition.
            records[5].location = (1, 5);
            events[5].recorded = Some((1, 5));
        }),
        ("changed: event-1 ", |_, records| records[1].value.push(b' ')),
        ("not what the business wrote: event-0", |events, _| events[0].payload = "{}".to_owned()),
        ("not where it was recorded: event-4 ", |events, _| events[4].recorded = Some((0, 5))),
    ];

    for (expected, corrupt) in corruptions {
        let (mut events, mut records) = correct_run();
        corrupt(&mut events, &mut records);
        let violations = find_violations(&events, &records);
        assert!(
            violations.iter().any(|found| found.starts_with(expected)),
            "{expected}: {violations:?}"
        );
    }
}
