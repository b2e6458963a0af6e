//! Applies a batch of NATS peers' results and cancellation answers, with one commit for each
//! operation. Judging a message means validating it, matching it to the current attempt of a branch
//! (one peer's part of the operation), and checking the peer's authorization. The message then
//! counts, or is ignored with a reason.
//!
//! Invariant: the publishing peer is read from the subject, which NATS permissions protect. The
//! payload and the record must agree with it.

use super::adapters::{Access, Verdict, Verifier, find};
use super::advance::Run;
use super::bind::MessageError;
use super::cache::{Key, Transaction};
use super::contain::catch_panic;
use super::definition::{Dispatch, Interaction, Receiver, Results};
use super::ignore_reason::IgnoreReason;
use super::numbers::has_oversized_integer;
use super::ports::{Committed, Disposition, Incoming, Source};
use super::record::{EarlyResult, MAX_DEPTH, Record, is_shallow};
use super::spans::CLOCK_SKEW_MS;
use super::{Error, Event, Executor};
use domain_core::interaction::{BranchEvent, Ignored, MAX_BRANCHES};
use futures_util::StreamExt as _;
use serde_json::Value;
use std::collections::BTreeMap;
use std::time::Duration;

/// When a message that cannot be judged now is delivered again.
const REDELIVERY: Duration = Duration::from_secs(5);
/// The operations of one batch that are committed concurrently.
const CONCURRENCY: usize = 8;
/// Validation errors are cut to this length, because they can quote field names that the peer
/// chose.
const MAX_VIOLATION_CHARS: usize = 300;

/// The results, or the cancellation answers, of the interaction `name`, and where they arrive. An
/// interaction is a kind of operation, which sends requests to peers and gathers their results.
#[derive(Clone, Copy)]
pub(super) struct Route<'a> {
    name: &'a str,
    interaction: &'a Interaction,
    results: &'a Results,
    pub(super) receiver: &'a Receiver,
    /// Whether the messages are `CancelResult`s.
    cancel: bool,
    /// Whether the messages were probably judged before, so that those that do not count are not
    /// reported.
    reread: bool,
}

/// A message that names an operation.
struct Candidate<'a> {
    subject: &'a str,
    /// The peer that the subject names.
    peer: &'a str,
    payload: &'a str,
    value: &'a Value,
    stored_ms: Option<u64>,
}

/// The attempt that a message claims to answer.
/// `fence` is a fencing token, which grows with each new attempt.
struct Attempt<'a> {
    branch: &'a str,
    peer: &'a Value,
    attempt: u32,
    fence: u64,
}

/// An attempt in flight, and the position of its branch.
struct Matched {
    index: usize,
    attempt: u32,
    fence: u64,
}

/// `Ok` if a message counted.
type Judgement = Result<(), IgnoreReason>;

/// The messages of a batch that name the same operation on the same route.
#[derive(Default)]
struct Group<'a> {
    /// Each candidate's position in the batch.
    positions: Vec<usize>,
    candidates: Vec<Candidate<'a>>,
}

/// A batch's messages by route number and operation.
type Groups<'a> = BTreeMap<(usize, Key), Group<'a>>;

/// JSON Pointers to the fields by which a message names the attempt that it answers.
struct Pointers<'a> {
    operation: &'a str,
    branch: &'a str,
    peer: &'a str,
    attempt: &'a str,
    fence: &'a str,
}

impl Route<'_> {
    /// Where the route's messages are read. An in-memory operation is known only to its own
    /// process, so it cannot share a consumer with others.
    pub(super) fn source(&self) -> Source {
        match self.receiver.consumer.clone().filter(|_| self.interaction.delivery.durable) {
            Some(consumer) => Source::Consumer(consumer),
            None => Source::Core(self.receiver.address.filter()),
        }
    }

    /// A cancellation answer has fixed field names, and a result has those of the contract.
    fn pointers(&self) -> Pointers<'_> {
        if self.cancel {
            Pointers {
                operation: "/operationId",
                branch: "/branchId",
                peer: "/peerId",
                attempt: "/attempt",
                fence: "/fence",
            }
        } else {
            let correlation = &self.results.correlation;
            Pointers {
                operation: &correlation.operation,
                branch: &correlation.branch,
                peer: &correlation.peer,
                attempt: &correlation.attempt,
                fence: &correlation.fence,
            }
        }
    }
}

impl Executor {
    pub(super) fn routes(&self) -> Vec<Route<'_>> {
        let mut routes = Vec::new();
        for (name, interaction) in &self.setup.contract.interactions {
            let Some(results) = &interaction.results else {
                continue;
            };

            let route = Route {
                name,
                interaction,
                results,
                receiver: &results.receiver,
                cancel: false,
                reread: false,
            };
            routes.push(route);

            routes.extend(results.cancellation.iter().map(|cancellation| Route {
                receiver: &cancellation.result,
                cancel: true,
                ..route
            }));
        }
        routes
    }

    pub(super) fn routes_to_reread(&self, name: &str) -> Vec<Route<'_>> {
        let mut routes = self.routes();
        routes.retain(|route| route.name == name);
        routes.iter_mut().for_each(|route| route.reread = true);
        routes
    }

    /// Groups messages by operation and commits each group.
    /// Returns whether to acknowledge or redeliver each one.
    pub(super) async fn admit_batch(
        &self,
        routes: &[Route<'_>],
        batch: &[Incoming],
    ) -> Vec<Disposition> {
        let parsed: Vec<_> = batch.iter().map(|message| parse(&message.payload)).collect();
        let should_report = !routes.iter().any(|route| route.reread);

        let (groups, mut judgements) =
            self.group_by_operation(routes, batch, &parsed, should_report);

        let mut commits = Vec::new();
        for ((number, key), Group { positions, candidates }) in &groups {
            commits.push(async move {
                (positions, self.judge_and_commit(routes[*number], key, candidates).await)
            });
        }
        let outcomes: Vec<_> =
            futures_util::stream::iter(commits).buffer_unordered(CONCURRENCY).collect().await;

        // A message counts if any route accepted it. It is redelivered if any of its groups failed.
        let mut dispositions = vec![Disposition::Acknowledge; batch.len()];
        for (positions, outcome) in outcomes {
            match outcome {
                Ok(judged) => {
                    for (position, judgement) in positions.iter().zip(judged.into_iter().flatten())
                    {
                        judgements[*position] = judgements[*position].or(judgement);
                    }
                }
                Err(error) => {
                    self.observe(Event::Failed(&error));
                    for position in positions {
                        dispositions[*position] = Disposition::Redeliver(REDELIVERY);
                    }
                }
            }
        }

        for (judgement, disposition) in judgements.into_iter().zip(&dispositions) {
            if let (Err(reason), Disposition::Acknowledge) = (judgement, disposition)
                && should_report
            {
                self.observe(Event::Ignored(reason.as_str()));
            }
        }
        dispositions
    }

    /// Finds each message's operation on every route that its subject matches. Also returns each
    /// message's judgement for the case that no operation accepts it.
    fn group_by_operation<'a>(
        &self,
        routes: &[Route<'a>],
        batch: &'a [Incoming],
        parsed: &'a [Option<(&'a str, Value)>],
        should_report: bool,
    ) -> (Groups<'a>, Vec<Judgement>) {
        let mut judgements = vec![Err(IgnoreReason::Invalid); batch.len()];
        let mut groups = Groups::new();
        for (position, (message, parsed)) in batch.iter().zip(parsed).enumerate() {
            let mut violation = None;
            for (number, route) in routes.iter().enumerate() {
                let Receiver { address, peer_parameter, .. } = route.receiver;
                let Some(peer) = address.parameter(&message.subject, peer_parameter) else {
                    continue;
                };
                let Some((payload, value)) = parsed else {
                    violation = Some((peer, format!("the payload {}", unparsable())));
                    break;
                };

                let pointer = route.pointers().operation;
                let Some(id) = value.pointer(pointer).and_then(Value::as_str) else {
                    violation =
                        Some((peer, format!("at {pointer}: expected the request's operation id")));
                    continue;
                };

                judgements[position] = Err(IgnoreReason::UnknownOperation);
                let key = self.key_of(route.name, route.interaction, id);
                if domain_core::subject::is_token(&key.id) {
                    let Group { positions, candidates } = groups.entry((number, key)).or_default();
                    positions.push(position);
                    candidates.push(Candidate {
                        subject: &message.subject,
                        peer,
                        payload,
                        value,
                        stored_ms: message.stored_ms,
                    });
                }
            }

            if let (Some((peer, violation)), Err(IgnoreReason::Invalid)) =
                (violation, judgements[position])
                && should_report
            {
                self.report_invalid(peer, &violation);
            }
        }

        (groups, judgements)
    }

    /// Judges one operation's messages and commits, starting again after a conflict. Returns `None`
    /// if the route has no such operation to judge them for. `admission` describes how the
    /// operation was started, and is absent until then.
    async fn judge_and_commit(
        &self,
        route: Route<'_>,
        key: &Key,
        candidates: &[Candidate<'_>],
    ) -> Result<Option<Vec<Judgement>>, Error> {
        loop {
            let mut transaction = self.begin(key).await?;
            let (committed, judgements) = match transaction.record.admission.clone() {
                Some(admission) if admission.pipeline => return Ok(None),
                Some(admission) if self.check_can_judge(route, &transaction).is_err() => {
                    if route.reread || transaction.record.is_settled() {
                        return Ok(None);
                    }
                    // The operation's own executors do not reread, so fail with the reason, which
                    // has the messages redelivered.
                    if !admission.rereads {
                        self.check_can_judge(route, &transaction)?;
                    }

                    // Acknowledge the results, and leave them to an executor that can judge them.
                    // Redelivery could keep returning them here until the consumer drops them.
                    request_reread(&mut transaction.record, candidates);
                    let due = Some(transaction.now_ms);
                    let committed = self.commit(&mut transaction, due).await?;
                    (committed, vec![Ok(()); candidates.len()])
                }
                Some(admission) if admission.name != route.name => return Ok(None),
                Some(admission) => {
                    let run = self.resume(admission, &mut transaction)?;
                    let judgements =
                        self.judge(&run, route, &mut transaction.record, candidates).await?;
                    let committed = self.finish(&run, &mut transaction).await?;
                    if run.due_ms(&transaction.record).is_some_and(|due| due <= transaction.now_ms)
                    {
                        self.wake(key.clone());
                    }
                    (committed, judgements)
                }
                // The operation has not started, and another application sends its requests.
                None if !route.cancel
                    && !route.reread
                    && matches!(route.interaction.dispatch, Dispatch::None(_)) =>
                {
                    let judgements = self.keep_early(route, &mut transaction, candidates)?;
                    (self.commit(&mut transaction, None).await?, judgements)
                }
                None => return Ok(None),
            };

            if committed == Committed::Saved {
                return Ok(Some(judgements));
            }
        }
    }

    /// Checks that this executor has the operation's contract files, and implements the hooks
    /// (adapters) that they name.
    fn check_can_judge(&self, route: Route<'_>, transaction: &Transaction) -> Result<(), Error> {
        match self.admission(transaction)? {
            Some(admission) if admission.name == route.name => {
                self.check_adapters(route.interaction)
            }
            _ => Ok(()),
        }
    }

    /// Keeps results that precede their operation, which happens when another application publishes
    /// the requests.
    fn keep_early(
        &self,
        route: Route<'_>,
        transaction: &mut Transaction,
        candidates: &[Candidate<'_>],
    ) -> Result<Vec<Judgement>, Error> {
        let early = &mut transaction.record.early;
        let now = transaction.now_ms;

        let mut judgements = Vec::new();
        for Candidate { subject, peer, payload, value, stored_ms } in candidates {
            self.setup
                .evidence
                .publisher_identity(&route.receiver.channel, peer, now)
                .map_err(Error::Evidence)?;

            let same_peer = || early.iter().filter(|other| other.subject == *subject);
            let judgement = if let Err(violation) =
                self.validate(Some(&route.receiver.payload), value)
            {
                self.report_invalid(peer, &violation);
                Err(IgnoreReason::Invalid)
            } else if same_peer().any(|other| other.payload == *payload) {
                Err(IgnoreReason::Duplicate)
            } else if same_peer().count() >= MAX_BRANCHES {
                Err(IgnoreReason::UnknownOperation)
            } else {
                let subject = (*subject).to_owned();
                let payload = (*payload).to_owned();
                early.push(EarlyResult { subject, payload, stored_ms: stored_ms.unwrap_or(now) });
                Ok(())
            };
            judgements.push(judgement);
        }
        Ok(judgements)
    }

    /// Judges the results that were kept for an operation that is now being admitted.
    pub(super) async fn replay_early(
        &self,
        run: &Run<'_>,
        transaction: &mut Transaction,
        early: &[EarlyResult],
    ) -> Result<(), Error> {
        let Some(results) = &run.interaction.results else {
            return Ok(());
        };

        let receiver = &results.receiver;
        let route = Route {
            name: &run.admission.name,
            interaction: run.interaction,
            results,
            receiver,
            cancel: false,
            reread: false,
        };

        let parsed: Vec<_> = early
            .iter()
            .filter_map(|result| Some((result, parse(result.payload.as_bytes())?)))
            .collect();

        let candidates = parsed.iter().filter_map(|(result, (payload, value))| {
            let peer = receiver.address.parameter(&result.subject, &receiver.peer_parameter)?;
            Some(Candidate {
                subject: &result.subject,
                peer,
                payload,
                value,
                stored_ms: Some(result.stored_ms),
            })
        });
        let candidates: Vec<_> = candidates.collect();
        self.judge(run, route, &mut transaction.record, &candidates).await.map(drop)
    }

    /// Applies the messages that count to `record`, and counts the others there by reason.
    async fn judge(
        &self,
        run: &Run<'_>,
        route: Route<'_>,
        record: &mut Record,
        candidates: &[Candidate<'_>],
    ) -> Result<Vec<Judgement>, Error> {
        let matches = self.match_attempts(run, route, record, candidates)?;

        // Check that the peers of those branches are still authorized.
        let action = if route.cancel { Access::Cancel } else { Access::Result };
        let branches = matches.iter().flatten().map(|matched| matched.index).collect();
        let mut authorized = self.keep_authorized(run, record, action, branches).await?;
        authorized.sort_unstable();

        // Apply the messages in order.
        let verifier = find(&self.setup.adapters.verifiers, &route.results.verifier)?;
        let mut judgements = Vec::new();
        for (candidate, matched) in candidates.iter().zip(matches) {
            let judgement = matched.and_then(|matched| {
                authorized.binary_search(&matched.index).map_err(|_| IgnoreReason::Revoked)?;
                // An earlier message of this batch may have ended the attempt.
                record.branches()[matched.index].at.expects(matched.attempt, matched.fence)?;

                if route.cancel {
                    apply_cancellation_answer(record, candidate, matched)
                } else {
                    self.apply_result(run, route, verifier, record, candidate, matched)
                }
            });

            if let Err(reason) = judgement
                && !route.reread
            {
                *record.progress.ignored.entry(reason.as_str().to_owned()).or_default() += 1;
            }
            judgements.push(judgement);
        }
        Ok(judgements)
    }

    /// Matches each message to an attempt in flight, and notes the last invalid one in `record`.
    fn match_attempts(
        &self,
        run: &Run<'_>,
        route: Route<'_>,
        record: &mut Record,
        candidates: &[Candidate<'_>],
    ) -> Result<Vec<Result<Matched, IgnoreReason>>, Error> {
        let mut matches = Vec::new();
        for candidate in candidates {
            let matched = match self.read_attempt(route, candidate.value) {
                Ok(claimed) => correlate(run, route, record, candidate, claimed),
                Err(_) if route.reread => Err(IgnoreReason::Invalid),
                Err(violation) => {
                    record.progress.last_invalid_result =
                        Some(self.report_invalid(candidate.peer, &violation.to_string()));
                    Err(IgnoreReason::Invalid)
                }
            };

            if matched.is_ok() && route.receiver.attested {
                // Without proof that only this peer can use the subject, fail so that the message
                // is redelivered.
                let attested = self.setup.evidence.publisher_identity(
                    &route.receiver.channel,
                    candidate.peer,
                    run.context.now_ms,
                );
                attested.map_err(Error::Evidence)?;
            }
            matches.push(matched);
        }
        Ok(matches)
    }

    /// Passes a result to the application's verifier. An accepted result ends its branch.
    fn apply_result(
        &self,
        run: &Run<'_>,
        route: Route<'_>,
        verifier: &Verifier,
        record: &mut Record,
        candidate: &Candidate<'_>,
        Matched { index, attempt, fence }: Matched,
    ) -> Judgement {
        let claim = run.claim_of(&record.branches()[index]);
        let verify = || verifier(&run.context, &claim, candidate.subject, candidate.value);
        let verdict = catch_panic("verifier", verify).unwrap_or_else(|panicked| {
            self.observe(Event::Failed(&panicked.into()));
            Verdict::Retry
        });

        match verdict {
            Verdict::Reject => return Err(IgnoreReason::Rejected),
            Verdict::Retry => run.retry(record, index),
            Verdict::Accept => {
                let (field, expected) = &route.results.success;
                let successful =
                    candidate.value.pointer(field).is_some_and(|found| equal(found, expected));
                let branch =
                    record.apply(index, BranchEvent::Result { attempt, fence, successful })?;
                branch.result = Some(candidate.payload.to_owned());
            }
        }
        Ok(())
    }

    /// Validates a message, and returns its correlation fields or the violation.
    fn read_attempt<'a>(
        &self,
        route: Route<'_>,
        value: &'a Value,
    ) -> Result<Attempt<'a>, MessageError> {
        let schema = &route.receiver.payload;
        let stricter = route.results.verifier.input_schema.as_ref();
        self.validate(Some(schema), value)?;
        self.validate(stricter.filter(|other| !route.cancel && *other != schema), value)?;

        let Pointers { branch, peer, attempt, fence, .. } = route.pointers();
        let field = |pointer| value.pointer(pointer).unwrap_or(&Value::Null);
        let expected =
            |pointer: &str, field| MessageError::Correlation { pointer: pointer.to_owned(), field };
        let number = field(attempt).as_u64().and_then(|number| u32::try_from(number).ok());
        Ok(Attempt {
            branch: field(branch).as_str().ok_or_else(|| expected(branch, "branch id"))?,
            peer: field(peer),
            attempt: number.ok_or_else(|| expected(attempt, "attempt"))?,
            fence: field(fence).as_u64().ok_or_else(|| expected(fence, "fence"))?,
        })
    }

    /// Tells the observer about an invalid message, and returns one line that is safe to print.
    fn report_invalid(&self, peer: &str, violation: &str) -> String {
        let violation: String = violation.chars().take(MAX_VIOLATION_CHARS).collect();
        let violation = &violation.replace(char::is_control, "\u{fffd}");
        self.observe(Event::InvalidResult { peer, violation });
        format!("peer {peer}: {violation}")
    }
}

/// Stores a peer's answer to a cancel request. Only the answer `stopped` ends the branch.
fn apply_cancellation_answer(
    record: &mut Record,
    candidate: &Candidate<'_>,
    Matched { index, attempt, fence }: Matched,
) -> Judgement {
    let answer = candidate.value["state"].as_str().unwrap_or("unknown");
    record.edit(index).cancellation = Some(answer.to_owned());
    if answer == "stopped" {
        record.apply(index, BranchEvent::Stopped { attempt, fence })?;
    }
    Ok(())
}

/// Widens the time span that is to be read from the stream again, so that it covers the messages.
fn request_reread(record: &mut Record, candidates: &[Candidate<'_>]) {
    let span = &mut record.progress.reread;
    for time in candidates.iter().filter_map(|candidate| candidate.stored_ms) {
        let (first, last) = span.unwrap_or((time, time));
        *span = Some((first.min(time), last.max(time)));
    }
}

/// Finds the attempt in flight that a valid, timely message belongs to.
fn correlate(
    run: &Run<'_>,
    route: Route<'_>,
    record: &Record,
    candidate: &Candidate<'_>,
    Attempt { branch, peer, attempt, fence }: Attempt<'_>,
) -> Result<Matched, IgnoreReason> {
    // The stream may still have the results of an earlier operation with the same id.
    let is_earlier = |stored_ms| stored_ms + CLOCK_SKEW_MS < run.admission.created_ms;
    if route.reread && candidate.stored_ms.is_some_and(is_earlier) {
        return Err(IgnoreReason::Stale);
    }

    let index = record.position(branch).ok_or(IgnoreReason::UnknownBranch)?;
    let branch = &record.branches()[index];
    let assigned = branch.peer == candidate.peer;
    if peer != candidate.peer
        || !(assigned || branch.tried.iter().any(|peer| peer == candidate.peer))
    {
        return Err(IgnoreReason::WrongPeer);
    }

    let limit_ms = match run.cancellation().filter(|_| route.cancel) {
        Some(cancellation) => {
            record.decision().ok_or(IgnoreReason::Stale)?.at_ms + cancellation.timeout_ms
        }
        None => run.deadline_ms(),
    };
    if candidate.stored_ms.unwrap_or(run.context.now_ms) > limit_ms {
        return Err(IgnoreReason::Late);
    }
    if !assigned || (attempt, fence) != (branch.at.attempt, branch.at.fence) {
        return Err(IgnoreReason::Stale);
    }

    match branch.at.expects(attempt, fence) {
        Err(Ignored::Terminal) if branch.result.is_none() => Err(IgnoreReason::BranchEnded),
        expected => {
            expected.map(|()| Matched { index, attempt, fence }).map_err(IgnoreReason::from)
        }
    }
}

/// JSON equality, in which `1` and `1.0` are the same number.
fn equal(left: &Value, right: &Value) -> bool {
    left == right || ((left.is_f64() || right.is_f64()) && left.as_f64() == right.as_f64())
}

/// Why [`parse`] rejects a payload.
pub(super) fn unparsable() -> String {
    format!(
        "is not JSON of at most {MAX_DEPTH} levels, or has an integer beyond 64 bits; send such a \
         number as a string"
    )
}

pub(super) fn parse(payload: &[u8]) -> Option<(&str, Value)> {
    let text = std::str::from_utf8(payload).ok()?;
    let value = serde_json::from_str(text).ok()?;
    (is_shallow(&value, MAX_DEPTH) && !has_oversized_integer(text)).then_some((text, value))
}
