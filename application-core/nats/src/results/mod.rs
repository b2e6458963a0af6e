//! Applies a batch of peers' results and cancellation answers, with one commit for each operation.
//!
//! Invariant: the publishing peer is read from the subject, which NATS permissions protect. The
//! payload and the record must agree with it.

mod early;
mod judge;
mod route;

pub(super) use route::Route;

use super::cache::{Key, Transaction};
use super::definition::{Dispatch, Receiver};
use super::ignore_reason::IgnoreReason;
use super::numbers::has_oversized_integer;
use super::ports::{Committed, Disposition, Incoming};
use super::record::{MAX_DEPTH, Record, is_shallow};
use super::{Error, Event, Executor};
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

/// A message that names an operation.
struct Candidate<'a> {
    subject: &'a str,
    /// The peer that the subject names.
    peer: &'a str,
    payload: &'a str,
    value: &'a Value,
    stored_ms: Option<u64>,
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

impl Executor {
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
                if crate::subject::is_token(&key.id) {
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

    /// Tells the observer about an invalid message, and returns one line that is safe to print.
    fn report_invalid(&self, peer: &str, violation: &str) -> String {
        let violation: String = violation.chars().take(MAX_VIOLATION_CHARS).collect();
        let violation = &violation.replace(char::is_control, "\u{fffd}");
        self.observe(Event::InvalidResult { peer, violation });
        format!("peer {peer}: {violation}")
    }
}

/// Widens the time span that is to be read from the stream again, so that it covers the messages.
fn request_reread(record: &mut Record, candidates: &[Candidate<'_>]) {
    let span = &mut record.progress.reread;
    for time in candidates.iter().filter_map(|candidate| candidate.stored_ms) {
        let (first, last) = span.unwrap_or((time, time));
        *span = Some((first.min(time), last.max(time)));
    }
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
