//! Counts the events in a replay's scope, so that an operator can review it before it runs.
//!
//! Invariant: counting has no side effects, and the same events always give the same count and
//! hash.

use super::plan::Selector;
use super::{Bounds, ReplayError, Session, Stage, truncated};
use crate::inbox::ports::{OffsetRange, Record, Replay, ReplayReport};
use domain_core::hashing::Sha256Digest;
use std::collections::BTreeMap;

/// The selected records that a scan has found so far.
pub struct Tally {
    selector: Selector,
    partitions: BTreeMap<i32, Matches>,
}

struct Matches {
    range: OffsetRange,
    count: u64,
    /// A hash chain over each record's offset and value.
    hash: Sha256Digest,
}

pub(super) async fn count(
    session: &dyn Session,
    replay: &Replay,
    selector: Selector,
) -> Result<ReplayReport, ReplayError> {
    let topic = &replay.topic;
    let requested = replay.scope.part;

    let mut ranges = Vec::new();
    let mut incomplete = Vec::new();
    for Bounds { log, since, until } in session.bounds().await? {
        let mut range = requested.unwrap_or(log);
        if range.begin < log.begin {
            return Ok(truncated(topic, log.partition, log.begin, Stage::Counting));
        }

        // Only a record from before `since` would prove that none after it was deleted.
        if requested.is_none() && log.begin > 0 && since.is_some_and(|since| since <= log.begin) {
            incomplete.push(log.partition.to_string());
        }

        range.begin = range.begin.max(since.unwrap_or(log.begin));
        range.end = range.end.min(log.end).min(until.unwrap_or(log.end));
        if range.begin < range.end {
            ranges.push(range);
        }
    }

    let warning = (!incomplete.is_empty()).then(|| {
        format!(
            "the replay may be incomplete: {topic} has lost the first records of partition {}, \
             and some may have been written after the requested start time",
            incomplete.join(", ")
        )
    });

    let tally = Tally { selector, partitions: BTreeMap::new() };
    Ok(session.scan(ranges, tally).await?.report(warning))
}

impl Tally {
    /// Counts a record if the replay selects it.
    pub fn add(&mut self, record: Record) {
        let partition = record.partition;
        let offset = record.offset;
        let value = Sha256Digest::of(&record.value);
        if !self.selector.selects(record) {
            return;
        }

        let matches = self.partitions.entry(partition).or_insert_with(|| Matches {
            range: OffsetRange { partition, begin: offset, end: offset },
            count: 0,
            hash: Sha256Digest::of(b""),
        });
        matches.range.end = offset + 1;
        matches.count += 1;
        let link = [&matches.hash.as_bytes()[..], &offset.to_be_bytes(), value.as_bytes()];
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
        }
    }
}
