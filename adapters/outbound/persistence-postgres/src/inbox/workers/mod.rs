//! Passes a subscription's events to *workers*: processes of a service that run its handlers with
//! only a database connection. Each attempt is *offered* as a *request*, a row of `inbox_request`
//! with a token, and this file polls for its outcome. `R__05_inbox_workers.sql` has the functions.
//!
//! Before its offer, an event is *screened*: is it a duplicate, erased, or blocked behind an earlier
//! record of its key?
//!
//! Invariant: only a worker records an event as applied, by an *inbox row* in its handler's
//! transaction. A request that is gone proves nothing without that row.

mod attempt;
mod collected;
mod suspects;

use super::handle::PostgresInbox;
use super::webhook::{self, GROUP, Item, Screening, Step};
use crate::errors::Fault;
use crate::literal::{json, text};
use crate::store::Tx;
use application_core::inbox::ports::{ApplyError, Received, Workers};
use application_core::store::StoreError;
use attempt::{Attempt, Outcome, Progress, Stage};
use collected::Collected;
use domain_core::inbox::Answer;
use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;
use suspects::Suspects;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, timeout};

/// The limits of the time between two polls, which is a quarter of the time since the last change.
const SHORTEST_POLL: Duration = Duration::from_millis(1);
const LONGEST_POLL: Duration = Duration::from_millis(100);

/// Feeds the task that runs the transactions. The task ends when this is dropped.
pub(super) struct Offers(mpsc::UnboundedSender<Attempt>);

struct Task {
    inbox: PostgresInbox,
    workers: Arc<dyn Workers>,
    suspects: Suspects,
}

impl Offers {
    pub(super) fn start(inbox: &PostgresInbox, workers: &Arc<dyn Workers>) -> Self {
        let (sender, attempts) = mpsc::unbounded_channel();
        // The task must not own the sender, which would keep it alive forever.
        let inbox = PostgresInbox { webhook_delivery: None, ..inbox.clone() };
        let task = Task { inbox, workers: Arc::clone(workers), suspects: Suspects::default() };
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
            self.suspects.make_wait(&mut open[first_new..], self.inbox.handler_timeout);

            // The offer of a cancelled attempt expires, unless its partition's next owner adopts it.
            open.retain(|attempt| !attempt.reply.is_closed());
            let collected = self.collect(&open).await;
            let mut has_changed = self.settle_all(&mut open, collected);

            suspects::start_next(&mut open);
            if open.iter().any(Attempt::needs_screening) {
                let screened = self.inbox.store.run(|tx| self.screen_and_offer(tx, &open)).await;
                has_changed |= self.settle_all(&mut open, screened);
            }
            if has_changed {
                changed_at = Instant::now();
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
        let offered = Vec::from_iter(open.iter().filter(|attempt| attempt.token().is_some()));
        let mut ended = HashMap::new();
        if !offered.is_empty() {
            let collect = self.collect_statement(&offered);
            let rows: Vec<Collected> = self.inbox.store.look_up(&collect).await?.all()?;
            ended.extend(rows.into_iter().map(|row| (row.request.clone(), row)));
        }

        let progress = |attempt: &Attempt| {
            let Some(row) = attempt.token().and_then(|token| ended.remove(token)) else {
                return Progress::Unchanged;
            };
            if row.has_timed_out() {
                self.suspects.add(attempt.event.event_id.clone());
            }
            row.into_progress(attempt)
        };
        Ok(open.iter().map(progress).collect())
    }

    /// The call of `collect_requests`. Its arguments are literals, so that it takes one round trip.
    fn collect_statement(&self, offered: &[&Attempt]) -> String {
        // The tokens are UUIDs from the database, so they need no escaping.
        let tokens = Vec::from_iter(offered.iter().filter_map(|attempt| attempt.token()));
        let events = offered.iter().map(|Attempt { event, .. }| {
            serde_json::json!({ "tenant": event.tenant_scope(), "id": event.event_id.as_str() })
        });

        format!(
            "SELECT request::text, outcome, detail FROM countersign.collect_requests({}, {}, '{{{}}}', {})",
            text(self.inbox.consumer.id.as_str()),
            self.inbox.consumer.effect_generation,
            tokens.join(","),
            json(&events.collect()),
        )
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
            let outcome = match screening {
                Screening::Deliverable { is_stored } => {
                    deliverable.push((index, is_stored));
                    continue;
                }
                // The inbox row is that of this attempt's worker.
                Screening::Answered(Answer::Duplicate)
                    if matches!(open[index].stage, Stage::Gone) =>
                {
                    Ok(Answer::Applied)
                }
                Screening::Answered(answer) => Ok(answer),
                Screening::Full => Err(ApplyError::Full.into()),
                Screening::Rejected(failure) => Err(ApplyError::Failed(failure).into()),
                Screening::Outdated => Err(webhook::outdated().into()),
            };
            progress[index] = Progress::Ended(outcome);
        }

        let events = Vec::from_iter(deliverable.iter().map(|&(index, _)| &*open[index].event));
        let tokens = self.offer(&mut tx, &events).await?;
        for (&(index, is_stored), token) in deliverable.iter().zip(tokens) {
            let stage = token.map_or(Stage::Unoffered, |token| Stage::Offered { token, is_stored });
            progress[index] = Progress::Reached(stage);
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
