//! Counts the events that a replay selects: before it runs, so that an operator can review it, and
//! afterwards for its result. In a replay, a consumer reads part of a topic again. An event's
//! *fate* says whether the replay delivers it, and if not, why.
//!
//! Invariant: counting has no side effects, and the same events always give the same count and
//! hash.

use super::plan::Selector;
use super::{Bounds, ReplayError, Session, Stage, truncated};
use crate::inbox::ports::ReplayStore;
use crate::inbox::ports::{
    Fate, Fates, Ignored, OffsetRange, Record, Replay, ReplayReport, Selected,
};
use domain_core::hashing::Sha256Digest;
use std::collections::{BTreeMap, BTreeSet};

/// The most offsets of one scan, whose selected events are in memory together.
const SCAN_OFFSETS: i64 = 10_000;
/// The start of a value that the inbox needs in order to recognize an erased event.
const VALUE_PREFIX_BYTES: usize = 2_000;
/// The most ids that are listed for each reason to ignore an event.
const MAX_LISTED_IDS: usize = 20;

/// The selected records that a scan has found so far.
pub struct Tally {
    selector: Selector,
    partitions: BTreeMap<i32, Matches>,
    /// The events whose fates are not counted yet.
    selected: Vec<Selected>,
    fates: Fates,
}

/// The selected records of one partition.
struct Matches {
    range: OffsetRange,
    count: u64,
    /// A hash chain over each record's offset and value.
    hash: Sha256Digest,
}

/// Turns the requested times or offsets into offset ranges, and counts the selected events in them.
pub(super) async fn count(
    store: &dyn ReplayStore,
    session: &dyn Session,
    replay: &Replay,
    selector: Selector,
) -> Result<ReplayReport, ReplayError> {
    let topic = &replay.topic;
    let requested_offsets = replay.selection.part;

    let mut ranges = Vec::new();
    let mut incomplete_partitions = Vec::new();
    // For each partition, `log` is its retained offsets, and `since` and `until` are the offsets of
    // the requested times.
    for Bounds { log, since, until } in session.bounds().await? {
        let mut range = requested_offsets.unwrap_or(log);
        if range.begin < log.begin {
            return Ok(truncated(topic, log.partition, log.begin, Stage::Counting));
        }

        // Only a record from before `since` would prove that none after it was deleted.
        if requested_offsets.is_none()
            && log.begin > 0
            && since.is_some_and(|since| since <= log.begin)
        {
            incomplete_partitions.push(log.partition.to_string());
        }

        range.begin = range.begin.max(since.unwrap_or(log.begin));
        range.end = range.end.min(log.end).min(until.unwrap_or(log.end));
        if range.begin < range.end {
            ranges.push(range);
        }
    }

    let warning = (!incomplete_partitions.is_empty()).then(|| {
        format!(
            "the replay may be incomplete: {topic} has lost the first records of partition {}, \
             and some may have been written after the requested start time",
            incomplete_partitions.join(", ")
        )
    });

    Ok(scan(store, session, replay, selector, ranges).await?.report(warning))
}

/// The result of a finished replay. The topic may have lost records since they were read.
pub(super) async fn result(
    store: &dyn ReplayStore,
    session: &dyn Session,
    replay: &Replay,
    selector: Selector,
) -> Result<ReplayReport, ReplayError> {
    let mut ranges = replay.parts.clone().unwrap_or_default();
    for range in &mut ranges {
        range.begin = range.begin.max(session.log_start(range.partition).await?);
    }
    Ok(ReplayReport::Done(scan(store, session, replay, selector, ranges).await?.fates))
}

/// Reads the ranges in rounds of about [`SCAN_OFFSETS`] offsets, which the partitions share
/// equally, and looks up the fates of each round's events.
async fn scan(
    store: &dyn ReplayStore,
    session: &dyn Session,
    replay: &Replay,
    selector: Selector,
    mut ranges: Vec<OffsetRange>,
) -> Result<Tally, ReplayError> {
    let mut tally = Tally {
        selector,
        partitions: BTreeMap::new(),
        selected: Vec::new(),
        fates: Fates::default(),
    };

    loop {
        ranges.retain(|range| range.begin < range.end);
        if ranges.is_empty() {
            return Ok(tally);
        }
        let offsets_per_partition = SCAN_OFFSETS / ranges.len() as i64;

        let next = ranges.iter_mut().map(|range| {
            let part = OffsetRange {
                end: range.end.min(range.begin + offsets_per_partition.max(1)),
                ..*range
            };
            range.begin = part.end;
            part
        });
        tally = session.scan(next.collect(), tally).await?;

        let selected = std::mem::take(&mut tally.selected);
        let fates = store.fates(&replay.id, &selected).await?;
        add_fates(&mut tally.fates, &selected, fates);
    }
}

/// Adds each event to the count for its fate. If `events` has a deliverable event twice, the second
/// record counts as already applied, because the inbox discards it as a duplicate.
fn add_fates(total: &mut Fates, events: &[Selected], fates: Vec<Fate>) {
    let ignore = |ignored: &mut Ignored, event: &Selected| {
        ignored.count += 1;
        if ignored.ids.len() < MAX_LISTED_IDS {
            ignored.ids.extend(event.id.clone());
        }
    };

    let mut counted_ids = BTreeSet::new();
    for (event, fate) in events.iter().zip(fates) {
        let is_first = event.id.as_ref().is_none_or(|id| counted_ids.insert((&event.tenant, id)));
        match fate {
            Fate::Erased => ignore(&mut total.erased, event),
            Fate::Skipped => ignore(&mut total.skipped, event),
            Fate::Held => ignore(&mut total.held, event),
            Fate::Retrying => ignore(&mut total.retrying, event),
            Fate::Blocked => ignore(&mut total.blocked, event),
            Fate::Delivered if is_first => total.delivered += 1,
            Fate::Undelivered if is_first => total.undelivered += 1,
            _ => ignore(&mut total.applied, event),
        }
    }
}

impl Tally {
    /// Counts a record if the replay selects it.
    pub fn add(&mut self, record: Record) {
        let partition = record.partition;
        let offset = record.offset;
        let value_hash = Sha256Digest::of(&record.value);
        let Some(mut selected) = self.selector.select(record) else {
            return;
        };
        selected.record.value.truncate(VALUE_PREFIX_BYTES);
        selected.record.value.shrink_to_fit();
        self.selected.push(selected);

        let matches = self.partitions.entry(partition).or_insert_with(|| Matches {
            range: OffsetRange { partition, begin: offset, end: offset },
            count: 0,
            hash: Sha256Digest::of(b""),
        });
        matches.range.end = offset + 1;
        matches.count += 1;
        let link = [&matches.hash.as_bytes()[..], &offset.to_be_bytes(), value_hash.as_bytes()];
        matches.hash = Sha256Digest::of(&link.concat());
    }

    fn report(self, warning: Option<String>) -> ReplayReport {
        let mut hashes = Vec::new();
        for (partition, matches) in &self.partitions {
            hashes.extend(partition.to_be_bytes());
            hashes.extend(matches.hash.as_bytes());
        }

        let matches = self.partitions.values();
        ReplayReport::Counted {
            parts: matches.clone().map(|matches| matches.range).collect(),
            matched: matches.map(|matches| matches.count).sum(),
            sha256: Sha256Digest::of(&hashes),
            lost: warning,
            fates: self.fates.clone(),
        }
    }
}
