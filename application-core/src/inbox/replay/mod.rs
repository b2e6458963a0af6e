//! Replays: a consumer processes part of a topic again, in a consumer group of its own.
//!
//! A requested replay is first *counted*, which fixes its offset ranges (its `parts`) and lets an
//! operator review it. Once the operator has started it, the consumer's processes run it.
//!
//! Invariant: a replay processes the offset ranges that were counted, whichever members take part,
//! and leaves the live group's offsets alone. It never guesses a replacement for offsets that the
//! topic has lost.

mod count;
mod plan;
mod port;

use crate::BrokerError;
use crate::inbox::ports::ReplayStore;
pub use count::Tally;
pub use plan::Plan;
pub use port::{Bounds, Observation, ReplayBroker, ReplayObserver, Session, Stop};

use crate::clock::{Clock, Timer};
use crate::inbox::consume::{Reader, chain};
use crate::inbox::ports::{OffsetRange, Replay, ReplayReport};
use crate::store::StoreError;
use domain_core::identity::CommandId;
use domain_core::topic::TopicIdentity;
use futures_util::future::join;
use plan::Selector;
use std::sync::Arc;
use std::time::Duration;

/// How often requests are polled and progress is reported.
const POLL_INTERVAL: Duration = Duration::from_secs(2);

/// Counts and runs the replays that operators request for one consumer.
pub struct Replays<'a> {
    /// Stores the requests and their progress.
    pub store: &'a dyn ReplayStore,
    /// Reads the topics.
    pub broker: &'a dyn ReplayBroker,
    /// The consumer's topic, and its dead-letter topic if it has one.
    pub topics: Vec<&'a str>,
    /// Decodes records.
    pub reader: Arc<Reader>,
    /// The clock of the rate limit.
    pub clock: Arc<dyn Clock>,
    /// The timer for polls.
    pub timer: &'a dyn Timer,
    /// Receives observations for the log.
    pub observer: &'a dyn ReplayObserver,
}

/// The stage that a replay is in.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Stage {
    /// Its events are being counted.
    Counting,
    /// Its events are being processed.
    Running,
}

/// Why a replay could not be counted or run.
#[derive(Debug, thiserror::Error)]
pub enum ReplayError {
    #[error(transparent)]
    Broker(#[from] BrokerError),
    #[error("the topic was replaced, so the counted offsets are lost; request a new replay")]
    TopicReplaced,
    #[error("{}", chain(.0))]
    Store(#[from] StoreError),
}

impl Replays<'_> {
    /// Serves requests until the future is dropped.
    /// A long count and a long replay do not delay each other.
    ///
    /// Store errors while polling are not reported, because the live consumer meets and reports the
    /// same ones.
    pub async fn run(&self) -> ! {
        join(self.count_requests(), self.run_requests()).await.0
    }

    async fn count_requests(&self) -> ! {
        loop {
            if let Ok(Some(replay)) = self.store.uncounted(&self.topics).await {
                let report = self.count(&replay).await.unwrap_or_else(|error| {
                    ReplayReport::Uncounted(format!(
                        "the replay's events could not be counted; retrying: {error}"
                    ))
                });
                // If the report is lost, the replay is counted again.
                let _ = self.store.report(&replay.id, &report).await;
            }
            self.timer.sleep(POLL_INTERVAL).await;
        }
    }

    async fn run_requests(&self) -> ! {
        loop {
            if let Ok(Some(replay)) = self.store.running(&self.topics).await
                && let Some(ranges) = &replay.parts
                && let Err(error) = self.execute(&replay, ranges).await
            {
                self.observer.observe(Observation::Failed(&replay.id, &error.to_string()));
            }
            self.timer.sleep(POLL_INTERVAL).await;
        }
    }

    async fn count(&self, replay: &Replay) -> Result<ReplayReport, ReplayError> {
        let observed = self.broker.identify(&replay.topic).await?;
        pin_topic(self.store, &replay.id, &observed, Stage::Counting).await?;
        let selector = self.selector(replay).await?;
        count::count(self.store, &*self.broker.open(replay)?, replay, selector).await
    }

    /// Consumes as a member of the replay's group until the replay finishes, is paused or is
    /// cancelled.
    async fn execute(&self, replay: &Replay, ranges: &[OffsetRange]) -> Result<(), ReplayError> {
        let selector = self.selector(replay).await?;
        let plan = Plan::new(replay, ranges, selector, Arc::clone(&self.clock));
        let session = self.broker.open(replay)?;
        self.observer.observe(Observation::Started(&replay.id));
        let stop = Box::pin(self.report_until_over(replay, ranges, &*session));
        Ok(session.consume(Arc::new(plan), stop).await?)
    }

    /// Reports progress at each poll, until the replay finishes or is no longer the running one.
    async fn report_until_over(
        &self,
        replay: &Replay,
        ranges: &[OffsetRange],
        session: &dyn Session,
    ) {
        loop {
            self.timer.sleep(POLL_INTERVAL).await;
            if let Ok(report) = progress(session, &replay.topic, ranges).await {
                // The next report replaces a lost one.
                let _ = self.store.report(&replay.id, &report).await;
            }
            match self.store.running(&self.topics).await {
                Ok(Some(current)) if current.id == replay.id && !current.is_finished => {}
                Ok(Some(current)) if current.id == replay.id => {
                    match self.finish(replay, session).await {
                        Ok(()) => return,
                        Err(error) => self
                            .observer
                            .observe(Observation::Failed(&replay.id, &error.to_string())),
                    }
                }
                // The replay was paused or cancelled, or another member has finished it.
                Ok(_) => return,
                // Ask again at the next poll.
                Err(_) => {}
            }
        }
    }

    /// Reads the replay's ranges once more to count what became of its events, and reports that as
    /// its result.
    async fn finish(&self, replay: &Replay, session: &dyn Session) -> Result<(), ReplayError> {
        let selector = self.selector(replay).await?;
        let result = count::result(self.store, session, replay, selector).await?;
        Ok(self.store.report(&replay.id, &result).await?)
    }

    async fn selector(&self, replay: &Replay) -> Result<Selector, StoreError> {
        Ok(Selector {
            selection: replay.selection.clone(),
            filter: self.store.replay_filter(&replay.id).await?,
            reader: Arc::clone(&self.reader),
        })
    }
}

/// Ties a replay to the observed topic id and cluster, or cancels it if the topic was replaced
/// after the count.
///
/// # Errors
/// The replay was cancelled, or the store failed. In both cases the topic must not be read.
pub async fn pin_topic(
    store: &dyn ReplayStore,
    id: &CommandId,
    observed: &TopicIdentity,
    stage: Stage,
) -> Result<(), ReplayError> {
    let pinned = store.pin_replay(id, observed).await?;
    if pinned.change_to(observed).is_none() {
        return Ok(());
    }

    let error = ReplayError::TopicReplaced;
    let lost = ReplayReport::Lost { running: stage == Stage::Running, what: error.to_string() };
    store.report(id, &lost).await?;
    Err(error)
}

/// Measures the offsets that the group has left.
/// If it is stalled, also checks that its next records still exist.
async fn progress(
    session: &dyn Session,
    topic: &str,
    ranges: &[OffsetRange],
) -> Result<ReplayReport, ReplayError> {
    let reasons = session.stall_reasons();
    let problem = (!reasons.is_empty()).then(|| reasons.join("; "));
    let partitions = ranges.iter().map(|range| range.partition).collect();
    let committed = session.committed(partitions).await?;

    let mut records = 0;
    for range in ranges {
        let next = committed.get(&range.partition);
        let next = next.map_or(range.begin, |next| (*next).clamp(range.begin, range.end));
        if problem.is_some() && next < range.end {
            let start = session.log_start(range.partition).await?;
            if next < start {
                return Ok(truncated(topic, range.partition, start, Stage::Running));
            }
        }
        records += (range.end - next).unsigned_abs();
    }
    Ok(ReplayReport::Left { records, problem })
}

/// The report that cancels a replay because the partition no longer has the offsets before `start`.
fn truncated(topic: &str, partition: i32, start: i64, stage: Stage) -> ReplayReport {
    ReplayReport::Lost {
        running: stage == Stage::Running,
        what: format!(
            "partition {partition} of {topic} begins at offset {start}, so earlier records are lost; \
             request a replay from that offset"
        ),
    }
}
