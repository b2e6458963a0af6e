//! The executor's background work: receiving results, polling the stores, and advancing operations.

use super::cache::Home;
use super::executor::POLL;
use super::ports::{Disposition, ListFilter, Source};
use super::results::Route;
use super::signal::lock;
use super::{Error, Event, Executor};
use futures_util::future::{Either, join, join_all, select};
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt as _, StreamExt as _};
use std::collections::{BTreeMap, BTreeSet};
use std::pin::pin;
use std::time::Duration;

/// The operations that are advanced concurrently.
const CONCURRENCY: usize = 64;
/// The largest batch of results.
const BATCH: usize = 1024;
/// How long a due operation is left to the executor that took it.
const POSTPONE_MS: u64 = 1_000;
/// The pause after a failure.
const BACKOFF: Duration = Duration::from_secs(1);
const POLLS_PER_PURGE: u64 = 600;
const PAGE: u32 = 500;
/// The longest time that a settled operation stays in memory.
const MEMORY_RETENTION: Duration = Duration::from_secs(3600);

impl Executor {
    /// Receives results and advances operations for ever. Failures go to the observer and are
    /// retried. Dropping the future at any point loses no durable work.
    pub async fn run(&self) {
        self.run_until(std::future::pending()).await;
    }

    /// Like [`run`](Self::run), but returns after `stop`, once the work in progress is recorded.
    pub async fn run_until(&self, stop: impl Future<Output = ()> + Send) {
        let stop = stop.shared();
        let mut sources: BTreeMap<Source, Vec<Route<'_>>> = BTreeMap::new();
        for route in self.routes() {
            sources.entry(route.source()).or_default().push(route);
            // A consumer that only in-memory interactions declare is emptied, so that its stream can be.
            if let Some(consumer) = &route.receiver.consumer {
                sources
                    .entry(Source::Consumer(consumer.clone()))
                    .or_default();
            }
        }
        let mut receivers = Vec::new();
        for (source, routes) in &sources {
            receivers.push(self.receive(source, routes, stop.clone()));
        }
        let pollers = join(
            self.poll(Home::Memory, stop.clone()),
            self.poll(Home::Durable, stop),
        );
        self.schedule(join(join_all(receivers), pollers).map(drop))
            .await;
    }

    /// Advances woken operations until `producers` has ended and nothing is left.
    async fn schedule(&self, producers: impl Future<Output = ()>) {
        let mut producers = pin!(producers.fuse());
        let mut running = FuturesUnordered::new();
        let mut active = BTreeSet::new();
        let (mut stopping, mut flushed) = (false, false);
        loop {
            let woken = self.wakeup.changed(self.wakeup.count());
            lock(&self.woken).retain(|key| {
                let starts = active.len() < CONCURRENCY && active.insert(key.clone());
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
                if std::mem::replace(&mut flushed, true) {
                    return;
                }
                self.cache
                    .sweep()
                    .into_iter()
                    .for_each(|key| self.wake(key));
                continue;
            }
            let finished = match running.is_empty() {
                true => Either::Left(std::future::pending()),
                false => Either::Right(running.next()),
            };
            match select(select(finished, &mut producers), woken).await {
                Either::Left((Either::Left((Some(key), _)), _)) => drop(active.remove(&key)),
                Either::Left((Either::Right(_), _)) => stopping = true,
                _ => {}
            }
        }
    }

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
    ) -> Result<(), crate::Cause> {
        let Some(subscription) = unless(&mut stop, self.setup.transport.subscribe(source)).await
        else {
            return Ok(());
        };
        let mut subscription = subscription?;
        lock(&self.subscribed).insert(source.clone());
        self.wakeup.raise();
        while let Some(batch) = unless(&mut stop, subscription.next(BATCH)).await {
            let batch = batch?;
            let dispositions = match routes {
                [] => vec![Disposition::Acknowledge; batch.len()],
                _ => self.admit_batch(routes, &batch).await,
            };
            subscription.settle(&dispositions).await?;
            // Fetching during a store outage would use up the consumer's `max_deliver`.
            let deferred = matches!(source, Source::Consumer(_))
                && dispositions
                    .iter()
                    .any(|it| *it != Disposition::Acknowledge);
            while deferred && self.setup.store.load("", 0).await.is_err() {
                if self.pause(BACKOFF, &mut stop).await.is_none() {
                    return Ok(());
                }
            }
        }
        Ok(())
    }

    async fn poll(&self, home: Home, mut stop: impl Future<Output = ()> + Unpin) {
        let mut policies = Vec::new();
        let mut next_purge = 0;
        for round in 0.. {
            let polled = async {
                self.wake_due(home).await?;
                let authorizers = self.setup.adapters.authorizers.values();
                let current: Vec<_> = authorizers
                    .map(|authorizer| authorizer.revision())
                    .collect();
                if current != policies {
                    self.wake_unsettled(home).await?;
                    policies = current;
                }
                if round >= next_purge {
                    next_purge = round + POLLS_PER_PURGE;
                    if self.purge(home).await? == u64::from(PAGE) {
                        next_purge = round;
                    }
                }
                Ok(())
            };
            let pause = polled.await.map_or_else(
                |error| {
                    self.observe(Event::Failed(&error));
                    BACKOFF
                },
                |()| POLL,
            );
            if self.pause(pause, &mut stop).await.is_none() {
                return;
            }
        }
    }

    async fn wake_due(&self, home: Home) -> Result<(), Error> {
        let room = (4 * CONCURRENCY).saturating_sub(lock(&self.woken).len());
        let digest = &self.setup.contract.closure_digest;
        let due = self
            .store(home)
            .take_due(digest, u32::try_from(room).unwrap_or(0), POSTPONE_MS)
            .await?;
        due.into_iter().for_each(|id| self.wake((home, id)));
        let unrecorded = self.cache.sweep().into_iter().filter(|key| key.0 == home);
        unrecorded.for_each(|key| self.wake(key));
        Ok(())
    }

    /// Has every unsettled operation checked against a changed authorization policy.
    async fn wake_unsettled(&self, home: Home) -> Result<(), Error> {
        let mut filter = ListFilter {
            unsettled: true,
            limit: PAGE,
            ..ListFilter::default()
        };
        loop {
            let page = self.store(home).list(&filter).await?;
            let Some(last) = page.last() else {
                return Ok(());
            };
            filter.after = Some((last.created_ms, last.id.clone()));
            let ours = page
                .into_iter()
                .filter(|row| row.closure_digest == self.setup.contract.closure_digest);
            ours.for_each(|row| self.wake((home, row.id)));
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
    async fn pause(
        &self,
        time: Duration,
        stop: &mut (impl Future<Output = ()> + Unpin),
    ) -> Option<()> {
        unless(stop, self.setup.timer.sleep(time)).await
    }
}

/// The output of `work`, or `None` if `stop` ends first.
async fn unless<T>(
    stop: &mut (impl Future<Output = ()> + Unpin),
    work: impl Future<Output = T> + Unpin,
) -> Option<T> {
    match select(stop, work).await {
        Either::Left(_) => None,
        Either::Right((output, _)) => Some(output),
    }
}
