//! The invariants of NATS operations, checked against the simulated broker's log after every
//! commit. An operation is decided once by its peers' results (votes), counted per unit: a peer or
//! a branch.
//!
//! On the broker, an `ask` is a request, an `answer` is a peer's result, and a `notice` or `record`
//! is the output of a pipeline's last step. `require` records the named invariant as violated.
//!
//! A peer's lease on its branch lasts while it pulls from its consumer. An *open* branch can still
//! get a result.

use crate::broker::Message;
use crate::contract::SETTLEMENT_MS;
use nats_core::interaction::{BranchState, CompletionMode, Outcome, Quorum, Rule, Unit};
use nats_core::{BranchView, Operation};
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};

pub(crate) struct Checker {
    rule: Rule,
    /// Whether every peer pulls, except during an outage and for less than a lease after it.
    pub(crate) has_reliable_peers: bool,
    /// Each operation as of its last commit.
    pub(crate) operations: BTreeMap<String, Operation>,
    decided: BTreeSet<String>,
    pub(crate) violations: BTreeSet<&'static str>,
    pub(crate) commits: usize,
    pub(crate) committed_bytes: usize,
}

impl Checker {
    pub(crate) fn new(rule: Rule) -> Self {
        Self {
            rule,
            has_reliable_peers: false,
            operations: BTreeMap::new(),
            decided: BTreeSet::new(),
            violations: BTreeSet::new(),
            commits: 0,
            committed_bytes: 0,
        }
    }

    pub(crate) fn require(&mut self, holds: bool, invariant: &'static str) {
        if !holds {
            self.violations.insert(invariant);
        }
    }

    /// An executor reported a decision as its own.
    pub(crate) fn announced(&mut self, id: &str) {
        let first = self.decided.insert(id.to_owned());
        self.require(first, "one decision per operation");
    }

    /// Checks an operation's new state against its previous one.
    pub(crate) fn committed(&mut self, current: Operation, messages: &[Message]) {
        let before = self.operations.insert(current.id.clone(), current.clone());
        let decision = |operation: &Operation| {
            (
                operation.outcome,
                operation.decided_ms,
                operation.output.clone(),
                operation.votes.clone(),
            )
        };
        match before.as_ref().filter(|before| before.outcome.is_some()) {
            Some(before) => {
                self.require(decision(before) == decision(&current), "one decision per operation")
            }
            None => self.check_votes(&current),
        }

        for (index, branch) in current.branches.iter().enumerate() {
            let old = before.as_ref().and_then(|before| before.branches.get(index));
            if let Some(old) = old {
                self.check_branch_change(old, branch);
            }
            if old.is_none_or(|old| old.result.is_none()) {
                self.check_new_result(branch, current.deadline_ms, messages);
            }
        }
    }

    fn check_branch_change(&mut self, old: &BranchView, new: &BranchView) {
        self.require(old.fence <= new.fence, "fences only grow");

        // A dispatched branch reaches these states only when it is taken from its peer.
        let lost_lease = old.state == BranchState::Dispatched
            && matches!(
                new.state,
                BranchState::Waiting | BranchState::Claimed | BranchState::Exhausted
            );
        self.require(
            !(lost_lease && self.has_reliable_peers),
            "a peer that returns within a lease keeps its job",
        );

        let same = (old.state, &old.result, old.fence) == (new.state, &new.result, new.fence);
        self.require(old.state.is_open() || same, "a terminal branch never changes");
    }

    /// Compares the result that a branch has just accepted, if any, with the message behind it.
    fn check_new_result(
        &mut self,
        branch: &BranchView,
        deadline_ms: Option<u64>,
        messages: &[Message],
    ) {
        let Some(result) = &branch.result else {
            return;
        };

        // `serial` is the answer's position in the broker's log.
        let sent = &messages[result["serial"].as_u64().expect("a serial") as usize];
        let answer = sent.json();
        self.require(
            answer["attempt"] == branch.attempt && answer["fence"] == branch.fence,
            "no stale vote",
        );
        self.require(sent.peer() == branch.peer && answer["branch"] == branch.id, "no forged vote");
        self.require(Some(sent.at_ms) <= deadline_ms, "no late vote");
        self.require(
            (branch.state == BranchState::Succeeded) == (answer["approved"] == true),
            "a vote is what the peer said",
        );
    }

    /// Recounts the votes of an operation that is undecided, or was decided by this commit.
    fn check_votes(&mut self, operation: &Operation) {
        let Some(votes) = &operation.votes else {
            return;
        };

        let by_peer = self.rule.unit == Unit::Peer;
        let count_units = |wanted: &dyn Fn(BranchState) -> bool| {
            let branches = operation.branches.iter().filter(|branch| wanted(branch.state));
            branches
                .map(|branch| if by_peer { &branch.peer } else { &branch.id })
                .collect::<BTreeSet<_>>()
                .len() as u64
        };
        let (all, succeeded) =
            (count_units(&|_| true), count_units(&|state| state == BranchState::Succeeded));

        // `possible` is the most units that could still succeed. `enough` says whether the
        // completion rule is met with this many successes.
        let possible = count_units(&|state| state == BranchState::Succeeded || state.is_open());
        let enough = |count: u64| match self.rule.mode {
            CompletionMode::AllTerminal => count_units(&BranchState::is_open) == 0,
            CompletionMode::FirstSuccess => count >= 1,
            CompletionMode::None | CompletionMode::AllSuccessful => count == all,
            CompletionMode::Quorum(Quorum::Count(needed)) => count >= needed,
            CompletionMode::Quorum(Quorum::Fraction { numerator, denominator }) => {
                count * denominator >= all * numerator
            }
        };

        // Each outcome needs its own justification. `CompletionMode::None` awaits no results.
        let timed_out = operation.decided_ms >= operation.deadline_ms;
        let justified = match operation.outcome {
            None => !enough(succeeded),
            Some(Outcome::Succeeded) => enough(succeeded),
            Some(Outcome::Partial) => timed_out && succeeded > 0 && self.rule.partial_on_timeout,
            Some(Outcome::Failed) => {
                let reason = operation.reason.as_deref().unwrap_or_default();
                timed_out
                    || (self.rule.mode != CompletionMode::AllTerminal && !enough(possible))
                    || (enough(succeeded) && reason.ends_with("the aggregator panicked"))
            }
            Some(Outcome::Indeterminate) => {
                self.rule.mode == CompletionMode::None && !enough(succeeded)
            }
            Some(Outcome::Cancelled) => true,
        };

        self.require((votes.units, votes.succeeded) == (all, succeeded), "one vote per unit");
        self.require(justified, "the decision follows from the votes");
    }

    /// Checks a finished history of durable operations.
    pub(crate) fn finished(&mut self, messages: &[Message]) {
        let parsed: Vec<_> = messages.iter().map(|message| (message, message.json())).collect();
        // Identifies each request by its attempt, and each pipeline's output by the pipeline's id,
        // which is its `run` field.
        let mut published_once = BTreeSet::new();
        for (message, value) in &parsed {
            match message.kind() {
                "ask" => {
                    let attempt =
                        format!("{} {} {}", value["op"], value["branch"], value["attempt"]);
                    self.require(published_once.insert(attempt), "one request per attempt");
                }
                "notice" | "record" => self
                    .require(published_once.insert(value["run"].to_string()), "no step runs twice"),
                _ => {}
            }
        }

        for operation in self.operations.clone().values() {
            self.require(operation.settled, "every operation settles");
            self.check_pipeline(operation, &published_once);
            self.check_no_vote_is_lost(operation, &parsed);
        }
    }

    /// `published` includes the id, as JSON, of each pipeline whose last step was published.
    fn check_pipeline(&mut self, operation: &Operation, published: &BTreeSet<String>) {
        let [first, rest @ ..] = &operation.steps[..] else {
            return;
        };

        let is_published = published.contains(&Value::from(operation.id.as_str()).to_string());
        self.require(
            is_published || operation.outcome != Some(Outcome::Succeeded),
            "a confirmed step was published",
        );

        let first_outcome = first
            .operation
            .as_ref()
            .and_then(|id| self.operations.get(id))
            .and_then(|child| child.outcome);
        self.require(
            rest.is_empty() || first_outcome == Some(Outcome::Succeeded),
            "only success continues a pipeline",
        );
    }

    /// A branch must not end as indeterminate if its peer's valid answer was stored in time: before
    /// the deadline, and within the grace period after the decision.
    fn check_no_vote_is_lost(&mut self, operation: &Operation, messages: &[(&Message, Value)]) {
        let grace_end_ms = operation.decided_ms.map(|decided| decided + SETTLEMENT_MS);
        let limit_ms = operation.deadline_ms.min(grace_end_ms);
        let is_answered = |branch: &BranchView| {
            messages.iter().any(|(message, value)| {
                message.kind() == "answer"
                    && message.peer() == branch.peer
                    && value["peer"] == branch.peer
                    && value["op"] == operation.id
                    && value["branch"] == branch.id
                    && value["fence"] == branch.fence
                    && value["approved"].is_boolean()
                    && Some(message.at_ms) < limit_ms
            })
        };

        let mut abandoned =
            operation.branches.iter().filter(|branch| branch.state == BranchState::Indeterminate);
        let is_lost = self.rule.mode != CompletionMode::None && abandoned.any(is_answered);
        self.require(!is_lost, "no timely vote is lost");
    }
}
