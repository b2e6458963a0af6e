//! The executor's main loop: receives results, polls the stores for due operations, and advances
//! them. `Home` selects the in-memory or the durable store. Loading the empty id only probes a
//! store and reads its clock. To *wake* an operation is to queue it for the scheduler.

use super::cache::{Home, Key};
use super::contain::catch_panic;
use super::executor::POLL;
use super::ports::{Disposition, ListFilter, Source};
use super::results::Route;
use super::{Error, Event, Executor};
use application_core::signal::lock;
use application_core::stop::{Stopped, with_stop};
use futures_util::future::{Either, join, join_all, select};
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt as _, StreamExt as _};
use std::collections::{BTreeMap, BTreeSet};
use std::pin::pin;
use std::time::Duration;

/// The operations that are advanced concurrently, apart from those that wait for a reply.
const CONCURRENCY: usize = 64;
/// The largest batch of results.
const BATCH: usize = 1024;
/// Taking a due operation postpones it by this long, so that other executors do not take it too.
const POSTPONE_MS: u64 = 1_000;
/// The pause after a failure.
pub(super) const BACKOFF: Duration = Duration::from_secs(1);
/// How long a pull request may take to end at shutdown.
const LAST_PULL: Duration = Duration::from_secs(3);
/// How long another version's operation may stay due before that is reported.
const ORPHANED_MS: u64 = 60_000;
/// The polls between purges, and between reviews of the unsettled operations: about a minute.
const POLLS_PER_PURGE: u64 = 600;
/// The poll interval of an executor that leaves due operations to others.
const YIELDING_POLL: Duration = POLL.saturating_mul(5);
/// A poll takes due operations only until this many wait for the scheduler.
const MAX_WOKEN: usize = 4 * CONCURRENCY;
/// The operations that one call lists or purges.
const PAGE: u32 = 500;
/// The longest time that a settled operation stays in memory.
const MEMORY_RETENTION: Duration = Duration::from_secs(3600);

/// While it exists, an operation that waits for a reply does not count towards `CONCURRENCY`.
pub(super) struct ReleasedSlot<'a> {
    executor: &'a Executor,
    key: &'a Key,
}

impl Drop for ReleasedSlot<'_> {
    fn drop(&mut self) {
        lock(&self.executor.awaiting_reply).remove(self.key);
    }
}

impl Executor {
    /// Receives results and advances operations for ever. Failures go to the observer and are
    /// retried. Dropping the future at any point loses no durable work.
    pub async fn run(&self) {
        self.run_until(std::future::pending()).await;
    }

    /// Like [`run`](Self::run), but returns after `stop`, once the work in progress is recorded.
    /// That includes the requests and in-memory interactions in flight, so allow
    /// [`shutdown_timeout`](Self::shutdown_timeout). Their next steps are left to other executors.
    pub async fn run_until(&self, stop: impl Future<Output = ()> + Send) {
        with_stop(stop, |stopped| self.run_and_drain(stopped)).await;
    }

    /// Runs the receivers, the rereads of lost results, the pollers and the scheduler. After
    /// `stop`, it *drains*: it waits for the work that only this process can finish.
    async fn run_and_drain(&self, stop: Stopped) {
        self.lifecycle.set_draining(false);
        let stop = stop.map(|()| self.lifecycle.set_draining(true));
        let stop = stop.boxed().shared();

        // In-memory interactions need their subscriptions and their timers until they are complete.
        let drained = stop.clone().then(|()| self.drain()).boxed().shared();
        let mut sources: BTreeMap<Source, Vec<Route<'_>>> = BTreeMap::new();
        for route in self.routes() {
            sources.entry(route.source()).or_default().push(route);
            // Read the consumer even if no route uses it, so that its messages can leave the
            // stream.
            if let Some(consumer) = &route.receiver.consumer {
                sources.entry(Source::Consumer(consumer.clone())).or_default();
            }
        }

        let mut receivers = Vec::new();
        for (source, routes) in &sources {
            let stop = match source {
                Source::Core(_) => drained.clone(),
                Source::Consumer(_) => stop.clone(),
            };
            receivers.push(self.receive(source, routes, stop));
        }

        let mut rereads = Vec::new();
        for name in self.setup.contract.interactions.keys() {
            rereads.push(self.serve_rereads(name, stop.clone()));
        }

        let pollers = join(self.poll(Home::Memory, drained), self.poll(Home::Durable, stop));
        let readers = join(join_all(receivers), join_all(rereads));
        self.schedule(join(readers, pollers).map(drop)).await;
    }

    pub(super) fn release_slot<'a>(&'a self, key: &'a Key) -> ReleasedSlot<'a> {
        lock(&self.awaiting_reply).insert(key.clone());
        self.wakeup.raise();
        ReleasedSlot { executor: self, key }
    }

    /// Advances woken operations, until the receivers and pollers in `producers` have ended and no
    /// work is left.
    async fn schedule(&self, producers: impl Future<Output = ()>) {
        let mut producers = pin!(producers.fuse());
        let mut running = FuturesUnordered::new();
        let mut active = BTreeSet::new();
        let mut stopping = false;
        let mut flushed = false;
        loop {
            // Start the woken operations for which there is room. One that is already running
            // stays queued, so that it runs again afterwards.
            let woken = self.wakeup.changed(self.wakeup.count());
            lock(&self.woken).retain(|key| {
                let awaiting = lock(&self.awaiting_reply);
                if awaiting.contains(key) {
                    // The operation reads its record again after the reply.
                    return false;
                }

                let starts =
                    active.len() < CONCURRENCY + awaiting.len() && active.insert(key.clone());
                if starts {
                    let key = key.clone();
                    running.push(async move {
                        self.advance_or_report(&key).await;
                        key
                    });
                }
                !starts
            });

            if stopping && running.is_empty() {
                if flushed {
                    return;
                }
                // One last round stores the publish outcomes that are still only in memory.
                flushed = true;
                self.cache.sweep().into_iter().for_each(|key| self.wake(key));
                continue;
            }

            let finished = if running.is_empty() {
                Either::Left(std::future::pending())
            } else {
                Either::Right(running.next())
            };
            match select(select(finished, &mut producers), woken).await {
                // An operation has been advanced.
                Either::Left((Either::Left((Some(key), _)), _)) => drop(active.remove(&key)),
                // The producers have ended.
                Either::Left((Either::Right(_), _)) => stopping = true,
                // An operation was woken, or a slot was released.
                _ => {}
            }
        }
    }

    /// Receives from one source until `stop`, and subscribes again after each error.
    async fn receive(
        &self,
        source: &Source,
        routes: &[Route<'_>],
        mut stop: impl Future<Output = ()> + Clone + Unpin,
    ) {
        loop {
            let received = self.receive_until_error(source, routes, stop.clone()).await;
            lock(&self.subscribed).remove(source);
            let Err(cause) = received else { return };

            let from = match source {
                Source::Core(filter) => format!("subject {filter}"),
                Source::Consumer(consumer) => {
                    format!("consumer {} of stream {}", consumer.name, consumer.stream)
                }
            };
            self.observe(Event::Failed(&Error::Unavailable(format!(
                "cannot receive from {from}: {cause}"
            ))));

            if self.pause(BACKOFF, &mut stop).await.is_none() {
                return;
            }
        }
    }

    async fn receive_until_error(
        &self,
        source: &Source,
        routes: &[Route<'_>],
        mut stop: impl Future<Output = ()> + Unpin,
    ) -> Result<(), application_core::Cause> {
        let Some(subscription) = unless(&mut stop, self.setup.transport.subscribe(source)).await
        else {
            return Ok(());
        };

        let mut subscription = subscription?;
        lock(&self.subscribed).insert(source.clone());
        self.wakeup.raise();

        loop {
            let mut next = subscription.next(BATCH);
            let (batch, stopping) = match (unless(&mut stop, &mut next).await, source) {
                // A message that is delivered to an abandoned pull would wait for `ack_wait`.
                (None, Source::Consumer(_)) => {
                    let mut limit = self.setup.timer.sleep(LAST_PULL);
                    (unless(&mut limit, &mut next).await, true)
                }
                (batch, _) => (batch, false),
            };
            drop(next);

            let batch = match batch {
                Some(Ok(batch)) => batch,
                Some(Err(cause)) if !stopping => return Err(cause),
                Some(Err(_)) | None => return Ok(()),
            };

            let dispositions = match routes {
                [] => vec![Disposition::Acknowledge; batch.len()],
                _ => self.admit_batch(routes, &batch).await,
            };
            let settled = subscription.settle(&dispositions).await;
            if stopping {
                return Ok(());
            }

            settled?;
            // Fetching during a store outage would use up the consumer's `max_deliver`.
            let deferred = matches!(source, Source::Consumer(_))
                && dispositions.iter().any(|disposition| *disposition != Disposition::Acknowledge);
            while deferred && self.setup.store.load("", 0).await.is_err() {
                if self.pause(BACKOFF, &mut stop).await.is_none() {
                    return Ok(());
                }
            }
        }
    }

    /// Wakes a store's due operations at each poll. Less often, it reviews the unsettled ones and
    /// purges old ones.
    async fn poll(&self, home: Home, mut stop: impl Future<Output = ()> + Unpin) {
        let mut policies = Vec::new();
        let mut next_purge = 0;
        for round in 0.. {
            let polled = async {
                self.wake_due(home).await?;

                let current = self.policy_revisions();
                let policy_changed = current != policies;
                if policy_changed || round % POLLS_PER_PURGE == 0 {
                    self.review_unsettled(home, policy_changed).await?;
                    policies = current;
                }

                if round >= next_purge {
                    next_purge = round + POLLS_PER_PURGE;
                    // After a full page there may be more, so purge again at the next poll.
                    if self.purge(home).await? == u64::from(PAGE) {
                        next_purge = round;
                    }
                }
                Ok::<(), Error>(())
            };

            let pause = match polled.await {
                Ok(()) if self.yields(home) => YIELDING_POLL,
                Ok(()) => POLL,
                Err(error) => {
                    self.observe(Event::Failed(&error));
                    BACKOFF
                }
            };
            if self.pause(pause, &mut stop).await.is_none() {
                return;
            }
        }
    }

    /// Each authorizer's policy revision, if it reports one. The outer `None` stands for a panic.
    fn policy_revisions(&self) -> Vec<Option<Option<String>>> {
        let authorizers = self.setup.adapters.authorizers.values();
        authorizers
            .map(|authorizer| catch_panic("authorizer", || authorizer.revision()).ok())
            .collect()
    }

    /// Whether to poll less often and leave due operations visible to others. A short-lived
    /// executor, which exits with its own operations, skips some steps of the others.
    fn yields(&self, home: Home) -> bool {
        home == Home::Durable && self.lifecycle.is_short_lived()
    }

    async fn wake_due(&self, home: Home) -> Result<(), Error> {
        let postpone_ms = if self.yields(home) { 0 } else { POSTPONE_MS };
        let room = MAX_WOKEN.saturating_sub(lock(&self.woken).len());
        let digest = &self.setup.contract.closure_digest;
        let due = self
            .store(home)
            .take_due(digest, u32::try_from(room).unwrap_or(0), postpone_ms)
            .await?;
        due.into_iter().for_each(|id| self.wake(Key { home, id }));

        let unrecorded = self.cache.sweep().into_iter().filter(|key| key.home == home);
        unrecorded.for_each(|key| self.wake(key));
        Ok(())
    }

    /// Reports one overdue operation that was started under other contract files. If the
    /// authorization policy has changed, wakes this version's operations to be checked against it.
    async fn review_unsettled(&self, home: Home, policy_changed: bool) -> Result<(), Error> {
        let now_ms = self.store(home).load("", 0).await?.now_ms;
        let mut reported = false;
        let mut filter = ListFilter { unsettled: true, limit: PAGE, ..ListFilter::default() };
        loop {
            let page = self.store(home).list(&filter).await?;
            let Some(last) = page.last() else {
                return Ok(());
            };

            filter.after = Some((last.created_ms, last.id.clone()));
            for row in page {
                let ours = row.closure_digest == self.setup.contract.closure_digest;
                let overdue = row.due_ms.is_some_and(|due| due + ORPHANED_MS < now_ms);
                if ours && policy_changed {
                    self.wake(Key { home, id: row.id });
                } else if !ours && overdue && !reported {
                    reported = true;
                    self.observe(Event::Failed(&Error::ContractChanged(row.id)));
                }
            }
        }
    }

    async fn purge(&self, home: Home) -> Result<u64, Error> {
        let retention = match home {
            Home::Memory => self.setup.retention.min(MEMORY_RETENTION),
            Home::Durable => self.setup.retention,
        };
        let age_ms = u64::try_from(retention.as_millis()).unwrap_or(u64::MAX);
        Ok(self.store(home).purge(age_ms, PAGE).await?)
    }

    /// Sleeps; `None` if the executor is stopping.
    pub(super) async fn pause(
        &self,
        time: Duration,
        stop: &mut (impl Future<Output = ()> + Unpin),
    ) -> Option<()> {
        unless(stop, self.setup.timer.sleep(time)).await
    }
}

/// The output of `work`, or `None` if `stop` ends first.
pub(super) async fn unless<T>(
    stop: &mut (impl Future<Output = ()> + Unpin),
    work: impl Future<Output = T> + Unpin,
) -> Option<T> {
    match select(stop, work).await {
        Either::Left(_) => None,
        Either::Right((output, _)) => Some(output),
    }
}
