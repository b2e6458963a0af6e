//! The attempts that wait for a worker, and what each result of the store means for them.
//!
//! Invariant: of the attempts with one event id, only the first is offered.

use super::suspects::Suspects;
use crate::inbox::ports::{
    ApplyError, AttemptInfo, EndedRequest, FailedAttempt, Later, NO_WORKER, Offer, OpenRequest,
    Received, RequestEnd, Response,
};
use crate::store::StoreError;
use domain_core::inbox::schedule::FailureKind;
use domain_core::inbox::{Answer, Trouble, TroubleClass};
use domain_core::instant::MonotonicInstant;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

/// The most events that are offered in one call.
const LARGEST_OFFER: usize = 256;
/// The limits of the time between two polls for outcomes.
const SHORTEST_POLL: Duration = Duration::from_millis(1);
const LONGEST_POLL: Duration = Duration::from_millis(100);

pub(super) type Outcome = Result<Answer, FailedAttempt>;

pub(super) struct Attempts {
    /// By their numbers, which rise with their arrival.
    pub(super) open: BTreeMap<u64, Attempt>,
    /// The outcomes that their callers have yet to take.
    ended: BTreeMap<u64, Outcome>,
    arrivals: u64,
    leader: Option<u64>,
    pub(super) suspects: Suspects,
    /// Whether the next call is an offer.
    pub(super) has_just_polled: bool,
    /// Whether an attempt has arrived since the last offer began.
    pub(super) has_new: bool,
    /// Whether further events wait for these attempts to end.
    pub(super) has_backlog: bool,
    changed_at: MonotonicInstant,
    polled_at: MonotonicInstant,
}

pub(super) struct Attempt {
    event: Arc<Received>,
    info: AttemptInfo,
    pub(super) stage: Stage,
    pub(super) is_suspect: bool,
    waker: Option<Waker>,
}

pub(super) enum Stage {
    /// A suspect waits for its turn, with this much patience left.
    Waiting(Duration),
    Unoffered,
    Offered(OpenRequest),
    /// The request is gone, and another offer must tell whether the event was applied.
    Gone,
}

impl Attempts {
    pub(super) fn new(timeout: Duration, now: MonotonicInstant) -> Self {
        Self {
            open: BTreeMap::new(),
            ended: BTreeMap::new(),
            arrivals: 0,
            leader: None,
            suspects: Suspects::new(timeout, now),
            has_just_polled: false,
            has_new: false,
            has_backlog: true,
            changed_at: now,
            polled_at: now,
        }
    }

    /// Adds an attempt, and returns its number.
    pub(super) fn enter(&mut self, event: &Arc<Received>, info: AttemptInfo) -> u64 {
        let patience = self.suspects.patience_of(&event.event_id);
        let attempt = Attempt {
            event: Arc::clone(event),
            info,
            stage: patience.map_or(Stage::Unoffered, Stage::Waiting),
            is_suspect: patience.is_some(),
            waker: None,
        };

        self.arrivals += 1;
        self.open.insert(self.arrivals, attempt);
        self.has_new = true;
        self.arrivals
    }

    /// Removes an attempt, and finds another leader if there is none left.
    pub(super) fn leave(&mut self, number: u64) {
        self.open.remove(&number);
        self.ended.remove(&number);
        self.leader.take_if(|leader| *leader == number);

        if self.leader.is_none()
            && let Some(waker) = self.open.values_mut().find_map(|next| next.waker.take())
        {
            waker.wake();
        }
    }

    /// Takes an attempt's outcome, or gives `None` if it is the leader or has just become it.
    pub(super) fn poll(&mut self, number: u64, context: &Context<'_>) -> Poll<Option<Outcome>> {
        let Some(attempt) = self.open.get_mut(&number) else {
            return Poll::Ready(self.ended.remove(&number));
        };
        if *self.leader.get_or_insert(number) == number {
            return Poll::Ready(None);
        }

        attempt.waker = Some(context.waker().clone());
        Poll::Pending
    }

    /// Whether an event or a suspect waits for an outcome.
    fn is_urgent(&self) -> bool {
        self.has_backlog || self.open.values().any(|one| matches!(one.stage, Stage::Waiting(_)))
    }

    /// The time until the next poll. An urgent one waits a quarter of the time since the last change.
    pub(super) fn pause(&self, now: MonotonicInstant) -> Duration {
        if self.is_urgent() {
            (self.changed_at.until(now) / 4).clamp(SHORTEST_POLL, LONGEST_POLL)
        } else {
            now.until(self.polled_at.plus(LONGEST_POLL))
        }
    }

    /// Returns whether a poll is due, and if so notes its time.
    pub(super) fn start_poll(&mut self, now: MonotonicInstant) -> bool {
        let is_due = self.is_urgent() || self.pause(now).is_zero();
        if is_due {
            self.polled_at = now;
        }
        is_due
    }

    /// The numbers of the attempts that have a request, and their events with it.
    pub(super) fn offered(&self) -> (Vec<u64>, Vec<(Arc<Received>, OpenRequest)>) {
        let offered = self.open.iter().filter_map(|(number, attempt)| match &attempt.stage {
            Stage::Offered(request) => Some((*number, (attempt.event.clone(), request.clone()))),
            _ => None,
        });
        offered.unzip()
    }

    /// The numbers of the attempts that need a request, and their events.
    pub(super) fn start_offering(&mut self) -> (Vec<u64>, Vec<(Arc<Received>, AttemptInfo)>) {
        (self.has_just_polled, self.has_new) = (false, false);
        let needs_request =
            |attempt: &Attempt| matches!(attempt.stage, Stage::Unoffered | Stage::Gone);
        if !self.open.values().any(needs_request) {
            return Default::default();
        }

        let mut ids = BTreeSet::new();
        let unoffered = self.open.iter().filter(|(_, attempt)| {
            let is_first = ids.insert((&attempt.event.tenant_id, &attempt.event.event_id));
            is_first && needs_request(attempt)
        });
        unoffered
            .take(LARGEST_OFFER)
            .map(|(number, one)| (*number, (one.event.clone(), one.info)))
            .unzip()
    }

    pub(super) fn record_offers(
        &mut self,
        numbers: &[u64],
        offers: Result<Vec<Offer>, StoreError>,
        now: MonotonicInstant,
    ) {
        self.changed_at = now;
        let offers = self.or_fail(numbers, offers);

        for (&number, offer) in numbers.iter().zip(offers) {
            let Some(attempt) = self.open.get_mut(&number) else {
                continue;
            };
            let outcome = match offer {
                Offer::Open(request) => {
                    attempt.stage = Stage::Offered(request);
                    continue;
                }
                Offer::Again => {
                    attempt.stage = Stage::Unoffered;
                    continue;
                }
                Offer::NoWorker => Err(no_worker(&attempt.event)),
                // This attempt's own worker has recorded the event.
                Offer::Ended(Ok(Answer::Duplicate)) if matches!(attempt.stage, Stage::Gone) => {
                    Ok(Answer::Applied)
                }
                Offer::Ended(result) => result.map_err(FailedAttempt::from),
            };
            self.end(number, outcome);
        }
    }

    pub(super) fn collected(
        &mut self,
        numbers: &[u64],
        ends: Result<Vec<Option<EndedRequest>>, StoreError>,
        now: MonotonicInstant,
    ) {
        let ends = self.or_fail(numbers, ends);

        for (&number, end) in numbers.iter().zip(ends) {
            let (Some(attempt), Some(EndedRequest { end, .. })) = (self.open.get_mut(&number), end)
            else {
                continue;
            };
            self.changed_at = now;
            if matches!(end, RequestEnd::TimedOut | RequestEnd::Lapsed) {
                self.suspects.add(attempt.event.event_id.clone());
            }

            let outcome = match end {
                RequestEnd::Gone => {
                    attempt.stage = Stage::Gone;
                    continue;
                }
                RequestEnd::Applied => Ok(Answer::Applied),
                RequestEnd::Failed { is_permanent, error } => Err(failed(is_permanent, error)),
                RequestEnd::Rejected(reason) => Err(rejected(FailureKind::Final, reason)),
                RequestEnd::Postponed(delay) => Err(with_response(
                    later("the worker's handler asked to be retried later"),
                    FailureKind::Postponed(delay),
                    String::new(),
                )),
                RequestEnd::TimedOut => Err(later(
                    "the worker did not finish within `timeout`; it may have crashed or hung",
                )
                .into()),
                RequestEnd::Lapsed => Err(later(
                    "the worker's transaction ended without a result; it may have crashed",
                )
                .into()),
                RequestEnd::NoWorker => Err(no_worker(&attempt.event)),
            };
            self.end(number, outcome);
        }
    }

    /// The results of a call. If it has failed, there are none, and its attempts end with the error.
    fn or_fail<T>(&mut self, numbers: &[u64], results: Result<Vec<T>, StoreError>) -> Vec<T> {
        results.unwrap_or_else(|error| {
            for number in numbers {
                self.end(*number, Err(error.for_each_caller().into()));
            }
            Vec::new()
        })
    }

    fn end(&mut self, number: u64, outcome: Outcome) {
        if let Some(attempt) = self.open.remove(&number) {
            self.ended.insert(number, outcome);
            attempt.waker.into_iter().for_each(Waker::wake);
        }
    }
}

fn later(reason: &str) -> ApplyError {
    ApplyError::Later(Later(reason.to_owned()))
}

fn with_response(error: ApplyError, kind: FailureKind, excerpt: String) -> FailedAttempt {
    FailedAttempt { error, response: Some(Response { status: Response::WORKER, kind, excerpt }) }
}

fn failed(is_permanent: bool, excerpt: String) -> FailedAttempt {
    if is_permanent {
        rejected(FailureKind::Rejected, excerpt)
    } else {
        with_response(later("the worker's handler failed"), FailureKind::Transient, excerpt)
    }
}

fn rejected(kind: FailureKind, excerpt: String) -> FailedAttempt {
    let reason = "the worker's handler rejected the event";
    let rejection = Trouble::new(TroubleClass::HandlerFailed, reason);
    with_response(ApplyError::Failed(rejection), kind, excerpt)
}

fn no_worker(event: &Received) -> FailedAttempt {
    let cause = format!("{NO_WORKER} {}", event.contract_id);
    with_response(later(&cause), FailureKind::Unattended, String::new())
}
