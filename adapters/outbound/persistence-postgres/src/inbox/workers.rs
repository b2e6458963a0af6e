//! Passes a subscription's events to workers through the table `inbox_request`, and waits for the
//! outcomes. `R__05_inbox_workers.sql` has the functions and their terms.
//!
//! Invariant: only a worker records an event as applied, in its handler's transaction. A request that
//! is gone proves nothing, so its event is screened again.
//!
//! An event that crashes a worker makes the requests in its other slots time out too. Their retries
//! fall due together, and would fail together until all of them were held. An event that has timed
//! out is therefore a *suspect*, and suspects are offered one at a time.

use super::handle::PostgresInbox;
use super::webhook::{self, GROUP, Item, Screening, Step};
use crate::columns::from_row;
use crate::errors::Fault;
use crate::store::Tx;
use application_core::inbox::ports::{
    ApplyError, FailedAttempt, Later, Received, Response, Workers,
};
use application_core::store::StoreError;
use domain_core::identity::EventId;
use domain_core::inbox::schedule::FailureKind;
use domain_core::inbox::{Answer, Trouble, TroubleClass};
use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, timeout};

/// The limits of the time between two polls, which is a quarter of the time since the last change.
const SHORTEST_POLL: Duration = Duration::from_millis(1);
const LONGEST_POLL: Duration = Duration::from_millis(100);

/// How many of the latest events that timed out are remembered as suspects.
const MOST_SUSPECTS: usize = 1_024;
/// A suspect waits for its turn for at most this many handler timeouts, so that many handlers that
/// hang do not stall their retries.
const SUSPECT_PATIENCE: u32 = 2;

type Outcome = Result<Answer, FailedAttempt>;

/// Feeds the task that runs the transactions. The task ends when this is dropped.
pub(super) struct Offers(mpsc::UnboundedSender<Attempt>);

/// An attempt that has no outcome yet.
struct Attempt {
    event: Arc<Received>,
    stage: Stage,
    is_suspect: bool,
    reply: oneshot::Sender<Outcome>,
}

enum Stage {
    /// The event is a suspect that waits for its turn, at most until this time.
    Waiting(Instant),
    /// The event has not been offered to the workers.
    Unoffered,
    /// The request with this token awaits a worker, or a worker is handling it.
    Offered(String),
    /// The request is gone, normally because a worker has applied the event.
    Gone,
}

impl Attempt {
    /// The token of its open request.
    fn token(&self) -> Option<&str> {
        match &self.stage {
            Stage::Offered(token) => Some(token),
            Stage::Waiting(_) | Stage::Unoffered | Stage::Gone => None,
        }
    }

    fn needs_screening(&self) -> bool {
        matches!(self.stage, Stage::Unoffered | Stage::Gone)
    }
}

/// What one transaction has done for an attempt.
enum Progress {
    Unchanged,
    Reached(Stage),
    Ended(Outcome),
}

struct Task {
    inbox: PostgresInbox,
    workers: Arc<dyn Workers>,
    /// The latest first.
    suspects: VecDeque<EventId>,
}

impl Offers {
    pub(super) fn start(inbox: &PostgresInbox, workers: &Arc<dyn Workers>) -> Self {
        let (sender, attempts) = mpsc::unbounded_channel();
        // The task must not own the sender, which would keep it alive forever.
        let inbox = PostgresInbox { webhook_delivery: None, ..inbox.clone() };
        let task = Task { inbox, workers: Arc::clone(workers), suspects: VecDeque::new() };
        tokio::spawn(task.run(attempts));
        Self(sender)
    }

    pub(super) async fn attempt(&self, event: &Arc<Received>) -> Outcome {
        let (reply, outcome) = oneshot::channel();
        drop(self.0.send(Attempt {
            event: Arc::clone(event),
            stage: Stage::Unoffered,
            is_suspect: false,
            reply,
        }));
        outcome.await.map_err(|_| webhook::shutting_down())?
    }
}

impl Task {
    async fn run(mut self, mut new: mpsc::UnboundedReceiver<Attempt>) {
        let mut open = Vec::new();
        let mut changed_at = Instant::now();
        loop {
            let pause = if open.is_empty() {
                Duration::MAX
            } else {
                (changed_at.elapsed() / 4).clamp(SHORTEST_POLL, LONGEST_POLL)
            };
            let first_new = open.len();
            if timeout(pause, new.recv_many(&mut open, GROUP)).await == Ok(0) {
                return;
            }
            self.mark_suspects(&mut open[first_new..]);

            // The offer of a cancelled attempt expires, unless its partition's next owner adopts it.
            open.retain(|attempt| !attempt.reply.is_closed());
            let collected = self.collect(&open).await;
            let mut has_changed = self.settle_all(&mut open, collected);

            start_next_suspects(&mut open);
            if open.iter().any(Attempt::needs_screening) {
                let screened = self.inbox.store.run(|tx| self.screen_and_offer(tx, &open)).await;
                has_changed |= self.settle_all(&mut open, screened);
            }
            if has_changed {
                changed_at = Instant::now();
            }
        }
    }

    /// Makes the new attempts of suspects wait for their turn.
    fn mark_suspects(&self, new: &mut [Attempt]) {
        let until = Instant::now() + self.inbox.handler_timeout * SUSPECT_PATIENCE;
        for attempt in new {
            if self.suspects.contains(&attempt.event.event_id) {
                attempt.is_suspect = true;
                attempt.stage = Stage::Waiting(until);
            }
        }
    }

    /// Applies each attempt's progress, and returns whether there was any. An error ends them all.
    fn settle_all(&self, open: &mut Vec<Attempt>, step: Result<Vec<Progress>, StoreError>) -> bool {
        let progress = step.unwrap_or_else(|error| {
            let failed = || Progress::Ended(Err(webhook::shared(&error).into()));
            open.iter().map(|_| failed()).collect()
        });
        let has_changed = progress.iter().any(|progress| !matches!(progress, Progress::Unchanged));

        let attempts = std::mem::take(open).into_iter().zip(progress);
        open.extend(attempts.filter_map(|(attempt, progress)| self.settle(attempt, progress)));
        has_changed
    }

    /// Returns the attempt if it is still open.
    fn settle(&self, attempt: Attempt, progress: Progress) -> Option<Attempt> {
        match progress {
            Progress::Unchanged => Some(attempt),
            Progress::Reached(stage) => Some(Attempt { stage, ..attempt }),
            Progress::Ended(outcome) => {
                if matches!(outcome, Ok(Answer::Applied)) {
                    self.workers.applied(&attempt.event);
                }
                drop(attempt.reply.send(outcome));
                None
            }
        }
    }

    /// Finds the requests that have ended, in one round trip, and returns each attempt's progress.
    async fn collect(&mut self, open: &[Attempt]) -> Result<Vec<Progress>, StoreError> {
        // The tokens are UUIDs from the database, so they need no escaping.
        let tokens = Vec::from_iter(open.iter().filter_map(Attempt::token)).join(",");
        let mut ended = HashMap::new();
        if !tokens.is_empty() {
            let query = format!(
                "SELECT request::text, outcome, detail FROM countersign.collect_requests('{{{tokens}}}')"
            );
            let rows: Vec<Collected> = self.inbox.store.look_up(&query).await?.all()?;
            ended.extend(rows.into_iter().map(|row| (row.request.clone(), row)));
        }

        let progress = |attempt: &Attempt| {
            let Some(row) = attempt.token().and_then(|token| ended.remove(token)) else {
                return Progress::Unchanged;
            };
            if row.outcome == TIMED_OUT {
                self.suspects.truncate(MOST_SUSPECTS - 1);
                self.suspects.push_front(attempt.event.event_id.clone());
            }
            row.into_progress(&attempt.event)
        };
        Ok(open.iter().map(progress).collect())
    }

    /// Screens the events that have no request, and offers those that are deliverable. Returns each
    /// attempt's progress.
    async fn screen_and_offer(&self, mut tx: Tx, open: &[Attempt]) -> Result<Vec<Progress>, Fault> {
        let mut progress = Vec::from_iter(open.iter().map(|_| Progress::Unchanged));
        let unoffered = Vec::from_iter((0..open.len()).filter(|at| open[*at].needs_screening()));

        let item = |index: &usize| Item {
            event: Arc::clone(&open[*index].event),
            step: Step::Screen,
            epoch: self.inbox.epoch(),
        };
        let items = Vec::from_iter(unoffered.iter().map(item));
        let screenings =
            webhook::screen_and_record(&mut tx, &self.inbox, &Vec::from_iter(&items)).await?;
        let mut deliverable = Vec::new();
        for (index, screening) in unoffered.into_iter().zip(screenings) {
            match outcome_of(screening, &open[index]) {
                Some(outcome) => progress[index] = Progress::Ended(outcome),
                None => deliverable.push(index),
            }
        }

        let events = Vec::from_iter(deliverable.iter().map(|index| &*open[*index].event));
        for (index, token) in deliverable.iter().zip(self.offer(&mut tx, &events).await?) {
            progress[*index] = Progress::Reached(token.map_or(Stage::Unoffered, Stage::Offered));
        }

        // An offer that a crash loses is merely made again, so it need not wait for the disk. An
        // outcome lets the subscription's position advance, so what it has stored must be durable.
        if deliverable.len() == items.len() {
            tx.commit_after("SET LOCAL synchronous_commit = off").await?;
        } else {
            tx.commit().await?;
        }
        Ok(progress)
    }

    /// Returns each event's token, or `None` if the event must be screened again.
    async fn offer(&self, tx: &mut Tx, events: &[&Received]) -> Result<Vec<Option<String>>, Fault> {
        if events.is_empty() {
            return Ok(Vec::new());
        }

        let requests = events.iter().map(|event| self.workers.request(event));
        let (headers, bodies): (Vec<_>, Vec<_>) =
            requests.map(|request| (request.headers, request.body)).unzip();
        let offer = "SELECT unnest(countersign.offer_requests($1, $2, $3, $4 * interval '1 second', \
                     $5, $6, $7, $8, $9, $10, $11))::text";
        let offer = self
            .inbox
            .query(offer)
            .bind(self.inbox.epoch())
            .bind(self.inbox.handler_timeout.as_secs_f64())
            .bind(Vec::from_iter(events.iter().map(|event| event.tenant_scope())))
            .bind(Vec::from_iter(events.iter().map(|event| event.event_id.as_str())))
            .bind(Vec::from_iter(events.iter().map(|event| event.contract_id.as_str())))
            .bind(Vec::from_iter(events.iter().map(|event| &event.envelope_sha256[..])))
            .bind(Vec::from_iter(events.iter().map(|event| event.record.twin_hash())))
            .bind(headers)
            .bind(bodies);
        let tokens: Vec<(Option<String>,)> = tx.all(offer).await?;
        Ok(tokens.into_iter().map(|(token,)| token).collect())
    }
}

/// Ends the wait of the first suspect if no other is in flight, and of those whose time is up.
fn start_next_suspects(open: &mut [Attempt]) {
    let is_in_flight =
        |attempt: &Attempt| attempt.is_suspect && !matches!(attempt.stage, Stage::Waiting(_));
    let mut is_turn_free = !open.iter().any(is_in_flight);
    for attempt in open {
        if let Stage::Waiting(until) = attempt.stage
            && (is_turn_free || until <= Instant::now())
        {
            attempt.stage = Stage::Unoffered;
            is_turn_free = false;
        }
    }
}

/// The outcome of a request whose worker has crashed or hung.
const TIMED_OUT: &str = "TIMED_OUT";

/// A row of `collect_requests`.
struct Collected {
    request: String,
    outcome: String,
    /// The handler's error. It may quote the payload, so only the excerpt has it.
    detail: Option<String>,
}
from_row!(Collected: request, outcome, detail);

impl Collected {
    fn into_progress(self, event: &Received) -> Progress {
        let later = |reason: &str| ApplyError::Later(Later(reason.to_owned()));
        let (cause, kind) = match self.outcome.as_str() {
            "REJECTED" => {
                let reason = "the worker's handler rejected the event";
                (
                    ApplyError::Failed(Trouble::new(TroubleClass::HandlerFailed, reason)),
                    Some(FailureKind::Rejected),
                )
            }
            "FAILED" => (later("the worker's handler failed"), Some(FailureKind::Transient)),
            TIMED_OUT => (
                later("the worker did not finish within `timeout`; it may have crashed or hung"),
                None,
            ),
            "NO_WORKER" => {
                let contract = event.contract_id.as_str();
                (later(&format!("no running worker has a handler for {contract}")), None)
            }
            _ => return Progress::Reached(Stage::Gone),
        };
        let response = kind.map(|kind| Response {
            status: Response::WORKER,
            kind,
            excerpt: self.detail.unwrap_or_default(),
        });
        Progress::Ended(Err(FailedAttempt { error: cause, response }))
    }
}

/// `None` if the event is to be offered.
fn outcome_of(screening: Screening, attempt: &Attempt) -> Option<Outcome> {
    Some(match screening {
        Screening::Deliverable => return None,
        // The inbox row is that of this attempt's worker.
        Screening::Answered(Answer::Duplicate) if matches!(attempt.stage, Stage::Gone) => {
            Ok(Answer::Applied)
        }
        Screening::Answered(answer) => Ok(answer),
        Screening::Full => Err(ApplyError::Full.into()),
        Screening::Rejected(failure) => Err(ApplyError::Failed(failure).into()),
        Screening::Outdated => Err(webhook::outdated().into()),
    })
}
