//! The state of one operation, and its stored form: a log of JSON entries that each hold what one
//! commit changed. Fields that end in `_ms` are Unix milliseconds.
//!
//! Invariant: field and state names here are a stored format. Changes are tracked, so that a failed
//! commit is undone and a successful one costs only what it changed.

use super::definition::Sender;
use super::ports::{Outgoing, Published};
use crate::interaction::{Branch, BranchEvent, BranchState, Ignored, Outcome, Rule, Tally};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

/// The maximum nesting of an application value. The JSON parser stops at 128 levels, and an entry
/// that it cannot read would block its operation for ever.
pub(super) const MAX_DEPTH: usize = 64;
/// A snapshot is due when the log exceeds this multiple of the operation's size, plus the slack.
const LOG_GROWTH: usize = 4;
const LOG_SLACK: usize = 64;

/// The immutable part of an operation, which is set when it starts (is admitted).
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(super) struct Admission {
    pub(super) name: String,
    /// Whether the operation is a pipeline or a single sending operation.
    pub(super) pipeline: bool,
    /// The id derived from the caller's idempotency key.
    pub(super) invocation: String,
    /// The id that messages carry. It differs from the record's if the caller supplied it.
    pub(super) operation_id: String,
    /// A digest of all the contract's files. Only an executor with the same files continues the
    /// operation.
    pub(super) closure_digest: String,
    pub(super) principal: String,
    pub(super) sender_peer: String,
    /// The pipeline of which this is a step.
    pub(super) parent: Option<String>,
    pub(super) input: Value,
    pub(super) parameters: BTreeMap<String, String>,
    /// A digest of the name, the input and the parameters.
    pub(super) fingerprint: String,
    pub(super) created_ms: u64,
    pub(super) deadline_ms: Option<u64>,
    /// The `scopeId` that the application's hooks and the message bindings see.
    pub(super) scope: String,
    /// Identifies the membership list from which `peers` was taken.
    pub(super) audience_revision: String,
    /// Identifies the authorization policy that allowed those peers.
    pub(super) policy_revision: String,
    pub(super) peers: BTreeSet<String>,
    /// Whether successes are counted by peer instead of by branch.
    pub(super) votes_by_peer: bool,
    /// The number of successes that the operation needs.
    pub(super) needed: u64,
    /// Whether a caller waits until the operation is settled, and not only decided.
    pub(super) wait_for_settled: bool,
    /// Whether the executors with these contract files act on [`Progress::reread`].
    /// Version 0.1.1 does not.
    #[serde(default)]
    pub(super) rereads: bool,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct Decision {
    #[serde(with = "StoredOutcome")]
    pub(super) outcome: Outcome,
    pub(super) at_ms: u64,
    /// How many peers or branches, whichever the contract counts, had succeeded.
    pub(super) succeeded: u64,
    pub(super) reason: Option<String>,
    pub(super) output: Option<Value>,
}

/// The small mutable part, written with every entry.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct Progress {
    /// When unconfirmed requests are published again.
    pub(super) resend_ms: u64,
    /// When cancel requests are next published.
    pub(super) cancel_ms: u64,
    /// When the peers' leases are next renewed.
    pub(super) renew_ms: u64,
    /// Results that did not count, by reason.
    pub(super) ignored: BTreeMap<String, u64>,
    pub(super) last_error: Option<String>,
    /// The peer and the field of the latest invalid result.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) last_invalid_result: Option<String>,
    /// The time span to reread from the stream, because an executor acknowledged results that it
    /// could not evaluate.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) reread: Option<(u64, u64)>,
    /// `None` once a version up to 0.1.5, which publishes without counting, has changed the
    /// operation.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) batches: Option<Batches>,
    /// The steps of a pipeline that have begun.
    pub(super) steps: Vec<StepRecord>,
    /// The current step, until it ends.
    /// An undecided pipeline without one waits for an executor to begin the next.
    pub(super) attempt: Option<StepAttempt>,
    /// The output of the pipeline's previous step, kept until the next step takes it as its input.
    pub(super) stage: Option<Value>,
    /// The scope and policy revision of a pipeline's last interaction.
    pub(super) inherited: Option<(String, String)>,
}

/// Counts an interaction's batches of requests, to tell whether the outcome of every publication is
/// known.
#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct Batches {
    /// The number of the latest batch, which is committed before it is published.
    pub(super) begun: u64,
    /// The outcomes of all batches up to this one are recorded.
    /// It never passes a batch whose executor crashed.
    pub(super) recorded: u64,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(super) struct StepRecord {
    pub(super) name: String,
    /// The id of the child operation, if the step is an interaction.
    pub(super) operation: Option<String>,
    pub(super) state: String,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(super) struct StepAttempt {
    /// After this time, a step with no known outcome is indeterminate.
    pub(super) until_ms: u64,
    /// An interaction's arguments.
    pub(super) input: Value,
    /// A sending operation's subject and payload.
    pub(super) message: Option<(String, String)>,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct BranchRecord {
    pub(super) id: String,
    pub(super) peer: String,
    /// The branch's state, with the number and fencing token of its latest attempt.
    #[serde(with = "StoredBranch")]
    pub(super) at: Branch,
    /// The end of the backoff while waiting, and of the lease while in flight.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) until_ms: Option<u64>,
    /// The peers of earlier attempts, for `one-eligible`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) tried: Vec<String>,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub(super) subject: String,
    /// The request, until its publication is confirmed.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub(super) payload: String,
    /// Whether the peer may have received a request: some publication was acknowledged or had an
    /// unknown outcome.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) sent: bool,
    /// The peer's accepted result.
    /// It is stored as text, so that numbers and nesting survive unchanged.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) result: Option<String>,
    /// `requested`, or the peer's answer to the cancel request.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) cancellation: Option<String>,
}

/// A result that arrived before the operation that gathers it.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(super) struct EarlyResult {
    pub(super) subject: String,
    pub(super) payload: String,
    pub(super) stored_ms: u64,
}

/// One entry of the log: the changes of one commit, or the whole state.
#[derive(Serialize, Deserialize)]
struct Entry<'a> {
    /// Whether the entry replaces all earlier ones.
    snapshot: bool,
    admission: Option<Cow<'a, Admission>>,
    decision: Option<Cow<'a, Decision>>,
    progress: Cow<'a, Progress>,
    branches: Vec<(usize, Cow<'a, BranchRecord>)>,
    early: Cow<'a, [EarlyResult]>,
}

#[derive(Serialize, Deserialize)]
#[serde(remote = "Branch")]
struct StoredBranch {
    #[serde(with = "StoredState")]
    state: BranchState,
    attempt: u32,
    fence: u64,
}

#[derive(Serialize, Deserialize)]
#[serde(remote = "BranchState", rename_all = "UPPERCASE")]
enum StoredState {
    Waiting,
    Claimed,
    Dispatched,
    Succeeded,
    Unsuccessful,
    Exhausted,
    Revoked,
    Stopped,
    Indeterminate,
}

#[derive(Serialize, Deserialize)]
#[serde(remote = "Outcome", rename_all = "UPPERCASE")]
enum StoredOutcome {
    Succeeded,
    Partial,
    Failed,
    Cancelled,
    Indeterminate,
}

/// An operation at one revision, with any uncommitted changes.
#[derive(Default)]
pub(super) struct Record {
    pub(super) revision: u64,
    pub(super) admission: Option<Arc<Admission>>,
    pub(super) progress: Progress,
    pub(super) early: Vec<EarlyResult>,
    decision: Option<Decision>,
    branches: Vec<BranchRecord>,
    by_id: HashMap<String, usize>,
    /// The entries and branch changes logged since the last snapshot.
    /// The count decides when the next one is due.
    logged: usize,
    saved: Saved,
}

/// The last committed values, for detecting changes and rolling them back.
#[derive(Default)]
struct Saved {
    admitted: bool,
    decided: bool,
    progress: Progress,
    /// The number of early results.
    early: usize,
    /// The previous values of the branches that have been edited, by index.
    branches: BTreeMap<usize, BranchRecord>,
}

impl Admission {
    /// One of the operation's messages. Its `Nats-Msg-Id` ends with `name`, and includes the time
    /// of admission, because a stream may still remember an earlier operation with the same key and
    /// id, from another store or from before a purge.
    pub(super) fn outgoing(
        &self,
        sender: &Sender,
        name: impl std::fmt::Display,
        subject: String,
        payload: String,
    ) -> Outgoing {
        Outgoing {
            subject,
            payload,
            message_id: format!("{}.{}.{name}", self.invocation, self.created_ms),
            stream: sender.stream.as_ref().map(|stream| stream.name.clone()),
        }
    }
}

impl BranchRecord {
    pub(super) fn new(id: &str, peer: &str, at: Branch) -> Self {
        Self {
            id: id.to_owned(),
            peer: peer.to_owned(),
            at,
            until_ms: None,
            tried: Vec::new(),
            subject: String::new(),
            payload: String::new(),
            sent: false,
            result: None,
            cancellation: None,
        }
    }

    pub(super) fn result_value(&self) -> Option<Value> {
        serde_json::from_str(self.result.as_ref()?).ok()
    }
}

impl Record {
    pub(super) fn admit(&mut self, admission: Arc<Admission>, branches: Vec<BranchRecord>) {
        self.admission = Some(admission);
        self.by_id = branches.iter().map(|branch| branch.id.clone()).zip(0..).collect();
        self.branches = branches;
    }

    pub(super) fn decision(&self) -> Option<&Decision> {
        self.decision.as_ref()
    }

    /// Records the decision, unless there is one.
    pub(super) fn decide(&mut self, decision: Decision) {
        self.decision.get_or_insert(decision);
    }

    /// The decision, if it is not committed yet.
    pub(super) fn new_decision(&self) -> Option<&Decision> {
        self.decision().filter(|_| !self.saved.decided)
    }

    pub(super) fn branches(&self) -> &[BranchRecord] {
        &self.branches
    }

    pub(super) fn position(&self, branch_id: &str) -> Option<usize> {
        self.by_id.get(branch_id).copied()
    }

    /// The indexes of the matching branches.
    pub(super) fn select(&self, wanted: impl Fn(&BranchRecord) -> bool) -> Vec<usize> {
        (0..self.branches.len()).filter(|index| wanted(&self.branches[*index])).collect()
    }

    /// Borrows a branch for a change, which the next entry includes and a rollback undoes.
    pub(super) fn edit(&mut self, index: usize) -> &mut BranchRecord {
        let branch = &mut self.branches[index];
        if self.saved.admitted {
            self.saved.branches.entry(index).or_insert_with(|| branch.clone());
        }
        branch
    }

    /// Applies an event to a branch, and returns the branch if that changed it.
    pub(super) fn apply(
        &mut self,
        index: usize,
        event: BranchEvent,
    ) -> Result<&mut BranchRecord, Ignored> {
        let next = self.branches[index].at.next(event)?;
        let branch = self.edit(index);
        branch.at = next;
        branch.payload = String::new();
        if !next.state.is_in_flight() {
            branch.until_ms = None;
            branch.subject = String::new();
        }
        Ok(branch)
    }

    pub(super) fn apply_to_all(&mut self, event: BranchEvent) {
        for index in 0..self.branches.len() {
            self.apply(index, event).ok();
        }
    }

    /// Records the outcome of a request.
    /// A batch's outcomes must be recorded in one commit; repeating that is harmless.
    pub(super) fn count_publication(&mut self, batch: u64, index: usize, outcome: &Published) {
        let branch = &self.branches[index];
        if branch.at.state.is_open() && !branch.sent && !matches!(outcome, Published::Refused(_)) {
            self.edit(index).sent = true;
        }
        if let Some(batches) = self.progress.batches
            && batch == batches.recorded + 1
            && !self.is_settled()
        {
            self.progress.batches = Some(Batches { recorded: batch, ..batches });
        }
    }

    /// Ends the branches that no peer can be working on: those between attempts, and those whose
    /// every publication was refused.
    pub(super) fn exhaust_unsent(&mut self) {
        self.apply_to_all(BranchEvent::Deadline);
        // `sent` can be trusted only if the outcome of every publication is recorded. A retry with
        // no attempts left ends the branch.
        if self.progress.batches.is_some_and(|batches| batches.recorded == batches.begun) {
            for index in
                self.select(|branch| branch.at.state == BranchState::Claimed && !branch.sent)
            {
                self.apply(index, BranchEvent::Retry { max_attempts: 0 }).ok();
            }
        }
    }

    pub(super) fn is_settled(&self) -> bool {
        self.decision.is_some()
            && self.progress.attempt.is_none()
            && !self.branches.iter().any(|branch| branch.at.state.is_open())
    }

    /// Whether a caller can stop waiting: the operation is decided or, with `waitFor: settled`,
    /// settled.
    pub(super) fn is_complete(&self) -> bool {
        let settles = self.admission.as_ref().is_some_and(|admission| admission.wait_for_settled);
        if settles { self.is_settled() } else { self.decision.is_some() }
    }

    pub(super) fn is_changed(&self) -> bool {
        self.admission.is_some() != self.saved.admitted
            || self.new_decision().is_some()
            || !self.saved.branches.is_empty()
            || self.early.len() != self.saved.early
            || self.progress != self.saved.progress
    }

    /// The entry for the uncommitted changes, and whether it is a snapshot. Snapshots keep the log
    /// proportional to the operation, however often leases are renewed.
    pub(super) fn entry(&self) -> (String, bool) {
        let admitting = self.admission.is_some() && !self.saved.admitted;
        let size = self.branches.len() + self.early.len();
        let snapshot = admitting || self.logged > LOG_GROWTH * size + LOG_SLACK;
        let branches: Vec<_> = if snapshot {
            (0..self.branches.len()).collect()
        } else {
            self.saved.branches.keys().copied().collect()
        };

        let decision = if snapshot { self.decision() } else { self.new_decision() };
        let first_early = if snapshot { 0 } else { self.saved.early };

        let entry = Entry {
            snapshot,
            admission: self.admission.as_deref().filter(|_| snapshot).map(Cow::Borrowed),
            decision: decision.map(Cow::Borrowed),
            progress: Cow::Borrowed(&self.progress),
            branches: branches
                .into_iter()
                .map(|index| (index, Cow::Borrowed(&self.branches[index])))
                .collect(),
            early: Cow::Borrowed(&self.early[first_early..]),
        };
        (serde_json::to_string(&entry).expect("maps have string keys"), snapshot)
    }

    /// Accepts the uncommitted changes as the next revision.
    pub(super) fn committed(&mut self, snapshot: bool) {
        self.revision += 1;
        self.logged = if snapshot { 0 } else { self.logged + 1 + self.saved.branches.len() };
        self.mark_saved();
    }

    /// Undoes the uncommitted changes. An uncommitted admission resets the whole record, so that
    /// it is loaded from the store again.
    pub(super) fn roll_back(&mut self) {
        if self.admission.is_some() != self.saved.admitted {
            *self = Self::default();
            return;
        }
        for (index, branch) in std::mem::take(&mut self.saved.branches) {
            self.branches[index] = branch;
        }
        self.decision.take_if(|_| !self.saved.decided);
        self.early.truncate(self.saved.early);
        self.progress.clone_from(&self.saved.progress);
    }

    /// Applies stored entries. Returns `None`, and forgets everything, if one is unreadable.
    pub(super) fn replay(&mut self, revision: u64, entries: &[String]) -> Option<()> {
        if entries.iter().try_for_each(|entry| self.replay_entry(entry)).is_none() {
            *self = Self::default();
            return None;
        }
        self.revision = revision;
        self.mark_saved();
        Some(())
    }

    fn replay_entry(&mut self, text: &str) -> Option<()> {
        let entry: Entry<'_> = serde_json::from_str(text).ok()?;
        let branches =
            entry.branches.into_iter().map(|(index, branch)| (index, branch.into_owned()));
        if entry.snapshot {
            *self = Self::default();
            if let Some(admission) = entry.admission {
                self.admit(
                    Arc::new(admission.into_owned()),
                    branches.map(|(_, branch)| branch).collect(),
                );
            }
        } else {
            self.logged += 1 + branches.len();
            for (index, branch) in branches {
                *self.branches.get_mut(index)? = branch;
            }
        }

        if let Some(decision) = entry.decision {
            self.decide(decision.into_owned());
        }

        self.progress = entry.progress.into_owned();
        self.early.extend(entry.early.into_owned());
        Some(())
    }

    fn mark_saved(&mut self) {
        self.saved = Saved {
            admitted: self.admission.is_some(),
            decided: self.decision.is_some(),
            progress: self.progress.clone(),
            early: self.early.len(),
            branches: BTreeMap::new(),
        };
    }
}

/// Whether a value is nested at most `levels` deep.
pub(super) fn is_shallow(value: &Value, levels: usize) -> bool {
    match value {
        Value::Array(items) => levels > 0 && items.iter().all(|item| is_shallow(item, levels - 1)),
        Value::Object(fields) => {
            levels > 0 && fields.values().all(|field| is_shallow(field, levels - 1))
        }
        _ => true,
    }
}

/// Counts the record's branches or peers, whichever the completion rule counts, by their outcome.
pub(super) fn tally(rule: Rule, record: &Record) -> Tally {
    rule.tally(record.branches().iter().map(|branch| (branch.peer.as_str(), branch.at.state)))
}
