//! The unfinished records of one partition, in offset order. When the first event's handler reports
//! an outage, a later event is tried as a probe: if that succeeds, the fault lies with the first
//! event.
//!
//! A `Reading` is a decoded record, and a record's `scope` is its ordering key.
//!
//! Invariant: a probe is always the first unfinished event of its key, so applying it early keeps
//! each key's order.

use super::ports::{Reader, Reading, Source};
use crate::inbox::ports::{Received, Record};
use domain_core::identity::ContractId;
use std::collections::{HashSet, VecDeque};
use std::sync::Arc;

#[derive(Default)]
pub(super) struct Backlog {
    readings: VecDeque<Reading>,
    /// The offset after the last fetched record.
    end: i64,
    /// Offsets of the probes that were finished before their turn.
    finished_probes: HashSet<i64>,
    /// Offsets of the probes that failed. They are tried again after all other candidates.
    failed_probes: HashSet<i64>,
    /// Contracts whose handler has succeeded on a probe.
    working_contracts: HashSet<ContractId>,
}

impl Backlog {
    pub(super) fn of(reading: Reading) -> Self {
        Self { readings: [reading].into(), ..Self::default() }
    }

    /// Decodes and appends records, dropping those of unsubscribed contracts and those that were
    /// already dead-lettered, skipped or stored.
    pub(super) fn extend(&mut self, records: Vec<Record>, reader: &Reader, source: &dyn Source) {
        if let Some(last) = records.last() {
            self.end = last.offset + 1;
        }

        let readings = records.into_iter().filter(|record| !source.is_decided(record)).map(reader);
        let subscribed = readings.filter(|reading| !matches!(reading, Reading::NotSubscribed(_)));
        self.readings.extend(subscribed);
    }

    pub(super) fn front(&self) -> Option<&Reading> {
        self.readings.front()
    }

    pub(super) fn len(&self) -> usize {
        self.readings.len()
    }

    pub(super) fn end(&self) -> i64 {
        self.end
    }

    /// Up to `limit` consecutive events from the front.
    pub(super) fn batch(&self, limit: usize) -> Vec<Arc<Received>> {
        let events = self.readings.iter().map_while(|reading| match reading {
            Reading::Event(event) => Some(Arc::clone(event)),
            _ => None,
        });
        events.take(limit).collect()
    }

    /// Removes the first `finished` records and reports the new offset.
    pub(super) fn advance(&mut self, finished: usize, source: &dyn Source) {
        let mut next = None;
        for reading in self.readings.drain(..finished) {
            let offset = reading.record().offset;
            self.finished_probes.remove(&offset);
            next = Some(offset + 1);
        }
        if let Some(next) = next {
            source.passed(next);
        }
    }

    /// An untried event that can show whether the front event's dependency is available.
    ///
    /// Events of one contract share their dependencies. Another contract's event is therefore used
    /// only if the front event's contract has no candidate, or has already succeeded on a probe.
    pub(super) fn next_probe(&self) -> Option<Arc<Received>> {
        // Each key's first unfinished record is its head. One that is not an event blocks its key.
        let mut keys = HashSet::new();
        let heads = self.readings.iter().filter_map(|reading| match reading {
            Reading::Event(event) if self.finished_probes.contains(&event.record.offset) => None,
            Reading::Event(event) => keys.insert(event.record.scope()).then_some(event),
            Reading::Unreadable(record, _) | Reading::NotSubscribed(record) => {
                keys.insert(record.scope());
                None
            }
        });
        let heads: Vec<_> = heads.collect();
        let (front, others) = heads.split_first()?;

        let same_contract = |event: &Received| event.contract_id == front.contract_id;
        let any_contract = self.working_contracts.contains(&front.contract_id)
            || !others.iter().any(|event| same_contract(event));

        others
            .iter()
            .filter(|event| any_contract || same_contract(event))
            .find(|event| !self.failed_probes.contains(&event.record.offset))
            .map(|event| Arc::clone(event))
    }

    /// `handled` is false if the probe was a duplicate or was stored, so that its handler did not
    /// run.
    pub(super) fn probe_finished(&mut self, event: &Received, handled: bool) {
        self.finished_probes.insert(event.record.offset);
        if handled {
            self.working_contracts.insert(event.contract_id.clone());
        }
    }

    pub(super) fn probe_failed(&mut self, event: &Received) {
        self.failed_probes.insert(event.record.offset);
    }

    pub(super) fn forget_failed_probes(&mut self) {
        self.failed_probes.clear();
    }
}
