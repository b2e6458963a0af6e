//! Judges one operation's messages: validates each, matches it to the current attempt of a branch,
//! and checks the peer's authorization. The message then counts, or is ignored with a reason.

use super::route::Pointers;
use super::{Candidate, Judgement, Route};
use crate::adapters::{Access, Verdict, Verifier, find};
use crate::advance::Run;
use crate::bind::MessageError;
use crate::contain::catch_panic;
use crate::ignore_reason::IgnoreReason;
use crate::interaction::{BranchEvent, Ignored};
use crate::record::Record;
use crate::spans::CLOCK_SKEW_MS;
use crate::{Error, Event, Executor};
use serde_json::Value;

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

impl Executor {
    /// Applies the messages that count to `record`, and counts the others there by reason.
    pub(super) async fn judge(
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
                self.setup.evidence.publisher_identity(
                    &route.receiver.channel,
                    candidate.peer,
                    run.context.now_ms,
                )?;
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
