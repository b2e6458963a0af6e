//! Commits the relay's queued lane writes (open, settle, fail, park) together, then sends the
//! batches that they opened.
//!
//! `Open` records the intent to send a batch, `Settle` records its result, `Trouble` marks an event
//! as failed, and `Park` sets events aside behind a failed one. A write is *fenced* if the worker
//! has lost the lane's lease, and *stale* if the lane's *revision*, its version, has changed since
//! the fetch. The *routes* are the destinations and the cluster that the worker can send to.
//!
//! Invariant: a write is retried unchanged until the store answers, so the outcome of a commit is
//! never guessed.

use super::{Observation, Outcome, STORE_RETRY, Worker};
use crate::relay::Times;
use crate::relay::id::{BatchId, LaneId};
use crate::relay::lane::{InFlightBatch, LaneEvent, Prefetched};
use crate::relay::ports::{
    Batch, BatchOutcome, LaneWrite, OutboxEvent, PublishResult, Revision, Routes, WriteOutcome,
};
use crate::store::StoreError;
use crate::wire::WireRecords;
use domain_core::failure::{Certainty, Failure, FailureClass};
use domain_core::instant::MonotonicInstant;
use futures_util::FutureExt as _;
use std::sync::Arc;
use std::time::Duration;

/// The action that follows an entry's commit.
pub(super) enum FollowUp {
    None,
    Send(Prepared),
    /// Reports the acknowledged events. `times.record` is measured from `answered_at`.
    ReportRecorded {
        times: Times,
        answered_at: MonotonicInstant,
    },
    /// Reports the failed event with this id.
    ReportFailure(String),
}

/// A batch that is sent once its `Open` entry has committed.
pub(super) struct Prepared {
    pub(super) id: BatchId,
    pub(super) revision: Revision,
    pub(super) events: Arc<Vec<OutboxEvent>>,
    pub(super) records: WireRecords,
    pub(super) prefetched: Option<Prefetched>,
    /// The age of its oldest event at `fetched_at`.
    pub(super) age: Duration,
    pub(super) fetched_at: MonotonicInstant,
    /// The routes for which its lane was granted.
    pub(super) routes: Option<Arc<Routes>>,
}

/// How the store's answers were obtained.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Commit {
    Confirmed,
    /// An attempt had an unknown outcome, so the entries may have committed some time before the
    /// answer.
    Repeated,
}

impl Worker<'_> {
    /// Writes the queued entries and runs their follow-ups. Returns whether any entry committed.
    pub(super) async fn flush(&mut self) -> bool {
        if self.queued.is_empty() {
            return false;
        }

        let (entries, follow_ups): (Vec<_>, Vec<_>) = self.queued.drain(..).unzip();
        let mut commit = Commit::Confirmed;
        let answers = self.write_until_answered(&entries, &mut commit).await;

        // A log's batch is opened and settled in one write. If its opening is stale, the store keeps
        // the settlement only as history, and the events stay pending.
        let stale_batches: Vec<_> = (entries.iter().zip(&answers))
            .filter_map(|pair| match pair {
                (LaneWrite::Open { batch_id, .. }, WriteOutcome::Stale) => Some(*batch_id),
                _ => None,
            })
            .collect();

        let mut progressed = false;
        let now = self.now();
        for ((entry, follow_up), written) in entries.into_iter().zip(follow_ups).zip(answers) {
            let id = LaneId(entry.lane());
            let is_first_of_two =
                matches!((&entry, &follow_up), (LaneWrite::Open { .. }, FollowUp::None));
            if let Some(lane) = self.lanes.get_mut(&id) {
                lane.writes_answered();
                if matches!(entry, LaneWrite::Trouble { .. }) {
                    lane.on(LaneEvent::FailureWritten);
                }
                if written == WriteOutcome::Fenced && !is_first_of_two {
                    lane.on(LaneEvent::LeaseLost);
                    // Renew the lease at once, to learn which lanes the worker still has.
                    self.renew_at = None;
                    self.report(Observation::LeaseLapsed(id.0));
                }
            }

            // The first attempt may have opened the batch, which must then be settled.
            let maybe_open = commit == Commit::Repeated
                && written == WriteOutcome::Fenced
                && matches!(follow_up, FollowUp::Send(_));
            let is_void = matches!(&entry, LaneWrite::Settle { batch_id, .. } if stale_batches.contains(batch_id));
            if is_void || (written != WriteOutcome::Done && !maybe_open) {
                continue;
            }

            progressed = true;
            self.run_follow_up(entry, follow_up, commit, now);
        }
        progressed
    }

    /// Sends the batch, or makes the report, that was waiting for an entry's commit.
    fn run_follow_up(
        &mut self,
        entry: LaneWrite,
        follow_up: FollowUp,
        commit: Commit,
        now: MonotonicInstant,
    ) {
        let id = LaneId(entry.lane());
        match (entry, follow_up) {
            (_, FollowUp::Send(prepared)) => self.send(id, prepared, commit, now),
            (
                LaneWrite::Settle { positions, .. },
                FollowUp::ReportRecorded { mut times, answered_at },
            ) if !positions.is_empty() => {
                times.record = answered_at.until(now);
                self.report(Observation::Recorded { lane: id.0, events: positions.len(), times });
            }
            (LaneWrite::Trouble { state, failure, .. }, FollowUp::ReportFailure(event_id)) => {
                if let Some(lane) = self.lanes.get(&id) {
                    self.report(Observation::Trouble {
                        lane: lane.lane.clone(),
                        event_id,
                        state,
                        failure,
                    });
                }
            }
            _ => {}
        }
    }

    /// Repeats the write until the store answers, and returns one outcome for each entry. Sets
    /// `commit` to `Repeated` if an attempt's outcome was unknown.
    async fn write_until_answered(
        &mut self,
        entries: &[LaneWrite],
        commit: &mut Commit,
    ) -> Vec<WriteOutcome> {
        loop {
            let write = self.relay.store.write(self.relay.token, entries);
            match self.liveness.call(write).await {
                Ok(answers) => {
                    self.store_succeeded();
                    return answers;
                }
                // An entry that the store always rejects must not block the others.
                Err(StoreError::Refused { .. }) if entries.len() > 1 => {
                    let mut answers = Vec::with_capacity(entries.len());
                    for entry in entries.chunks(1) {
                        answers.extend(Box::pin(self.write_until_answered(entry, commit)).await);
                    }
                    return answers;
                }
                // Back the lane off, and treat the entry as not applied, so that it fetches again.
                Err(error @ StoreError::Refused { .. }) => {
                    self.store_failed(&error);
                    for entry in entries {
                        let class = FailureClass::Unknown;
                        let reason = error.to_string();
                        let failure = Failure::new(Certainty::NotAccepted, class, reason);
                        self.fail(LaneId(entry.lane()), failure);
                    }
                    return vec![WriteOutcome::Stale; entries.len()];
                }
                Err(error) => {
                    if matches!(error, StoreError::OutcomeUnknown { .. }) {
                        *commit = Commit::Repeated;
                    }
                    self.store_failed(&error);
                    self.relay.timer.sleep(STORE_RETRY).await;
                    self.renew().await;
                }
            }
        }
    }

    /// Registers an opened batch as in flight, and passes it to the broker.
    pub(super) fn send(
        &mut self,
        id: LaneId,
        prepared: Prepared,
        commit: Commit,
        opened_at: MonotonicInstant,
    ) {
        let batch_id = prepared.id;
        let batch = InFlightBatch {
            id: batch_id,
            revision: prepared.revision,
            events: Arc::clone(&prepared.events),
            sent_at: self.now(),
            age: prepared.age + prepared.fetched_at.until(opened_at),
        };

        let Some(lane) = self.lanes.get_mut(&id) else {
            return;
        };
        let predecessor = lane.start(batch, prepared.prefetched);

        // After a repeated commit, another owner or an operator may have acted on the lane. After a
        // change of routes, the broker may be connected to a cluster that the store has not
        // admitted. The batch then ends as `Short`, so it is settled unsent and fetched again.
        let published =
            if commit == Commit::Repeated || self.relay.broker.routes() != prepared.routes {
                std::future::ready(PublishResult::nothing(BatchOutcome::Short)).boxed()
            } else {
                let batch = Batch {
                    lane: lane.lane.clone(),
                    batch_id: batch_id.0,
                    follows: predecessor.map(|batch| batch.0),
                    alone: lane.is_isolated(),
                    records: prepared.records,
                    events: prepared.events,
                };
                self.relay.broker.publish(batch)
            };

        let outcome = published.map(move |published| Outcome::Published(id, batch_id, published));
        self.in_flight.push(Box::pin(outcome));
    }
}
