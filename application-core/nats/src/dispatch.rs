//! Builds a NATS interaction's requests and cancel requests, and publishes them once they are
//! committed. A branch (one peer's part of the work) is `Claimed`, and its request resent, until
//! the publication is confirmed. Before each attempt it is `Waiting`. `branch.at` holds that state,
//! with the attempt's number and fencing token, and `branch.until_ms` is the end of its backoff
//! while it waits, and otherwise of its lease.
//!
//! A `Run` is an operation's definition and fixed start data (its *admission*). Its `record` is the
//! stored state, and its `slot` is this process's cache entry. A *confirmation* is the outcome of a
//! publication, which waits in the slot until a commit records it.

use super::adapters::{Access, find};
use super::advance::Run;
use super::bind::Sources;
use super::cache::{Confirmation, Transaction};
use super::contain::catch_panic;
use super::definition::{Cancellation, Dispatch, Sender};
use super::ports::{Outgoing, Published};
use super::record::{BranchRecord, Record};
use super::{Error, Event, Executor};
use crate::interaction::{BranchEvent, BranchState};
use application_core::signal::lock;
use serde_json::{Value, json};
use std::sync::Arc;

/// How long a publication may stay unconfirmed before any executor repeats it.
const RESEND_MS: u64 = 2_000;

/// Messages to publish after the commit, each with its branch, its attempt and whether it cancels.
#[derive(Default)]
pub(super) struct Batch {
    /// The batch's number within its operation, which shows later whether every batch's outcome was
    /// recorded.
    number: u64,
    messages: Vec<Outgoing>,
    /// One for each message.
    origins: Vec<Origin>,
}

/// The attempt that a message belongs to.
struct Origin {
    /// The branch's index.
    branch: usize,
    attempt: u32,
    /// Whether the message cancels the attempt, instead of requesting it.
    cancel: bool,
}

impl Executor {
    /// Publishes after the commit, without blocking the operation's results.
    pub(super) async fn publish(&self, run: &Run<'_>, transaction: Transaction, batch: Batch) {
        if batch.messages.is_empty() {
            return;
        }

        let Transaction { key, slot, record, .. } = transaction;
        // While this reference exists, `claim` does not resend the requests. Dropping the record
        // unlocks it for the results.
        let publishing = slot.publishing.clone();
        drop(record);

        let outcomes = self.setup.transport.publish(&batch.messages).await;
        let failure = outcomes.iter().find_map(|outcome| match outcome {
            Published::Acknowledged => None,
            Published::Refused(why) | Published::Unknown(why) => Some(why),
        });
        if let Some(why) = failure {
            self.observe(Event::Failed(&Error::Unavailable(format!(
                "cannot publish a request: {why}"
            ))));
        }

        let confirmations = batch.origins.into_iter().zip(outcomes).map(
            |(Origin { branch, attempt, cancel }, outcome)| Confirmation {
                batch: batch.number,
                branch,
                attempt,
                cancel,
                outcome,
            },
        );
        lock(&slot.confirmations).extend(confirmations);
        drop(publishing);

        // If results are expected, their commit or the next poll records the confirmations.
        if run.interaction.results.is_none() {
            self.wake(key);
        }
    }

    /// Starts the attempts that are due, and returns their requests with those to publish again.
    pub(super) async fn claim(
        &self,
        run: &Run<'_>,
        transaction: &mut Transaction,
    ) -> Result<Batch, Error> {
        let record = &mut *transaction.record;
        let now = run.context.now_ms;
        let mut batch = Batch::default();
        let Some(request) = run.interaction.request.as_ref().filter(|_| run.is_active(record))
        else {
            return Ok(batch);
        };

        // Resend only if this process has no publication in flight and no unrecorded outcome. Check
        // `publishing` first: a publisher adds its confirmations before it drops that reference, so
        // none is missed.
        let all_recorded = Arc::strong_count(&transaction.slot.publishing) == 1
            && lock(&transaction.slot.confirmations).len() == transaction.confirmed;
        let resend = all_recorded && record.progress.resend_ms <= now;
        let due = record.select(|branch| match branch.at.state {
            BranchState::Waiting => branch.until_ms.is_none_or(|backoff| backoff <= now),
            state => resend && state == BranchState::Claimed,
        });
        self.reassign(run, record, &due).await?;

        for index in self.keep_authorized(run, record, Access::Dispatch, due).await? {
            if record.apply(index, BranchEvent::Claim).is_ok() {
                self.build_request(run, record, index);
            }

            let branch = &record.branches()[index];
            if branch.at.state == BranchState::Claimed {
                batch.origins.push(Origin {
                    branch: index,
                    attempt: branch.at.attempt,
                    cancel: false,
                });
                let subject = branch.subject.clone();
                let payload = branch.payload.clone();
                let message = outgoing(run, request, branch, subject, payload);
                batch.messages.push(message);
            }
        }

        // Number the batch, and schedule its repetition in case it is never confirmed.
        if let Some(batches) = &mut record.progress.batches
            && !batch.messages.is_empty()
        {
            batches.begun += 1;
            batch.number = batches.begun;
        }

        if resend && !batch.messages.is_empty() {
            record.progress.resend_ms = now + RESEND_MS;
        }
        Ok(batch)
    }

    /// Picks the peer for a later attempt under `one-eligible` dispatch, in which the only branch
    /// can go to any of the operation's peers.
    async fn reassign(
        &self,
        run: &Run<'_>,
        record: &mut Record,
        due: &[usize],
    ) -> Result<(), Error> {
        let (Dispatch::OneEligible(adapter), &[index]) = (&run.interaction.dispatch, due) else {
            return Ok(());
        };

        let at = record.branches()[index].at;
        if at.state != BranchState::Waiting || at.attempt == 0 {
            return Ok(());
        }

        let peers = run.admission.peers.iter().map(String::as_str).collect();
        let allowed = self
            .authorize(
                run.interaction,
                &run.context,
                Access::Dispatch,
                &peers,
                &run.admission.input,
            )
            .await?;

        let branch = record.edit(index);
        branch.tried.push(branch.peer.clone());
        let select = find(&self.setup.adapters.selectors, adapter)?;
        let peer = catch_panic("selector", || select(&run.context, &allowed.peers, &branch.tried))?;
        if let Some(peer) = peer.filter(|peer| allowed.peers.contains(peer)) {
            branch.peer = peer;
        }
        Ok(())
    }

    /// Stores the request and the lease of a new attempt. An invalid request ends the branch.
    fn build_request(&self, run: &Run<'_>, record: &mut Record, index: usize) {
        let interaction = run.interaction;
        let now = run.context.now_ms;
        let Some(request) = &interaction.request else {
            return;
        };

        // Only a branch that the caller has listed in an argument has an input of its own.
        let input = match &interaction.dispatch {
            Dispatch::Branches(manifest) => &run.admission.input[manifest][index]["input"],
            _ => &Value::Null,
        };
        let branch = &record.branches()[index];
        let sources = Sources {
            context: &run.context,
            input: &run.admission.input,
            branch: Some((branch, input)),
        };

        // The delivery adapter may declare a further schema for the request.
        let schema =
            interaction.delivery.adapter.as_ref().and_then(|adapter| adapter.input_schema.as_ref());
        // Building the message already validates it against the request's own schemas.
        let schema = schema.filter(|schema| !request.payloads.contains(schema));
        let message = sources.message(request, &interaction.bindings, self.setup.schemas.as_ref());
        let message = message.and_then(|(subject, payload)| {
            self.validate(schema, &payload)?;
            let message = outgoing(run, request, branch, subject, payload.to_string());
            self.setup.transport.check_size(&message)?;
            Ok(message)
        });

        match message {
            Ok(message) => {
                let branch = record.edit(index);
                (branch.subject, branch.payload) = (message.subject, message.payload);

                // With `ownership`, the peer works under a lease. Its first renewal is scheduled
                // here, unless one is pending for another branch.
                let ownership = interaction.delivery.ownership.as_ref();
                branch.until_ms = ownership.map(|ownership| now + ownership.lease_ms);
                if let Some(ownership) = ownership.filter(|_| record.progress.renew_ms <= now) {
                    record.progress.renew_ms = now + ownership.renew_every_ms;
                }
            }
            Err(why) => {
                record.progress.last_error =
                    Some(format!("cannot build the request for peer {:?}: {why}", branch.peer));
                // With no attempts left, a retry ends the branch.
                record.apply(index, BranchEvent::Retry { max_attempts: 0 }).ok();
            }
        }
    }

    /// Adds a `CancelRequest` for each attempt in flight whose peer has not been told yet.
    pub(super) fn request_cancellation(
        &self,
        run: &Run<'_>,
        transaction: &mut Transaction,
        batch: &mut Batch,
    ) {
        let record = &mut *transaction.record;
        let now = run.context.now_ms;
        let due = run.is_cancelling(record) && record.progress.cancel_ms <= now;
        let Some(Cancellation { request, .. }) = run.cancellation().filter(|_| due) else {
            return;
        };

        let filter = request.address.filter();
        for index in record.select(needs_cancel_request) {
            let BranchRecord { id, peer, at, .. } = &record.branches()[index];
            let subject = filter.replace('*', peer);
            // A peer whose id does not fit the cancel subject cannot be addressed.
            if !request.address.contains(&subject) {
                continue;
            }

            let payload = json!({
                "operationId": run.admission.operation_id,
                "branchId": id,
                "peerId": peer,
                "attempt": at.attempt,
                "fence": at.fence,
            });

            batch.origins.push(Origin { branch: index, attempt: at.attempt, cancel: true });
            let name = format!("{id}.{}.cancel", at.attempt);
            let message = (run.admission).outgoing(request, name, subject, payload.to_string());
            batch.messages.push(message);
        }

        if record.branches().iter().any(needs_cancel_request) {
            record.progress.cancel_ms = now + RESEND_MS;
        }
    }
}

/// Whether an attempt is in flight, and no cancel request is known to have been published for it.
fn needs_cancel_request(branch: &BranchRecord) -> bool {
    branch.at.state.is_in_flight() && branch.cancellation.is_none()
}

/// The request of a branch's current attempt.
fn outgoing(
    run: &Run<'_>,
    request: &Sender,
    branch: &BranchRecord,
    subject: String,
    payload: String,
) -> Outgoing {
    let name = format_args!("{}.{}", branch.id, branch.at.attempt);
    run.admission.outgoing(request, name, subject, payload)
}
