//! Reports why a partition is stalled, such as an open circuit breaker or full storage, and clears
//! the report later.
//!
//! `Run` is one partition's work. `Observation::Waits` reports a stall, and an empty
//! `Observation::Applied` clears it. `Outstanding` is the store's answer to whether the partition
//! has records awaiting a retry, and whether the receiver responded to their last attempts. The
//! *receiver* is the webhook or worker that gets the events, and a `Pause` is the scheduler's
//! reason for not sending to it. Times are durations since a fixed moment.
//!
//! Invariant: a receiver's stall is reported only while the partition has a record to send. The
//! store is asked about that only during a stall, and the report stays if it does not answer.

use super::{Run, Shared};
use crate::inbox::consume::ports::Observation;
use crate::inbox::ports::{Outstanding, THROTTLED};
use crate::store::StoreError;
use domain_core::inbox::schedule::{Origin, Pause};
use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use std::task::{Context, Poll};
use std::time::Duration;

/// The shortest time between two queries.
/// The polls for stored records wake the partition often enough.
const QUERY_INTERVAL: Duration = Duration::from_secs(2);
/// A store failure counts as over if it has not recurred for this long. The retried attempt cannot
/// show that, because it may wait minutes for the receiver.
const STORE_RECOVERY_TIME: Duration = Duration::from_secs(30);

#[derive(Default)]
pub(super) struct Stall<'a> {
    /// Whether the observer has been told of a stall, which must be cleared when it ends.
    pub(super) is_reported: bool,
    /// The store's last answer, unless a retry has been scheduled since.
    outstanding: Option<Outstanding>,
    /// The running query for `outstanding`. Its success also shows that the store is available.
    query: Option<BoxFuture<'a, Result<Outstanding, StoreError>>>,
    /// The earliest time of the next query.
    next_query: Duration,
}

/// A rejected record with later records of its key behind it. Only a skip lets the open circuit
/// breaker try those.
pub(super) struct Blocker {
    pub(super) key: Vec<u8>,
    pub(super) partition: i32,
    pub(super) offset: i64,
}

impl Stall<'_> {
    /// Forgets the store's answer and the running query, which the new retry has made outdated.
    pub(super) fn retry_scheduled(&mut self) {
        (self.outstanding, self.query) = (None, None);
    }
}

impl Run<'_> {
    /// Reports the partition's stall or its end, and asks the store if that needs confirming.
    /// Returns when it must be called again, to check whether the store has recovered.
    pub(super) fn report_stall(
        &mut self,
        context: &mut Context<'_>,
        now: Duration,
    ) -> Option<Duration> {
        let keyed = self.keyed;
        let store_recovers_at = self.poll_store_recovery(context, now);
        let shared = keyed.shared();
        let pause = shared.scheduler.pause(self.assignment, now);
        let is_buffered = |origin| shared.scheduler.bytes(self.assignment, origin) > 0;
        let deferral = shared.scheduler.deferral(self.assignment);
        let has_records = (pause.is_some() || deferral.is_some())
            && (is_buffered(Origin::Fetched) || is_buffered(Origin::Stored));

        // Until the store has answered, assume that records are waiting.
        let outstanding = self.stall.outstanding.unwrap_or(Outstanding::Unanswered);
        let reason = match pause {
            Some(pause) => (has_records || outstanding != Outstanding::Nothing)
                .then(|| explain(pause, &shared)),
            None if deferral.is_some() => deferral.map(str::to_owned),
            // Otherwise only a retry whose last attempt got no response is a stall.
            None => (outstanding == Outstanding::Unanswered
                && shared.unanswered.contains(&self.assignment))
            .then(|| shared.last_failure.clone()),
        };
        drop(shared);

        // Ask the store whether records are still waiting, because an operator may have held or
        // skipped them.
        let needs_confirmation = reason.is_some() && !has_records;
        let is_store_check_due = store_recovers_at.is_some_and(|at| at <= now);
        if (needs_confirmation || is_store_check_due)
            && self.stall.query.is_none()
            && self.stall.next_query <= now
        {
            self.stall.next_query = now + QUERY_INTERVAL;
            self.stall.query = Some(keyed.retries.outstanding(self.topic, self.partition));
            context.waker().wake_by_ref();
        }

        let observer = &keyed.consume.observer;
        match &reason {
            Some(reason) => observer.observe(Observation::Waits(self.partition, reason)),
            None if self.stall.is_reported => {
                observer.observe(Observation::Applied(self.partition, &[]))
            }
            None => {}
        }

        self.stall.is_reported = reason.is_some();

        // A running query wakes the partition by itself, so it needs no timer.
        store_recovers_at
            .filter(|_| self.stall.query.is_none())
            .map(|at| at.max(self.stall.next_query))
    }

    /// Polls the running query, and clears a store failure if the query succeeds
    /// [`STORE_RECOVERY_TIME`] or more after it. Returns the time from which a remaining failure
    /// can be cleared.
    fn poll_store_recovery(
        &mut self,
        context: &mut Context<'_>,
        now: Duration,
    ) -> Option<Duration> {
        let keyed = self.keyed;
        let failed_at = keyed.shared().store_failed_at.get(&self.partition).copied();
        let mut store_recovers_at = failed_at.map(|at| at + STORE_RECOVERY_TIME);

        // A query is finished even if its stall has ended, because it may hold a connection.
        if let Some(query) = &mut self.stall.query
            && let Poll::Ready(answer) = query.poll_unpin(context)
        {
            (self.stall.outstanding, self.stall.query) = (answer.ok(), None);
            let has_succeeded = self.stall.outstanding.is_some();
            if has_succeeded && store_recovers_at.is_some_and(|at| at <= now) {
                store_recovers_at = None;
                keyed.shared().store_failed_at.remove(&self.partition);
                // Makes `report_stall` clear the store's failure, which an attempt reported.
                self.stall.is_reported = true;
            }
        }
        store_recovers_at
    }
}

fn explain(pause: Pause, shared: &Shared) -> String {
    let last_failure = &shared.last_failure;
    match pause {
        Pause::Throttled => {
            let end = shared.throttled_until.as_deref().unwrap_or("its end");
            format!(
                "{THROTTLED} ({last_failure}); delivery resumes automatically at {end}, \
                 or sooner if you pause and then unpause the subscription"
            )
        }
        Pause::CircuitOpen if shared.is_rejecting => match &shared.blocker {
            Some(Blocker { partition, offset, .. }) => format!(
                "the circuit breaker is open ({last_failure}); fix the receiver or, if it is right \
                 to reject these events, skip the record at offset {offset} of partition \
                 {partition} so that the next event of its key is sent \
                 (`countersign inbox list --retrying`, then `countersign inbox skip`)"
            ),
            None => format!(
                "the circuit breaker is open ({last_failure}); fix the receiver if it should \
                 accept these events. Delivery resumes automatically once it accepts any event"
            ),
        },
        Pause::CircuitOpen => format!(
            "the circuit breaker is open ({last_failure}); \
             delivery resumes automatically once that is fixed"
        ),
        Pause::StorageFull => "the limit of stored records is reached; fix the receiver or \
                               resolve held records (`countersign inbox list`)"
            .to_owned(),
    }
}
