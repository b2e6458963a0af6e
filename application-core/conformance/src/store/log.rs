//! The fake store's `EventLog`, through which consumers read events without a broker.
//!
//! Each destination has a log: a list of outbox positions, indexed by offset. The relay's
//! `LogProducer` sends nothing. Instead, a batch is added to the log when the relay settles it.

use super::{FakeStore, Tables};
use application_core::inbox::ports::{
    EventLog, Headers, LOG_LEASE, LeaseOutcome, LogPage, ReadLimit, Record,
};
use application_core::store::StoreError;
use domain_core::identity::ClaimToken;
use domain_core::instant::DatabaseInstant;
use domain_core::topic::LogTopic;
use std::time::Duration;

const MICROS_PER_MILLI: i64 = 1_000;

#[async_trait::async_trait]
impl EventLog for FakeStore {
    /// The fake keeps no subscriptions.
    async fn position(
        &self,
        _: &str,
        _: &str,
    ) -> Result<Option<application_core::inbox::ports::LogPosition>, StoreError> {
        Ok(None)
    }

    async fn lease(&self, group: &str, token: ClaimToken) -> Result<LeaseOutcome, StoreError> {
        let now = self.now();
        let mut tables = self.tables();
        let lease = tables.log_leases.get(group);
        if lease.is_some_and(|(holder, until)| *holder != token && *until > now) {
            return Ok(LeaseOutcome::Taken);
        }

        tables.log_leases.insert(group.to_owned(), (token, now.plus(LOG_LEASE)));
        Ok(LeaseOutcome::Granted)
    }

    async fn release(&self, group: &str, token: ClaimToken) -> Result<(), StoreError> {
        self.tables().log_leases.retain(|name, (holder, _)| name != group || *holder != token);
        Ok(())
    }

    async fn ends(&self, destinations: &[String]) -> Result<Vec<i64>, StoreError> {
        let tables = self.tables();
        Ok(destinations.iter().map(|name| tables.log_end(name)).collect())
    }

    async fn offset_at(&self, destination: &str, time: DatabaseInstant) -> Result<i64, StoreError> {
        let tables = self.tables();
        let first = tables.entries(destination).find(|(_, (position, logged_at))| {
            *logged_at >= time && tables.events.contains_key(position)
        });
        Ok(first.map_or(tables.log_end(destination), |(offset, _)| offset))
    }

    async fn offset_until(
        &self,
        destination: &str,
        time: DatabaseInstant,
    ) -> Result<i64, StoreError> {
        let tables = self.tables();
        let earlier = tables.entries(destination).filter(|(_, (_, logged_at))| *logged_at < time);
        Ok(earlier.map(|(offset, _)| offset + 1).max().unwrap_or(0))
    }

    async fn read(
        &self,
        destination: &str,
        first: i64,
        limit: ReadLimit,
    ) -> Result<LogPage, StoreError> {
        let tables = self.tables();
        let mut page = LogPage { records: Vec::new(), next: first };
        let mut bytes = 0;

        let entries = tables.entries(destination).filter(|(offset, _)| *offset >= first);
        for (offset, (position, logged_at)) in entries {
            if page.records.len() >= limit.records as usize || bytes >= limit.bytes {
                break;
            }

            page.next = offset + 1;
            // An event that retention has deleted leaves a gap in the offsets.
            let Some(event) = tables.events.get(&position) else {
                continue;
            };

            bytes += event.stored.envelope.len();
            page.records.push(Record {
                topic: LogTopic { destination }.to_string().into(),
                partition: 0,
                offset,
                key: Some(event.stored.key.clone().into_bytes()),
                value: event.stored.envelope.to_vec(),
                headers: Headers {
                    id: Some(event.stored.event_id.to_string()),
                    contract_id: Some(event.contract.id.to_owned()),
                    payload_version: Some(event.contract.version.to_string()),
                    ..Headers::default()
                },
                timestamp: Some(logged_at.epoch_micros() / MICROS_PER_MILLI),
            });
        }
        Ok(page)
    }

    /// The fake has no subscriptions, for which it would keep events longer.
    async fn retention(&self, _: &str, period: Duration) -> Result<Duration, StoreError> {
        Ok(period)
    }
}

impl Tables {
    /// Adds a settled batch's events to the log of the lane's destination.
    pub(super) fn log_batch(&mut self, lane: i32, positions: &[i64], now: DatabaseInstant) {
        let destination = self.lanes[&lane].lane.destination.to_string();
        let first = self.log_end(&destination);
        self.offsets.extend(positions.iter().copied().zip(first..));

        let entries = positions.iter().map(|position| (*position, now));
        self.logs.entry(destination).or_default().extend(entries);
    }

    fn log_end(&self, destination: &str) -> i64 {
        self.entries(destination).last().map_or(0, |(offset, _)| offset + 1)
    }

    /// A log's entries, as `(offset, (position, time of logging))`.
    fn entries(&self, destination: &str) -> impl Iterator<Item = (i64, (i64, DatabaseInstant))> {
        (0..).zip(self.logs.get(destination).into_iter().flatten().copied())
    }
}
