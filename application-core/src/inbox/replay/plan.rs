//! The records that a running replay processes, and its rate limit. In a replay, a consumer reads
//! part of a topic again. Its offset ranges were fixed earlier, when its events were *counted*.
//!
//! Invariant: counting and running select records by the same rule.

use crate::clock::Clock;
use crate::inbox::consume::{Consume, Reader, Reading, Source};
use crate::inbox::ports::{ContractFilter, OffsetRange, Record, Replay, ReplaySelection, Selected};
use crate::store::StoreError;
use domain_core::identity::{CommandId, SYSTEM_SCOPE};
use domain_core::instant::MonotonicInstant;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

/// A running replay, shared by the partitions of one process.
pub struct Plan {
    id: CommandId,
    ranges: BTreeMap<i32, OffsetRange>,
    selector: Selector,
    /// The interval between records; `None` without a rate limit.
    interval: Option<Duration>,
    /// When the rate limit allows the next record.
    next_slot: Mutex<MonotonicInstant>,
    clock: Arc<dyn Clock>,
}

/// Decides which records of the ranges belong to a replay.
pub(super) struct Selector {
    pub(super) selection: ReplaySelection,
    /// Restricts the replay to one event type.
    pub(super) filter: Option<ContractFilter>,
    /// Decodes a record.
    pub(super) reader: Arc<Reader>,
}

/// Withholds [`Source::more`], whose records would bypass the selection.
struct WithoutLookahead<'a>(&'a dyn Source);

impl Source for WithoutLookahead<'_> {
    fn passed(&self, next: i64) {
        self.0.passed(next);
    }

    fn admit(&self, record: &mut Record) -> bool {
        self.0.admit(record)
    }
}

impl Plan {
    pub(super) fn new(
        replay: &Replay,
        ranges: &[OffsetRange],
        selector: Selector,
        clock: Arc<dyn Clock>,
    ) -> Self {
        Self {
            id: replay.id.clone(),
            ranges: ranges.iter().map(|range| (range.partition, *range)).collect(),
            selector,
            interval: Duration::from_secs(1).checked_div(replay.rate),
            next_slot: Mutex::new(clock.now()),
            clock,
        }
    }

    /// The replay's id.
    pub fn id(&self) -> &CommandId {
        &self.id
    }

    /// The counted offsets of a partition; `None` if it has no selected record.
    pub fn range(&self, partition: i32) -> Option<OffsetRange> {
        self.ranges.get(&partition).copied()
    }

    /// Processes the selected ones among a partition's next records.
    /// Returns whether its range is finished.
    ///
    /// # Errors
    /// As [`Consume::take`].
    pub async fn take(
        &self,
        consume: &Consume,
        mut records: Vec<Record>,
        source: &dyn Source,
    ) -> Result<bool, StoreError> {
        let Some((partition, next)) = records.last().map(|last| (last.partition, last.offset + 1))
        else {
            return Ok(false);
        };

        records.retain(|record| self.selects(record));
        if let Some(delay) = self.reserve(records.len()) {
            consume.timer.sleep(delay).await;
        }

        consume.take(records, &WithoutLookahead(source)).await?;
        // The records that were not selected are finished too, so their offsets may be committed.
        source.passed(next);
        Ok(next >= self.end(partition))
    }

    /// Whether a record belongs to the replay. Without a filter it is not decoded here, because the
    /// consumer skips unsubscribed contracts itself.
    pub fn selects(&self, record: &Record) -> bool {
        let unfiltered =
            self.selector.selection.events.is_empty() && self.selector.filter.is_none();
        record.offset < self.end(record.partition)
            && (unfiltered || self.selector.select(record.clone()).is_some())
    }

    /// The offset after a partition's last selected record, or 0 if it has none.
    pub fn end(&self, partition: i32) -> i64 {
        self.range(partition).map_or(0, |range| range.end)
    }

    /// Reserves a share of the rate limit and returns the delay until it starts.
    fn reserve(&self, records: usize) -> Option<Duration> {
        let records = u32::try_from(records).unwrap_or(u32::MAX);
        let length = self.interval?.saturating_mul(records);
        let now = self.clock.now();
        let mut next_slot = (self.next_slot.lock()).unwrap_or_else(PoisonError::into_inner);
        let start = (*next_slot).max(now);
        *next_slot = start.plus(length);
        Some(now.until(start))
    }
}

impl Selector {
    /// A record that cannot be decoded is selected by its headers.
    pub(super) fn select(&self, record: Record) -> Option<Selected> {
        let matches = |id: Option<&str>, contract: Option<&str>, version| {
            let filter = self.filter.as_ref();
            self.selection.wants(id)
                && filter.is_none_or(|filter| filter.matches(contract, version))
        };

        match (self.reader)(record) {
            Reading::Event(event) => {
                let id = event.event_id.as_str();
                let version = event.payload_version.value();
                matches(Some(id), Some(event.contract_id.as_str()), Some(version)).then(|| {
                    Selected {
                        record: event.record.clone(),
                        tenant: event.tenant_scope().to_owned(),
                        id: Some(id.to_owned()),
                    }
                })
            }
            Reading::Unreadable(record, _) => {
                let headers = &record.headers;
                let id = headers.id.clone();
                let version = headers.payload_version.as_ref().and_then(|text| text.parse().ok());
                let is_selected = matches(id.as_deref(), headers.contract_id.as_deref(), version);
                is_selected.then(|| Selected { record, tenant: SYSTEM_SCOPE.to_owned(), id })
            }
            Reading::NotSubscribed(_) => None,
        }
    }
}
