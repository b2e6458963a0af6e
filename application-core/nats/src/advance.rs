//! Advances an interaction: enforces time limits, revokes peers, sends requests and decides the
//! outcome. Branches can stay open after the decision. Each change is a compare-and-set, which its
//! loop repeats after a conflict.

use super::adapters::{Accepted, Access, Claim, Context, find};
use super::bind::MessageError;
use super::cache::{Confirmation, Key, Transaction};
use super::contain::catch_panic;
use super::definition::{Cancellation, Interaction};
use super::ports::{Committed, Published};
use super::record::{Admission, BranchRecord, Decision, MAX_DEPTH, Record, is_shallow, tally};
use super::spans::{CLOCK_SKEW_MS, Reread};
use super::{Error, Event, Executor};
use crate::interaction::{BranchEvent, BranchState, Outcome};
use application_core::signal::lock;
use serde_json::Value;
use std::collections::BTreeSet;
use std::sync::Arc;

/// The nesting that an aggregation may add around results that are already at [`MAX_DEPTH`].
const AGGREGATION_DEPTH: usize = 32;

/// A running interaction's definition, start data and current time, for one load and commit of its
/// record.
pub(super) struct Run<'a> {
    pub(super) interaction: &'a Interaction,
    pub(super) admission: Arc<Admission>,
    pub(super) context: Context,
}

impl Run<'_> {
    pub(super) fn deadline_ms(&self) -> u64 {
        self.admission.deadline_ms.unwrap_or_default()
    }

    pub(super) fn cancellation(&self) -> Option<&Cancellation> {
        self.interaction.results.as_ref()?.cancellation.as_ref()
    }

    /// Whether the decision forbids further requests.
    fn is_halted(&self, record: &Record) -> bool {
        record.decision().is_some_and(|decision| {
            decision.outcome == Outcome::Cancelled || self.cancellation().is_some()
        })
    }

    /// Whether attempts may still start, be published again, or lose their lease.
    pub(super) fn is_active(&self, record: &Record) -> bool {
        self.context.now_ms < self.deadline_ms() && !self.is_halted(record)
    }

    /// Whether cancel requests are still sent.
    pub(super) fn is_cancelling(&self, record: &Record) -> bool {
        self.cancellation().zip(record.decision()).is_some_and(|(cancellation, decision)| {
            self.context.now_ms < decision.at_ms + cancellation.timeout_ms
        })
    }

    /// Describes a branch's current attempt for the application's hooks (adapters).
    pub(super) fn claim_of<'b>(&self, branch: &'b BranchRecord) -> Claim<'b> {
        let consumer =
            self.interaction.peer_consumer.as_ref().filter(|_| !branch.subject.is_empty());
        Claim {
            branch_id: &branch.id,
            peer_id: &branch.peer,
            attempt: branch.at.attempt,
            fence: branch.at.fence,
            consumer: consumer.map(|consumer| consumer.of(&branch.subject)),
        }
    }

    /// Ends the current attempt, and schedules the next if one is left.
    pub(super) fn retry(&self, record: &mut Record, index: usize) {
        let delivery = &self.interaction.delivery;
        let possible = self.interaction.request.is_some() && self.is_active(record);
        let max_attempts = if possible { delivery.max_attempts } else { 0 };
        if let Ok(branch) = record.apply(index, BranchEvent::Retry { max_attempts })
            && branch.at.state == BranchState::Waiting
        {
            branch.until_ms = Some(self.context.now_ms + delivery.retry_backoff_ms);
        }
    }

    /// The earliest time at which the operation needs an executor; `None` once it is settled.
    pub(super) fn due_ms(&self, record: &Record) -> Option<u64> {
        if record.is_settled() {
            return None;
        }

        let progress = &record.progress;
        let delivery = &self.interaction.delivery;
        if progress.reread.is_some() {
            return Some(self.context.now_ms);
        }

        let active = self.is_active(record);
        let cancelling = self.is_cancelling(record);

        let mut due = record
            .decision()
            .map_or(self.deadline_ms(), |decision| decision.at_ms + delivery.settlement_grace_ms);
        for branch in record.branches().iter().filter(|branch| branch.at.state.is_open()) {
            let state = branch.at.state;
            let next_attempt = (state == BranchState::Waiting)
                .then(|| branch.until_ms.unwrap_or_default().min(self.deadline_ms()));
            // A claimed branch's request is not yet known to be published.
            let resend = (active && state == BranchState::Claimed).then_some(progress.resend_ms);
            let lease_check = branch
                .until_ms
                .filter(|_| active && state.is_in_flight())
                .map(|lease| lease.min(progress.renew_ms));
            let cancel_request =
                (cancelling && branch.cancellation.is_none()).then_some(progress.cancel_ms);
            let times = [next_attempt, resend, lease_check, cancel_request];
            due = times.into_iter().flatten().fold(due, u64::min);
        }
        Some(due)
    }
}

impl Executor {
    /// Does everything that is due for an operation in one commit, and then publishes its requests.
    pub(super) async fn advance(&self, key: &Key) -> Result<(), Error> {
        loop {
            let mut transaction = self.begin(key).await?;
            let Some(admission) = self.admission(&transaction)? else {
                return Ok(());
            };
            if admission.pipeline {
                drop(transaction);
                return self.advance_pipeline(key).await;
            }

            // Another process may have the adapters that this one lacks.
            self.check_adapters(self.interaction(&admission.name)?)?;
            let run = self.resume(admission, &mut transaction)?;

            // Another executor may have acknowledged results that it could not evaluate. They are
            // read from the stream again, and the note about them stays until that is done.
            let progress = &mut transaction.record.progress;
            progress.reread.take_if(|span| self.reread(&run, key, *span) == Reread::Done);
            self.expire(&run, &mut transaction).await;
            self.reauthorize(&run, &mut transaction).await?;
            if let Some(ownership) = &run.interaction.delivery.ownership {
                self.renew(&run, ownership, &mut transaction).await;
            }

            self.conclude(&run, &mut transaction.record);
            let mut batch = self.claim(&run, &mut transaction).await?;
            self.request_cancellation(&run, &mut transaction, &mut batch);
            if self.finish(&run, &mut transaction).await? == Committed::Saved {
                self.publish(&run, transaction, batch).await;
                return Ok(());
            }
        }
    }

    pub(super) async fn cancel_interaction(&self, key: &Key) -> Result<(), Error> {
        loop {
            let mut transaction = self.begin(key).await?;
            let Some(admission) = self.admission(&transaction)? else {
                return Ok(());
            };
            let run = self.resume(admission, &mut transaction)?;
            self.decide(&run, &mut transaction.record, Outcome::Cancelled, "cancelled by request");
            if self.finish(&run, &mut transaction).await? == Committed::Saved {
                return Ok(());
            }
        }
    }

    /// Looks up the interaction, and records the publish outcomes that arrived since the last
    /// commit.
    pub(super) fn resume(
        &self,
        admission: Arc<Admission>,
        transaction: &mut Transaction,
    ) -> Result<Run<'_>, Error> {
        let interaction = self.interaction(&admission.name)?;
        record_confirmations(interaction, transaction);

        let run =
            Run { interaction, context: self.context(&admission, transaction.now_ms), admission };
        self.conclude(&run, &mut transaction.record);
        Ok(run)
    }

    /// Decides the outcome if the branches determine it, and commits the record with its next due
    /// time.
    pub(super) async fn finish(
        &self,
        run: &Run<'_>,
        transaction: &mut Transaction,
    ) -> Result<Committed, Error> {
        self.conclude(run, &mut transaction.record);
        let due = run.due_ms(&transaction.record);
        self.commit(transaction, due).await
    }

    /// Decides the outcome if the branches determine it. If the decision forbids further requests,
    /// withdraws the branches that wait for one.
    fn conclude(&self, run: &Run<'_>, record: &mut Record) {
        let rule = run.interaction.rule;
        if record.decision().is_none()
            && let Some(outcome) = rule.decide(tally(rule, record))
        {
            let reason = match outcome {
                Outcome::Indeterminate => "not every request is known to be published",
                _ => "too few branches can still succeed",
            };
            self.decide(run, record, outcome, reason);
        }

        if run.is_halted(record) {
            record.apply_to_all(BranchEvent::Withdraw);
        }
    }

    /// Records the outcome with its aggregated output, unless there is a decision. `reason` is kept
    /// for every outcome but success.
    fn decide(&self, run: &Run<'_>, record: &mut Record, outcome: Outcome, reason: &str) {
        if record.decision().is_some() {
            return;
        }

        let mut decision = Decision {
            outcome,
            at_ms: run.context.now_ms,
            succeeded: tally(run.interaction.rule, record).succeeded,
            reason: (outcome != Outcome::Succeeded).then(|| reason.to_owned()),
            output: None,
        };

        if matches!(outcome, Outcome::Succeeded | Outcome::Partial) {
            match self.aggregate(run, record) {
                Ok(output) => decision.output = output,
                Err(why) => {
                    decision.outcome = Outcome::Failed;
                    decision.reason = Some(format!("the aggregation failed: {why}"));
                }
            }
        }
        record.decide(decision);
    }

    fn aggregate(&self, run: &Run<'_>, record: &Record) -> Result<Option<Value>, MessageError> {
        let Some(adapter) = &run.interaction.aggregation else {
            return Ok(None);
        };

        let aggregator = find(&self.setup.adapters.aggregators, adapter)?;
        let values: Vec<_> = record
            .branches()
            .iter()
            .filter_map(|branch| Some((branch, branch.result_value()?)))
            .collect();

        let mut results = Vec::new();
        for (branch, value) in &values {
            self.validate(adapter.input_schema.as_ref(), value)?;
            let successful = branch.at.state == BranchState::Succeeded;
            results.push(Accepted {
                branch_id: &branch.id,
                peer_id: &branch.peer,
                successful,
                value,
            });
        }

        results.sort_by_key(|result| result.branch_id);
        let output = catch_panic("aggregator", || aggregator(&run.context, adapter, &results))??;
        self.validate(adapter.output_schema.as_ref(), &output)?;

        let shallow = is_shallow(&output, MAX_DEPTH + AGGREGATION_DEPTH);
        shallow.then_some(Some(output)).ok_or(MessageError::TooDeep("its output"))
    }

    /// Whether a time limit can be enforced: it has passed, and no result stored before it is still
    /// on its way to an executor.
    async fn has_passed(&self, run: &Run<'_>, limit_ms: u64) -> bool {
        let now = run.context.now_ms;
        let delivery = &run.interaction.delivery;
        let consumer =
            run.interaction.results.as_ref().and_then(|results| results.receiver.consumer.as_ref());
        let is_in_grace = (limit_ms..limit_ms + delivery.recovery_grace_ms).contains(&now);
        let Some(consumer) = consumer.filter(|_| delivery.durable && is_in_grace) else {
            return now >= limit_ms;
        };

        self.setup.transport.is_drained(consumer, limit_ms).await.unwrap_or_else(|cause| {
            self.observe(Event::Failed(&Error::Unavailable(format!(
                "cannot inspect the result consumer: {cause}"
            ))));
            false
        })
    }

    /// Like [`has_passed`](Self::has_passed), for a limit that can change the outcome: the results
    /// that the consumer may have lost are first read from the stream again and applied.
    pub(super) async fn has_expired(&self, run: &Run<'_>, key: &Key, limit_ms: u64) -> bool {
        if !self.has_passed(run, limit_ms).await {
            return false;
        }

        let from_ms = run.admission.created_ms.saturating_sub(CLOCK_SKEW_MS);
        match self.reread(run, key, (from_ms, limit_ms)) {
            Reread::Done => true,
            Reread::Pending => false,
            Reread::Failed => {
                run.context.now_ms >= limit_ms + run.interaction.delivery.recovery_grace_ms
            }
        }
    }

    /// Enforces the deadline, and the settlement grace: the time that open branches have to end
    /// after the decision. A result that another executor commits in the meantime makes this
    /// transaction conflict.
    async fn expire(&self, run: &Run<'_>, transaction: &mut Transaction) {
        let record = &mut *transaction.record;
        if record.is_settled() {
            return;
        }

        if record.decision().is_none() {
            if !self.has_expired(run, &transaction.key, run.deadline_ms()).await {
                return;
            }
            let rule = run.interaction.rule;
            self.decide(run, record, rule.at_deadline(tally(rule, record)), "the deadline passed");
        }

        if run.context.now_ms >= run.deadline_ms() {
            record.exhaust_unsent();
        }

        let decided_ms = record.decision().map_or(0, |decision| decision.at_ms);
        if self.has_passed(run, decided_ms + run.interaction.delivery.settlement_grace_ms).await {
            record.exhaust_unsent();
            record.apply_to_all(BranchEvent::Abandon);
        }
    }

    /// Revokes the in-flight branches whose peers are no longer authorized.
    async fn reauthorize(&self, run: &Run<'_>, transaction: &mut Transaction) -> Result<(), Error> {
        let record = &mut *transaction.record;
        let action = match (run.is_cancelling(record), run.is_active(record)) {
            (true, _) => Access::Cancel,
            (_, true) => Access::Renew,
            _ => return Ok(()),
        };
        let in_flight = record.select(|branch| branch.at.state.is_in_flight());
        self.keep_authorized(run, record, action, in_flight).await.map(drop)
    }

    /// Returns the branches whose peers are authorized, and revokes the others.
    pub(super) async fn keep_authorized(
        &self,
        run: &Run<'_>,
        record: &mut Record,
        action: Access,
        mut branches: Vec<usize>,
    ) -> Result<Vec<usize>, Error> {
        if branches.is_empty() {
            return Ok(branches);
        }

        let peers: BTreeSet<_> =
            branches.iter().map(|index| record.branches()[*index].peer.as_str()).collect();
        let allowed = self
            .authorize(run.interaction, &run.context, action, &peers, &run.admission.input)
            .await?;

        branches.retain(|index| {
            let keep = allowed.peers.contains(&record.branches()[*index].peer);
            if !keep {
                record.apply(*index, BranchEvent::Revoke).ok();
            }
            keep
        });
        Ok(branches)
    }
}

/// Applies the publish outcomes that this process has collected for the operation to its record.
fn record_confirmations(interaction: &Interaction, transaction: &mut Transaction) {
    let awaits_result = interaction.results.is_some();
    let uses_core_nats =
        interaction.request.as_ref().is_some_and(|request| request.stream.is_none());
    let Transaction { record, slot, confirmed, .. } = transaction;
    let confirmations = lock(&slot.confirmations);
    *confirmed = confirmations.len();

    for Confirmation { batch, branch, attempt, cancel, outcome } in confirmations.iter() {
        if !cancel {
            record.count_publication(*batch, *branch, outcome);
        }

        let published = BranchEvent::Published { attempt: *attempt, awaits_result };
        let event = match outcome {
            Published::Acknowledged if *cancel => {
                record.edit(*branch).cancellation.get_or_insert_with(|| "requested".into());
                None
            }
            Published::Acknowledged => Some(published),
            // Core NATS does not deduplicate, so a request that may have arrived is not repeated.
            Published::Unknown(_) if uses_core_nats && !cancel => {
                Some(if awaits_result { published } else { BranchEvent::Abandon })
            }
            Published::Unknown(_) | Published::Refused(_) => None,
        };

        if let Published::Unknown(why) | Published::Refused(why) = outcome {
            record.progress.last_error = Some(why.clone());
        }
        if let Some(event) = event {
            // A branch that has moved on in the meantime ignores the event.
            record.apply(*branch, event).ok();
        }
    }
}
