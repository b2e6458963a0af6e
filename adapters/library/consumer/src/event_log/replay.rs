//! Runs replays on a log. A replay runs in the process whose normal (*live*) consumer delivers the
//! subscription, so that the two share one rate limit.

use super::source::destination_of;
use super::{LogConsumer, Logs, PARTITION};
use crate::member::Member;
use crate::status::ConsumerStatus;
use crate::time::Sleep;
use application_core::BrokerError;
use application_core::clock::Timer as _;
use application_core::inbox::ports::{OffsetRange, ReadLimit, Replay};
use application_core::inbox::replay::{Bounds, Plan, ReplayBroker, Session, Stop, Tally};
use application_core::store::StoreError;
use domain_core::instant::DatabaseInstant;
use domain_core::topic::{LogTopic, TopicIdentity};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// The size of one read while a replay's records are counted for its preview.
const SCAN_LIMIT: ReadLimit = ReadLimit { records: 1_000, bytes: 1 << 20 };
/// How often a replay checks whether this process delivers its subscription.
const OWNER_INTERVAL: Duration = Duration::from_millis(500);

struct LogSession<'a> {
    logs: &'a Logs,
    live: &'a ConsumerStatus,
    destination: String,
    replay: Replay,
    /// A member of the replay's group, which still has the live consumer's inbox.
    member: Member,
}

#[async_trait::async_trait]
impl ReplayBroker for LogConsumer {
    async fn identify(&self, _: &str) -> Result<TopicIdentity, BrokerError> {
        Ok(LogTopic::identity())
    }

    fn open(&self, replay: &Replay) -> Result<Box<dyn Session + '_>, BrokerError> {
        let destination = destination_of(&replay.topic).map_err(|error| error.to_string())?;
        Ok(Box::new(LogSession {
            logs: &self.logs,
            live: &self.member.status,
            destination: destination.to_owned(),
            replay: replay.clone(),
            member: self.member.for_replay(replay),
        }))
    }
}

impl LogSession<'_> {
    /// Whether this process's live consumer has the log's only partition.
    fn owns_log(&self) -> bool {
        !self.live.partitions().is_empty()
    }

    async fn read_bounds(&self) -> Result<Bounds, StoreError> {
        let reader = &self.logs.reader;
        let begin =
            reader.offset_at(&self.destination, DatabaseInstant::from_epoch_micros(0)).await?;
        let end = self.logs.current_end(&self.destination).await?;

        let log = OffsetRange { partition: PARTITION, begin, end };
        let mut bounds = Bounds { log, since: None, until: None };
        if let Some(time) = self.replay.selection.since {
            bounds.since = Some(reader.offset_at(&self.destination, time).await?);
        }
        if let Some(time) = self.replay.selection.until {
            bounds.until = Some(reader.offset_until(&self.destination, time).await?.max(begin));
        }
        Ok(bounds)
    }
}

#[async_trait::async_trait]
impl Session for LogSession<'_> {
    async fn bounds(&self) -> Result<Vec<Bounds>, BrokerError> {
        if !self.replay.selection.includes_partition(PARTITION) {
            return Ok(Vec::new());
        }
        Ok(vec![self.read_bounds().await.map_err(|error| BrokerError::caused_by(&error))?])
    }

    async fn scan(&self, ranges: Vec<OffsetRange>, mut tally: Tally) -> Result<Tally, BrokerError> {
        for OffsetRange { begin: mut next, end, .. } in ranges {
            while next < end {
                let page = self.logs.reader.read(&self.destination, next, SCAN_LIMIT).await;
                let page = page.map_err(|error| BrokerError::caused_by(&error))?;
                if page.next == next {
                    return Err("the log has lost its end, as after a failover".to_owned().into());
                }

                let records = page.records.into_iter().filter(|record| record.offset < end);
                records.for_each(|record| tally.add(record));
                next = page.next;
            }
        }
        Ok(tally)
    }

    async fn consume(&self, plan: Arc<Plan>, mut stop: Stop<'_>) -> Result<(), BrokerError> {
        // Wait until this process owns the log, and consume only while it does.
        let until_ownership_is = async |wanted: bool| {
            while self.owns_log() != wanted {
                Sleep.sleep(OWNER_INTERVAL).await;
            }
        };
        tokio::select! {
            () = &mut stop => return Ok(()),
            () = until_ownership_is(true) => {}
        }

        let stop = async {
            tokio::select! {
                () = stop => {}
                () = until_ownership_is(false) => {}
            }
        };
        let member = Member { replay: Some(plan), ..self.member.clone() };
        member.consume(self.logs, stop).await.map_err(|error| BrokerError::caused_by(&error))
    }

    fn stall_reasons(&self) -> Vec<String> {
        self.member.status.stall_reasons()
    }

    async fn committed(&self, _: Vec<i32>) -> Result<BTreeMap<i32, i64>, BrokerError> {
        let store = &self.member.stores.checkpoints;
        store
            .replay_checkpoints(&self.replay.id)
            .await
            .map_err(|error| BrokerError::caused_by(&error))
    }

    /// Always 0, so that a replay never reports that its range has left the log. Deleting its
    /// events cancels it instead, and it passes over erased ones.
    async fn log_start(&self, _: i32) -> Result<i64, BrokerError> {
        Ok(0)
    }
}
