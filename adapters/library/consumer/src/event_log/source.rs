//! Implements [`TopicSource`] for a *log*, a destination's events in PostgreSQL. A session waits
//! for the lease that lets one process read the log. It then delivers until it is told to stop, the
//! lease expires, or it reaches an event that only another process (a *peer*) accepts.

use super::lease::Lease;
use super::reader::Reader;
use super::{Logs, PARTITION};
use crate::attach::RETRY;
use crate::error::ConsumerError;
use crate::log::report;
use crate::member::Member;
use crate::partition::Worker;
use crate::session::Session;
use crate::shared::Shared;
use crate::source::{Commits, SourceError, SourceFactory, TopicSource};
use crate::start::Start;
use crate::sync::lock;
use crate::time::Sleep;
use application_core::clock::Timer as _;
use application_core::inbox::consume::{DeadLetters, chain};
use application_core::inbox::ports::{AssignedPartition, LogPosition};
use application_core::inbox::replay::Stop;
use application_core::jobs::ports::PartitionOffsets;
use application_core::store::StoreError;
use domain_core::instant::DatabaseInstant;
use domain_core::severity::code;
use domain_core::topic::{LogTopic, TopicIdentity};
use std::collections::BTreeMap;
use std::pin::{Pin, pin};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant, SystemTime};
use tokio::runtime::Handle;
use tokio::time::timeout;

/// How long a stopping member waits for its last checkpoint to be saved.
const SAVE_TIMEOUT: Duration = Duration::from_secs(5);

/// How often the holder checks whether it waits for another process. It is also the least time for
/// which it delivers.
const YIELD_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// How long a holder that has yielded leaves the lease to the others, which ask every second.
const YIELD_PAUSE: Duration = Duration::from_secs(3);

/// Why a session has stopped reading.
#[derive(PartialEq, Eq)]
enum End {
    Stopped,
    /// The next event has a contract that only another process accepts.
    Yielded,
}

struct LogSource {
    logs: Logs,
    destination: String,
    group: String,
}

impl SourceFactory for Logs {
    fn open(&self, member: &Member) -> Result<Box<dyn TopicSource>, SourceError> {
        let destination = destination_of(&member.topic)?.to_owned();
        Ok(Box::new(LogSource { logs: self.clone(), destination, group: member.group.clone() }))
    }
}

pub(super) fn destination_of(topic: &str) -> Result<&str, SourceError> {
    let missing = || SourceError::Missing { reason: format!("topic {topic} is not a log") };
    LogTopic::parse(topic).map(|log| log.destination).ok_or_else(missing)
}

impl Logs {
    /// The log's end, from a request that starts during the call.
    pub(super) async fn current_end(&self, destination: &str) -> Result<i64, StoreError> {
        let ends = self.reader.ends(&[destination.to_owned()]).await?;
        Ok(ends.first().copied().unwrap_or_default())
    }
}

#[async_trait::async_trait]
impl TopicSource for LogSource {
    /// A log's identity is constant, so this only checks that the database answers.
    async fn identify(&self) -> Result<(TopicIdentity, i32), SourceError> {
        self.logs.watch.end(&self.destination).await?;
        Ok((LogTopic::identity(), 1))
    }

    /// The start is always 0, because a reader passes deleted events without reporting a loss.
    async fn offsets(
        &self,
        partitions: Vec<i32>,
        _: Commits,
    ) -> Result<BTreeMap<i32, PartitionOffsets>, SourceError> {
        let end = self.logs.watch.end(&self.destination).await?;
        let offsets = |partition| (partition, PartitionOffsets { start: 0, end, commit: None });
        Ok(partitions.into_iter().map(offsets).collect())
    }

    async fn resolve_start(&self, start: &Start, _: i32) -> Result<Vec<i64>, SourceError> {
        let first = match start {
            Start::Earliest => Ok(0),
            Start::Latest => self.logs.current_end(&self.destination).await,
            Start::Time(time) => {
                self.logs.reader.offset_at(&self.destination, instant(*time)).await
            }
            Start::Group(group) => {
                let position = self.logs.reader.position(&self.destination, group).await;
                let obstacle = match position.map_err(unavailable)? {
                    Some(LogPosition::Stopped(offset)) => return Ok(vec![offset]),
                    Some(LogPosition::Moving) => "is still running; stop it",
                    None => "has never read this log; correct `start`",
                };
                let reason = format!(
                    "cannot start where subscription {group} has stopped, because it {obstacle}"
                );
                return Err(SourceError::unavailable(reason));
            }
        };
        Ok(vec![first.map_err(unavailable)?])
    }

    /// A log has no commits.
    async fn commit_start(&self, _: &[i64], _: &str) -> Result<(), SourceError> {
        Ok(())
    }

    async fn retention(&self) -> Result<Option<Duration>, SourceError> {
        let kept = self.logs.reader.retention(&self.destination, self.logs.retention).await;
        kept.map(Some).map_err(unavailable)
    }

    fn dead_letters(&self, _: &Arc<Session>) -> Option<Arc<dyn DeadLetters>> {
        None
    }

    async fn run(&self, shared: Arc<Shared>, mut stop: Stop<'_>) -> Result<(), ConsumerError> {
        let lease = Lease::new(&*self.logs.leases, &self.group);
        let end = self.run_under_lease(&lease, &shared, &mut stop).await;

        shared.session.end();
        lease.release().await;
        if matches!(end, Ok(End::Yielded)) {
            Sleep.sleep(YIELD_PAUSE).await;
        }
        end.map(drop).map_err(ConsumerError::Store)
    }
}

impl LogSource {
    /// Acquires the lease, looks up the first offset, and delivers while it renews the lease.
    async fn run_under_lease(
        &self,
        lease: &Lease<'_>,
        shared: &Arc<Shared>,
        stop: &mut Stop<'_>,
    ) -> Result<End, StoreError> {
        let start = async {
            self.report_losses(shared).await?;
            lease.acquire().await
        };
        let valid_until = tokio::select! {
            () = &mut *stop => return Ok(End::Stopped),
            acquired = start => acquired?,
        };

        let mut lease_lost = pin!(lease.keep(valid_until));
        let first = tokio::select! {
            () = &mut *stop => None,
            () = &mut lease_lost => None,
            first = resume(shared) => first,
        };
        let Some(first) = first else {
            return Ok(End::Stopped);
        };

        tracing::info!(subscription = self.group, offset = first, "reading the log");
        Ok(self.deliver(shared, first, lease_lost, stop).await)
    }

    /// A failover ends the session, so each new one checks that the database still has the events
    /// which were delivered. It retries until the database answers.
    async fn report_losses(&self, shared: &Shared) -> Result<(), StoreError> {
        let delivered = self.logs.delivered.events();
        if delivered.is_empty() || shared.replay.is_some() {
            return Ok(());
        }

        let lost = loop {
            match self.logs.losses.record_lost(&self.destination, &self.group, &delivered).await {
                Ok(lost) => break lost,
                Err(error @ StoreError::Refused { .. }) => return Err(error),
                // The poll of the logs reports an outage.
                Err(_) => Sleep.sleep(RETRY).await,
            }
        };
        if lost > 0 {
            report!(
                shared.status,
                error,
                code::UNEXPLAINED_RECORDS,
                events = lost,
                "the database has lost events that the receiver has accepted"
            );
        }
        Ok(())
    }

    /// Runs the partition's worker. After `stop` it lets the requests in flight finish, for as long
    /// as the lease is renewed.
    async fn deliver(
        &self,
        shared: &Arc<Shared>,
        first: i64,
        mut lease_lost: Pin<&mut impl Future<Output = ()>>,
        stop: &mut Stop<'_>,
    ) -> End {
        let grant = shared.ownership().assign(PARTITION);
        shared.status.assigned(PARTITION);

        let buffer: Arc<Mutex<_>> = Arc::default();
        let ready = Arc::default();
        let runtime = Handle::current();
        let worker =
            Worker::start(&runtime, Arc::clone(shared), grant, buffer.clone(), Arc::clone(&ready));
        let task = worker.abort_handle();

        let Self { logs, destination, group } = self;
        let reader = Reader { logs, destination, shared, grant, buffer: &buffer, ready: &ready };
        let finish = async {
            let end = tokio::select! {
                () = stop => End::Stopped,
                () = waits_for_peer(shared) => {
                    tracing::info!(
                        subscription = group,
                        "only another process accepts the next event; giving up the lease of the log"
                    );
                    End::Yielded
                }
                never = reader.run(first) => match never {},
            };

            // Let the worker finish its requests in flight, and save how far it got.
            let until = Instant::now() + shared.grace_period();
            let stopping = worker.stop();
            let _ = tokio::task::spawn_blocking(move || stopping.wait(until)).await;
            let _ = timeout(SAVE_TIMEOUT, shared.save_checkpoints()).await;
            end
        };

        let end = tokio::select! {
            biased;
            () = &mut lease_lost => {
                task.abort();
                tracing::info!(subscription = group, "the lease of the log has lapsed");
                End::Stopped
            }
            end = finish => end,
        };

        shared.ownership().revoke(PARTITION);
        shared.status.revoked(PARTITION);
        end
    }
}

/// Completes once the next event has a contract that only another process accepts.
async fn waits_for_peer(shared: &Shared) {
    loop {
        Sleep.sleep(YIELD_CHECK_INTERVAL).await;
        if lock(&shared.session.waiting_for_peer).contains(&PARTITION) {
            return;
        }
    }
}

/// The first offset to read. `None` if the database did not decide, so that nothing may be read.
async fn resume(shared: &Shared) -> Option<i64> {
    let assigned = [AssignedPartition { partition: PARTITION, commit: None }];
    let resumed = shared.checkpoints.resume(&assigned).await;
    let offsets = resumed.map_err(|error| shared.checkpoint_failed(error)).ok()?;

    let checkpoint = offsets.get(&PARTITION).copied().flatten();
    let range = shared.replay.as_ref().and_then(|plan| plan.range(PARTITION));
    Some(checkpoint.or(range.map(|range| range.begin)).unwrap_or(0))
}

/// No event is older than the Unix epoch.
fn instant(time: SystemTime) -> DatabaseInstant {
    let micros = time.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default().as_micros();
    DatabaseInstant::from_epoch_micros(i64::try_from(micros).unwrap_or(i64::MAX))
}

fn unavailable(error: StoreError) -> SourceError {
    SourceError::unavailable(chain(&error))
}
