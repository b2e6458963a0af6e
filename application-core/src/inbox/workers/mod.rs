//! Delivers a subscription's events to workers: offers each attempt as a request, and polls for its
//! outcome. The scheduler in `consume/keyed` orders, retries and holds the events.
//!
//! Concurrent attempts share their store calls. One of them, the *leader*, makes those calls for
//! all until it has ended itself, and then the next one takes over.
//!
//! Invariant: a leader that is cancelled loses nothing, because every call may be repeated.

mod attempts;
mod suspects;

use super::consume::Observer;
use super::ports::{AttemptInfo, FailedAttempt, Received, RequestStore, Workers};
use crate::clock::{Clock, Timer};
use crate::signal::{Signal, lock};
use attempts::{Attempts, Outcome};
use domain_core::inbox::Answer;
use futures_util::future::select;
use std::future::poll_fn;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

/// One consumer's attempts in this process.
pub struct WorkerDelivery {
    workers: Arc<dyn Workers>,
    /// The handlers' time limit.
    timeout: Duration,
    clock: Arc<dyn Clock>,
    timer: Arc<dyn Timer>,
    observer: Option<Arc<dyn Observer>>,
    attempts: Mutex<Attempts>,
    /// Raised for each new attempt, and when a backlog begins.
    has_work: Signal,
}

/// An attempt's place among the others. Dropping it cancels the attempt, whose offer then expires
/// unless the partition's next owner adopts it.
struct Ticket<'a> {
    delivery: &'a WorkerDelivery,
    number: u64,
}

impl Drop for Ticket<'_> {
    fn drop(&mut self) {
        self.delivery.attempts().leave(self.number);
    }
}

impl WorkerDelivery {
    /// `timeout` is the handlers' time limit.
    pub fn new(
        workers: Arc<dyn Workers>,
        timeout: Duration,
        clock: Arc<dyn Clock>,
        timer: Arc<dyn Timer>,
    ) -> Self {
        let attempts = Mutex::new(Attempts::new(timeout, clock.now()));
        Self {
            workers,
            timeout,
            clock,
            timer,
            observer: None,
            attempts,
            has_work: Signal::default(),
        }
    }

    /// Reports how long each handler has run.
    #[must_use]
    pub fn observed_by(self, observer: Arc<dyn Observer>) -> Self {
        Self { observer: Some(observer), ..self }
    }

    /// The delivery of another consumer to the same workers, such as a replay's.
    #[must_use]
    pub fn for_other_consumer(&self) -> Self {
        let other =
            Self::new(self.workers.clone(), self.timeout, self.clock.clone(), self.timer.clone());
        Self { observer: self.observer.clone(), ..other }
    }

    /// The contracts that the workers must handle. `*` stands for all.
    pub fn contracts(&self) -> &[String] {
        self.workers.contracts()
    }

    /// Has a worker apply one event. Every call must pass the same consumer's `store`.
    ///
    /// # Errors
    /// The handler has failed or never ended, no worker is running, or the store has failed.
    pub async fn attempt(
        &self,
        store: &dyn RequestStore,
        event: &Arc<Received>,
        info: AttemptInfo,
    ) -> Result<Answer, FailedAttempt> {
        let ticket = Ticket { delivery: self, number: self.attempts().enter(event, info) };
        self.has_work.raise();

        let outcome = loop {
            match self.outcome_or_lead(&ticket).await {
                Some(outcome) => break outcome,
                None if self.attempts().has_just_polled => self.offer(store).await,
                None => self.poll(store).await,
            }
        };
        if matches!(outcome, Ok(Answer::Applied)) {
            self.workers.applied(event);
        }
        outcome
    }

    /// Says whether further events wait for the attempts in flight. Only then are their outcomes
    /// polled quickly.
    pub fn set_backlog(&self, has_backlog: bool) {
        let had_backlog = std::mem::replace(&mut self.attempts().has_backlog, has_backlog);
        if has_backlog && !had_backlog {
            self.has_work.raise();
        }
    }

    /// Waits for the attempt's outcome. Returns `None` if it is the leader instead.
    async fn outcome_or_lead(&self, ticket: &Ticket<'_>) -> Option<Outcome> {
        poll_fn(|context| self.attempts().poll(ticket.number, context)).await
    }

    /// Waits for the next poll or for new work, and then polls if that is due.
    async fn poll(&self, store: &dyn RequestStore) {
        let signals = self.has_work.count();
        if !self.attempts().has_new {
            let pause = self.attempts().pause(self.clock.now());
            select(self.has_work.changed(signals), self.timer.sleep(pause)).await;
        }

        if self.attempts().start_poll(self.clock.now()) {
            self.collect(store).await;
        }
        self.attempts().has_just_polled = true;
    }

    /// Finds the requests that have ended, and gives the next suspect its turn.
    async fn collect(&self, store: &dyn RequestStore) {
        let (numbers, requests) = self.attempts().offered();
        if !requests.is_empty() {
            let ends = store.collect(&requests).await;
            if let (Some(observer), Ok(ends)) = (&self.observer, &ends) {
                let times = ends.iter().flatten().filter_map(|ended| ended.handler_time);
                times.for_each(|time| observer.handler_ran(time));
            }
            self.attempts().collected(&numbers, ends, self.clock.now());
        }

        // A failure of this call only delays the suspects, and the next poll reports the outage.
        let awaited = self.attempts().awaited_suspect();
        let is_running = match awaited {
            Some(request) => store.is_claimed(&request).await.unwrap_or(false),
            None => false,
        };

        self.attempts().start_suspects(is_running, self.clock.now());
    }

    /// Offers the events that have no request.
    async fn offer(&self, store: &dyn RequestStore) {
        let (numbers, events) = self.attempts().start_offering();
        if events.is_empty() {
            return;
        }

        let with_request = |(event, info): (Arc<Received>, _)| {
            let request = self.workers.request(&event, info);
            (event, request)
        };
        let requests = Vec::from_iter(events.into_iter().map(with_request));
        let offers = store.offer(&requests).await;
        self.attempts().record_offers(&numbers, offers, self.clock.now());
    }

    fn attempts(&self) -> MutexGuard<'_, Attempts> {
        lock(&self.attempts)
    }
}
