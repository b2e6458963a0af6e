//! Applies a batch of NATS peers' results and cancellation answers, with one commit for each
//! operation. Judging a message means validating it, matching it to the current attempt of a branch
//! (one peer's part of the operation), and checking the peer's authorization. The message then
//! counts, or is ignored with a reason.
//!
//! Invariant: the publishing peer is read from the subject, which NATS permissions protect. The
//! payload and the record must agree with it.

use super::adapters::{Access, Verdict, find};
use super::advance::Run;
use super::bind::MessageError;
use super::cache::{Key, Transaction};
use super::contain::contain;
use super::definition::{Dispatch, Interaction, Receiver, Results};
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

/// The results, or the cancellation answers, of the interaction `name`, and where they arrive.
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

/// For each candidate, `Ok` if it counted, or the reason why not.
/// `None` if the operation is unknown.
type Verdicts = Option<Vec<Result<(), &'static str>>>;

impl Route<'_> {
    /// Where the route's messages are read. An in-memory operation is known only to its own
    /// process, so it cannot share a consumer with others.
    pub(super) fn source(&self) -> Source {
        match self.receiver.consumer.clone().filter(|_| self.interaction.delivery.durable) {
            Some(consumer) => Source::Consumer(consumer),
            None => Source::Core(self.receiver.address.filter()),
        }
    }

    /// The pointers to the operation, the branch, the peer, the attempt and the fence.
    fn pointers(&self) -> [&str; 5] {
        let at = &self.results.correlation;
        if self.cancel {
            ["/operationId", "/branchId", "/peerId", "/attempt", "/fence"]
        } else {
            [&at.operation, &at.branch, &at.peer, &at.attempt, &at.fence]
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

            routes.extend(results.cancellation.iter().map(|it| Route {
                receiver: &it.result,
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
        let reports = !routes.iter().any(|route| route.reread);

        let mut verdicts = vec![Err("invalid"); batch.len()];
        let mut groups: BTreeMap<(usize, Key), (Vec<usize>, Vec<Candidate<'_>>)> = BTreeMap::new();
        for (position, (message, parsed)) in batch.iter().zip(&parsed).enumerate() {
            let mut violation = None;
            for (number, route) in routes.iter().enumerate() {
                let Receiver { address, peer_parameter, .. } = route.receiver;
                let Some(peer) = address.parameter(&message.subject, peer_parameter) else {
                    continue;
                };
                let Some((payload, value)) = parsed else {
                    violation = Some((
                        peer,
                        format!("the payload is not JSON of at most {MAX_DEPTH} levels"),
                    ));
                    break;
                };

                let pointer = route.pointers()[0];
                let Some(id) = value.pointer(pointer).and_then(Value::as_str) else {
                    violation =
                        Some((peer, format!("at {pointer}: expected the request's operation id")));
                    continue;
                };

                verdicts[position] = Err("unknown-operation");
                let key = self.key_of(route.name, route.interaction, id);
                if domain_core::subject::is_token(&key.1) {
                    let (positions, candidates) = groups.entry((number, key)).or_default();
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

            if let (Some((peer, violation)), Err("invalid")) = (violation, verdicts[position])
                && reports
            {
                self.report_invalid(peer, &violation);
            }
        }

        let mut admissions = Vec::new();
        for ((number, key), (positions, candidates)) in &groups {
            admissions.push(async move {
                (positions, self.admit_group(routes[*number], key, candidates).await)
            });
        }

        let admitted: Vec<_> =
            futures_util::stream::iter(admissions).buffer_unordered(CONCURRENCY).collect().await;

        let mut dispositions = vec![Disposition::Acknowledge; batch.len()];
        for (positions, outcome) in admitted {
            match outcome {
                Ok(judged) => {
                    for (position, verdict) in positions.iter().zip(judged.into_iter().flatten()) {
                        verdicts[*position] = verdicts[*position].or(verdict);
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

        for (verdict, disposition) in verdicts.into_iter().zip(&dispositions) {
            if let (Err(reason), Disposition::Acknowledge) = (verdict, disposition)
                && reports
            {
                self.observe(Event::Ignored(reason));
            }
        }
        dispositions
    }

    async fn admit_group(
        &self,
        route: Route<'_>,
        key: &Key,
        candidates: &[Candidate<'_>],
    ) -> Result<Verdicts, Error> {
        loop {
            let mut transaction = self.begin(key).await?;
            let (committed, verdicts) = match transaction.record.admission.clone() {
                Some(admission) if admission.pipeline => return Ok(None),
                Some(admission) if self.check_can_judge(route, &transaction).is_err() => {
                    if route.reread || transaction.record.is_settled() {
                        return Ok(None);
                    }

                    if !admission.rereads {
                        self.check_can_judge(route, &transaction)?;
                    }

                    // Acknowledge the results, and note their times for an executor that can judge
                    // them to reread. Redelivery could keep returning them here until the consumer
                    // drops them.
                    let span = &mut transaction.record.progress.reread;
                    for time in candidates.iter().filter_map(|it| it.stored_ms) {
                        let (first, last) = span.unwrap_or((time, time));
                        *span = Some((first.min(time), last.max(time)));
                    }

                    let due = Some(transaction.now_ms);
                    let committed = self.commit(&mut transaction, due).await?;
                    (committed, vec![Ok(()); candidates.len()])
                }
                Some(admission) if admission.name != route.name => return Ok(None),
                Some(admission) => {
                    let run = self.resume(admission, &mut transaction)?;
                    let verdicts =
                        self.judge(&run, route, &mut transaction.record, candidates).await?;
                    let committed = self.finish(&run, &mut transaction).await?;
                    if run.due_ms(&transaction.record).is_some_and(|due| due <= transaction.now_ms)
                    {
                        self.wake(key.clone());
                    }
                    (committed, verdicts)
                }
                None if !route.cancel
                    && !route.reread
                    && matches!(route.interaction.dispatch, Dispatch::None(_)) =>
                {
                    let verdicts = self.keep_early(route, &mut transaction, candidates)?;
                    (self.commit(&mut transaction, None).await?, verdicts)
                }
                None => return Ok(None),
            };

            if committed == Committed::Saved {
                return Ok(Some(verdicts));
            }
        }
    }

    /// Checks that this executor has the operation's version of the bundle, and its adapters.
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
    ) -> Result<Vec<Result<(), &'static str>>, Error> {
        let early = &mut transaction.record.early;
        let now = transaction.now_ms;

        let mut verdicts = Vec::new();
        for Candidate { subject, peer, payload, value, stored_ms } in candidates {
            self.setup
                .evidence
                .publisher_identity(&route.receiver.channel, peer, now)
                .map_err(Error::Evidence)?;

            let same_peer = || early.iter().filter(|other| other.subject == *subject);
            verdicts.push(
                if let Err(violation) = self.validate(Some(&route.receiver.payload), value) {
                    self.report_invalid(peer, &violation);
                    Err("invalid")
                } else if same_peer().any(|other| other.payload == *payload) {
                    Err("duplicate")
                } else if same_peer().count() >= MAX_BRANCHES {
                    Err("unknown-operation")
                } else {
                    let subject = (*subject).to_owned();
                    let payload = (*payload).to_owned();
                    early.push(EarlyResult {
                        subject,
                        payload,
                        stored_ms: stored_ms.unwrap_or(now),
                    });
                    Ok(())
                },
            );
        }
        Ok(verdicts)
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

    async fn judge(
        &self,
        run: &Run<'_>,
        route: Route<'_>,
        record: &mut Record,
        candidates: &[Candidate<'_>],
    ) -> Result<Vec<Result<(), &'static str>>, Error> {
        let mut matches = Vec::new();
        for candidate in candidates {
            let matched = match self.read_attempt(route, candidate.value) {
                Ok(claimed) => correlate(run, route, record, candidate, claimed),
                Err(_) if route.reread => Err("invalid"),
                Err(violation) => {
                    record.progress.last_invalid_result =
                        Some(self.report_invalid(candidate.peer, &violation.to_string()));
                    Err("invalid")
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

        let action = if route.cancel { Access::Cancel } else { Access::Result };
        let branches = matches.iter().flatten().map(|matched| matched.index).collect();
        let mut authorized = self.keep_authorized(run, record, action, branches).await?;
        authorized.sort_unstable();

        let verifier = find(&self.setup.adapters.verifiers, &route.results.verifier)?;
        let mut verdicts = Vec::new();
        for (candidate, matched) in candidates.iter().zip(matches) {
            let verdict = matched.and_then(|Matched { index, attempt, fence }| {
                authorized.binary_search(&index).map_err(|_| "revoked")?;
                // An earlier message of this batch may have ended the attempt.
                record.branches()[index].at.expects(attempt, fence).map_err(reason)?;

                if route.cancel {
                    let answer = candidate.value["state"].as_str().unwrap_or("unknown");
                    record.edit(index).cancellation = Some(answer.to_owned());
                    if answer == "stopped" {
                        record
                            .apply(index, BranchEvent::Stopped { attempt, fence })
                            .map_err(reason)?;
                    }
                    return Ok(());
                }

                let claim = run.claim_of(&record.branches()[index]);
                let verify = || verifier(&run.context, &claim, candidate.subject, candidate.value);
                let verdict = contain("verifier", verify).unwrap_or_else(|panicked| {
                    self.observe(Event::Failed(&panicked.into()));
                    Verdict::Retry
                });

                match verdict {
                    Verdict::Reject => return Err("rejected"),
                    Verdict::Retry => run.retry(record, index),
                    Verdict::Accept => {
                        let (field, expected) = &route.results.success;
                        let successful = candidate
                            .value
                            .pointer(field)
                            .is_some_and(|found| equal(found, expected));
                        let branch = record
                            .apply(index, BranchEvent::Result { attempt, fence, successful })
                            .map_err(reason)?;
                        branch.result = Some(candidate.payload.to_owned());
                    }
                }
                Ok(())
            });

            if let Err(reason) = verdict
                && !route.reread
            {
                *record.progress.ignored.entry(reason.to_owned()).or_default() += 1;
            }
            verdicts.push(verdict);
        }
        Ok(verdicts)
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

        let [_, branch, peer, attempt, fence] = route.pointers();
        let field = |pointer| value.pointer(pointer).unwrap_or(&Value::Null);
        let expected =
            |pointer: &str, field| MessageError::Correlation { pointer: pointer.to_owned(), field };
        let number = field(attempt).as_u64().and_then(|it| u32::try_from(it).ok());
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

/// Finds the attempt in flight that a valid, timely message belongs to.
fn correlate(
    run: &Run<'_>,
    route: Route<'_>,
    record: &Record,
    candidate: &Candidate<'_>,
    Attempt { branch, peer, attempt, fence }: Attempt<'_>,
) -> Result<Matched, &'static str> {
    // The stream may still have the results of an earlier operation with the same id.
    let is_earlier = |stored_ms| stored_ms + CLOCK_SKEW_MS < run.admission.created_ms;
    if route.reread && candidate.stored_ms.is_some_and(is_earlier) {
        return Err("stale");
    }

    let index = record.position(branch).ok_or("unknown-branch")?;
    let branch = &record.branches()[index];
    let assigned = branch.peer == candidate.peer;
    if peer != candidate.peer
        || !(assigned || branch.tried.iter().any(|peer| peer == candidate.peer))
    {
        return Err("wrong-peer");
    }

    let limit_ms = match run.cancellation().filter(|_| route.cancel) {
        Some(cancellation) => record.decision().ok_or("stale")?.at_ms + cancellation.timeout_ms,
        None => run.deadline_ms(),
    };
    if candidate.stored_ms.unwrap_or(run.context.now_ms) > limit_ms {
        return Err("late");
    }
    if !assigned || (attempt, fence) != (branch.at.attempt, branch.at.fence) {
        return Err("stale");
    }

    match branch.at.expects(attempt, fence) {
        Err(Ignored::Terminal) if branch.result.is_none() => Err("branch-ended"),
        expected => expected.map(|()| Matched { index, attempt, fence }).map_err(reason),
    }
}

fn reason(ignored: Ignored) -> &'static str {
    match ignored {
        Ignored::Terminal => "duplicate",
        Ignored::Stale | Ignored::Inapplicable => "stale",
    }
}

/// JSON equality, in which `1` and `1.0` are the same number.
fn equal(one: &Value, other: &Value) -> bool {
    one == other || ((one.is_f64() || other.is_f64()) && one.as_f64() == other.as_f64())
}

pub(super) fn parse(payload: &[u8]) -> Option<(&str, Value)> {
    let text = std::str::from_utf8(payload).ok()?;
    let value = serde_json::from_str(text).ok()?;
    is_shallow(&value, MAX_DEPTH).then_some((text, value))
}
