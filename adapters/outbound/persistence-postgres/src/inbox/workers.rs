//! Passes a subscription's events to workers through the table `inbox_request`, and waits for the
//! outcomes. `R__05_inbox_workers.sql` has the functions and their terms.
//!
//! Invariant: only a worker records an event as applied, in its handler's transaction. A request that
//! is gone proves nothing, so its event is screened again.

use super::handle::PostgresInbox;
use super::webhook::{self, GROUP, Item, Screening, Step};
use crate::columns::from_row;
use crate::errors::Fault;
use crate::store::Tx;
use application_core::inbox::ports::{
    ApplyError, FailedAttempt, Later, Received, Response, Workers,
};
use domain_core::inbox::schedule::FailureKind;
use domain_core::inbox::{Answer, Trouble, TroubleClass};
use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, timeout};

/// The limits of the time between two polls, which is a quarter of the time since the last change.
const SHORTEST_POLL: Duration = Duration::from_millis(2);
const LONGEST_POLL: Duration = Duration::from_millis(100);

type Outcome = Result<Answer, FailedAttempt>;

/// Feeds the task that runs the transactions. The task ends when this is dropped.
pub(super) struct Offers(mpsc::UnboundedSender<Attempt>);

/// An attempt that has no outcome yet.
struct Attempt {
    event: Arc<Received>,
    /// The token of its request, once it has been offered.
    token: Option<String>,
    reply: oneshot::Sender<Outcome>,
}

/// What one transaction has done for an attempt.
enum Progress {
    Unchanged,
    /// Without a token, the event must be screened again.
    Offered(Option<String>),
    Ended(Outcome),
}

struct Task {
    inbox: PostgresInbox,
    workers: Arc<dyn Workers>,
}

impl Offers {
    pub(super) fn start(inbox: &PostgresInbox, workers: &Arc<dyn Workers>) -> Self {
        let (sender, attempts) = mpsc::unbounded_channel();
        // The task must not own the sender, which would keep it alive forever.
        let inbox = PostgresInbox { webhook_delivery: None, ..inbox.clone() };
        tokio::spawn(Task { inbox, workers: Arc::clone(workers) }.run(attempts));
        Self(sender)
    }

    pub(super) async fn attempt(&self, event: &Arc<Received>) -> Outcome {
        let (reply, outcome) = oneshot::channel();
        drop(self.0.send(Attempt { event: Arc::clone(event), token: None, reply }));
        outcome.await.map_err(|_| webhook::shutting_down())?
    }
}

impl Task {
    async fn run(self, mut new: mpsc::UnboundedReceiver<Attempt>) {
        let mut open = Vec::new();
        let mut changed_at = Instant::now();
        loop {
            let pause = if open.is_empty() {
                Duration::MAX
            } else {
                (changed_at.elapsed() / 4).clamp(SHORTEST_POLL, LONGEST_POLL)
            };
            if timeout(pause, new.recv_many(&mut open, GROUP)).await == Ok(0) {
                return;
            }

            // The offer of a cancelled attempt expires, unless its partition's next owner adopts it.
            open.retain(|attempt| !attempt.reply.is_closed());
            let progress = match self.inbox.store.run(|tx| self.advance(tx, &open)).await {
                Ok(progress) => progress,
                Err(error) => {
                    let failed = || Progress::Ended(Err(webhook::shared(&error).into()));
                    open.iter().map(|_| failed()).collect()
                }
            };
            if progress.iter().any(|progress| !matches!(progress, Progress::Unchanged)) {
                changed_at = Instant::now();
            }
            open = open
                .into_iter()
                .zip(progress)
                .filter_map(|(attempt, progress)| self.settle(attempt, progress))
                .collect();
        }
    }

    /// Returns the attempt if it is still open.
    fn settle(&self, attempt: Attempt, progress: Progress) -> Option<Attempt> {
        match progress {
            Progress::Unchanged => Some(attempt),
            Progress::Offered(token) => Some(Attempt { token, ..attempt }),
            Progress::Ended(outcome) => {
                if matches!(outcome, Ok(Answer::Applied)) {
                    self.workers.applied(&attempt.event);
                }
                drop(attempt.reply.send(outcome));
                None
            }
        }
    }

    /// Collects the requests that have ended, screens the events that have no request, and offers
    /// those that are deliverable. Returns the progress of each attempt.
    async fn advance(&self, mut tx: Tx, open: &[Attempt]) -> Result<Vec<Progress>, Fault> {
        let mut progress = Vec::from_iter(open.iter().map(|_| Progress::Unchanged));
        let mut collected = collect(&mut tx, open).await?;
        let mut unoffered = Vec::new();
        for (index, attempt) in open.iter().enumerate() {
            let ended = |token| collected.remove(token).map(|row| ended(row, &attempt.event));
            match attempt.token.as_ref().map(ended) {
                None | Some(Some(Ended::Gone)) => unoffered.push(index),
                Some(Some(Ended::Failed(failure))) => {
                    progress[index] = Progress::Ended(Err(failure))
                }
                Some(None) => {}
            }
        }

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
        for (index, token) in deliverable.iter().zip(self.offer_and_commit(tx, &events).await?) {
            progress[*index] = Progress::Offered(token);
        }
        Ok(progress)
    }

    async fn offer_and_commit(
        &self,
        tx: Tx,
        events: &[&Received],
    ) -> Result<Vec<Option<String>>, Fault> {
        if events.is_empty() {
            return tx.commit().await.map(|()| Vec::new());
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
        let tokens: Vec<(Option<String>,)> = tx.fetch_and_commit(offer).await?.all()?;
        Ok(tokens.into_iter().map(|(token,)| token).collect())
    }
}

/// How a request has ended.
enum Ended {
    Gone,
    Failed(FailedAttempt),
}

/// A row of `collect_requests`.
struct Collected {
    request: String,
    outcome: String,
    /// The handler's error. It may quote the payload, so only the excerpt has it.
    detail: Option<String>,
}
from_row!(Collected: request, outcome, detail);

/// The requests that have ended, by their tokens.
async fn collect(tx: &mut Tx, open: &[Attempt]) -> Result<HashMap<String, Collected>, Fault> {
    let tokens = Vec::from_iter(open.iter().filter_map(|attempt| attempt.token.as_deref()));
    if tokens.is_empty() {
        return Ok(HashMap::new());
    }

    let collect = "SELECT request::text, outcome, detail FROM countersign.collect_requests($1::text[]::uuid[])";
    let rows: Vec<Collected> = tx.all(sqlx::query(collect).bind(tokens)).await?;
    Ok(rows.into_iter().map(|row| (row.request.clone(), row)).collect())
}

fn ended(row: Collected, event: &Received) -> Ended {
    let later = |reason: &str| ApplyError::Later(Later(reason.to_owned()));
    let (cause, kind) = match row.outcome.as_str() {
        "REJECTED" => {
            let reason = "the worker's handler rejected the event";
            (
                ApplyError::Failed(Trouble::new(TroubleClass::HandlerFailed, reason)),
                Some(FailureKind::Rejected),
            )
        }
        "FAILED" => (later("the worker's handler failed"), Some(FailureKind::Transient)),
        "TIMED_OUT" => {
            (later("the worker did not finish within `timeout`; it may have crashed or hung"), None)
        }
        "NO_WORKER" => {
            let contract = event.contract_id.as_str();
            (later(&format!("no running worker has a handler for {contract}")), None)
        }
        _ => return Ended::Gone,
    };
    let response = kind.map(|kind| Response {
        status: Response::WORKER,
        kind,
        excerpt: row.detail.unwrap_or_default(),
    });
    Ended::Failed(FailedAttempt { error: cause, response })
}

/// `None` if the event is to be offered.
fn outcome_of(screening: Screening, attempt: &Attempt) -> Option<Outcome> {
    Some(match screening {
        Screening::Deliverable => return None,
        // The inbox row is that of this attempt's worker.
        Screening::Answered(Answer::Duplicate) if attempt.token.is_some() => Ok(Answer::Applied),
        Screening::Answered(answer) => Ok(answer),
        Screening::Full => Err(ApplyError::Full.into()),
        Screening::Rejected(failure) => Err(ApplyError::Failed(failure).into()),
        Screening::Outdated => Err(webhook::outdated().into()),
    })
}
