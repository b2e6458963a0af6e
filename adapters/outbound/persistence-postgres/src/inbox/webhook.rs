//! Delivers events to a webhook, whose effects are outside the database. Each event is *screened*
//! (is it a duplicate, erased, or blocked behind an earlier record of its key?), then sent, and then
//! recorded in the inbox. Workers record their events themselves; see [`super::requests`].
//!
//! Invariant: no connection is held while the webhook works. Concurrent deliveries share their
//! transactions (group commit), so one connection serves any concurrency. A process has at most one
//! attempt in flight for each event id.

use super::handle::{Delivery, PostgresInbox};
use super::{erased, forgotten, holds};
use crate::columns::from_row;
use crate::errors::Fault;
use crate::store::{Statement, Tx};
use application_core::inbox::ports::{ApplyError, AttemptInfo, FailedAttempt, Received, Webhook};
use application_core::store::StoreError;
use domain_core::identity::{EventId, TenantId};
use domain_core::inbox::{Answer, Trouble};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use tokio::sync::{Notify, mpsc, oneshot};

/// The most requests that share a transaction.
const GROUP: usize = 256;

/// Identifies an event and its content. The content hash alone is not enough: outside an envelope,
/// different events can have equal values.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Identity {
    tenant: Option<TenantId>,
    event_id: EventId,
    content_sha256: [u8; 32],
    /// Covers the record's key and type.
    twin_hash: Option<Vec<u8>>,
}

/// The deliveries of one subscription in this process.
pub(super) struct WebhookDelivery {
    webhook: Arc<dyn Webhook>,
    /// Feeds the task that runs the transactions. The task ends when this is dropped.
    queue: OnceLock<mpsc::UnboundedSender<Request>>,
    /// Accepted events that could not be recorded yet, each with the database's epoch at the time.
    /// Their next attempt does not send them again.
    unrecorded: Mutex<BTreeMap<Identity, Option<String>>>,
    in_flight: Mutex<BTreeSet<(Option<TenantId>, EventId)>>,
    attempt_ended: Notify,
}

/// Makes other attempts with the same event id wait, so that they are screened after this one is
/// recorded.
struct Reservation<'a> {
    webhook_delivery: &'a WebhookDelivery,
    id: (Option<TenantId>, EventId),
}

impl Drop for Reservation<'_> {
    fn drop(&mut self) {
        lock(&self.webhook_delivery.in_flight).remove(&self.id);
        self.webhook_delivery.attempt_ended.notify_waiters();
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// An event, and what a transaction does with it.
pub(super) struct Item {
    pub(super) event: Arc<Received>,
    pub(super) step: Step,
    /// The database's epoch from before the event was screened. A restart, failover or restore
    /// changes it, and may have lost the effects of a receiver that shares the database.
    pub(super) epoch: Option<String>,
}

struct Request {
    item: Item,
    reply: oneshot::Sender<Result<Screening, StoreError>>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Step {
    Screen,
    Record,
}

/// The result of either step for one event.
#[derive(Clone)]
pub(super) enum Screening {
    /// The event may be sent. If it `is_stored` for a retry, recording it deletes that record.
    Deliverable { is_stored: bool },
    /// The event is finished: applied, a duplicate, or stored behind an earlier record of its key.
    Answered(Answer),
    /// The event must be stored, but its partition has reached the limit of stored records.
    Full,
    /// The event's id belongs to other content, or it is too old to be recognized as a duplicate.
    Rejected(Trouble),
    /// The database was restarted or has failed over since the event was screened.
    Outdated,
}

impl WebhookDelivery {
    pub(super) fn new(webhook: Arc<dyn Webhook>) -> Arc<Self> {
        Arc::new(Self {
            webhook,
            queue: OnceLock::new(),
            unrecorded: Mutex::default(),
            in_flight: Mutex::default(),
            attempt_ended: Notify::new(),
        })
    }

    /// The deliveries of another consumer to the same webhook.
    pub(super) fn for_other_consumer(&self) -> Arc<Self> {
        Self::new(Arc::clone(&self.webhook))
    }

    pub(super) async fn attempt(
        &self,
        inbox: &PostgresInbox,
        event: &Arc<Received>,
        info: AttemptInfo,
    ) -> Result<Answer, FailedAttempt> {
        let _reservation = self.reserve(event).await;
        let identity = Identity {
            tenant: event.tenant_id.clone(),
            event_id: event.event_id.clone(),
            content_sha256: event.envelope_sha256,
            twin_hash: event.record.twin_hash().map(<[u8]>::to_vec),
        };

        // An event that the webhook has accepted is not sent again if only recording that failed.
        let epoch_of_acceptance = lock(&self.unrecorded).get(&identity).cloned();
        let epoch = epoch_of_acceptance.clone().unwrap_or_else(|| inbox.epoch());
        if epoch_of_acceptance.is_none() {
            match self.submit(inbox, event, Step::Screen, &epoch).await? {
                Screening::Deliverable { .. } => self.webhook.send(event, info).await?,
                Screening::Answered(answer) => return Ok(answer),
                Screening::Full => return Err(ApplyError::Full.into()),
                Screening::Rejected(failure) => return Err(ApplyError::Failed(failure).into()),
                Screening::Outdated => return Err(outdated().into()),
            }
            lock(&self.unrecorded).insert(identity.clone(), epoch.clone());
        }

        let recorded = self.submit(inbox, event, Step::Record, &epoch).await?;
        lock(&self.unrecorded).remove(&identity);
        match recorded {
            // Another process delivered other content under this id meanwhile, so the receiver may
            // have dropped this one.
            Screening::Rejected(failure) => Err(ApplyError::Failed(failure).into()),
            Screening::Outdated => Err(outdated().into()),
            _ => Ok(Answer::Applied),
        }
    }

    async fn reserve(&self, event: &Received) -> Reservation<'_> {
        let id = (event.tenant_id.clone(), event.event_id.clone());
        loop {
            let ended = self.attempt_ended.notified();
            if lock(&self.in_flight).insert(id.clone()) {
                return Reservation { webhook_delivery: self, id };
            }
            ended.await;
        }
    }

    async fn submit(
        &self,
        inbox: &PostgresInbox,
        event: &Arc<Received>,
        step: Step,
        epoch: &Option<String>,
    ) -> Result<Screening, StoreError> {
        let queue = self.queue.get_or_init(|| {
            let (queue, requests) = mpsc::unbounded_channel();
            // The task must not own `self`, whose sender would keep the task alive forever.
            let delivery = Delivery::Webhook(self.for_other_consumer());
            tokio::spawn(serve(PostgresInbox { delivery, ..inbox.clone() }, requests));
            queue
        });
        let (reply, answer) = oneshot::channel();
        let item = Item { event: Arc::clone(event), step, epoch: epoch.clone() };
        drop(queue.send(Request { item, reply }));
        answer.await.map_err(|_| shutting_down())?
    }
}

fn shutting_down() -> StoreError {
    StoreError::Unavailable("the runtime is shutting down".into())
}

pub(super) fn outdated() -> StoreError {
    StoreError::Unavailable(
        "the database was restarted during a request, which is sent again".into(),
    )
}

/// Runs one transaction at a time, for all the requests that have queued up meanwhile.
async fn serve(inbox: PostgresInbox, mut requests: mpsc::UnboundedReceiver<Request>) {
    let mut group = Vec::new();
    while requests.recv_many(&mut group, GROUP).await > 0 {
        // A cancelled delivery must store nothing: its partition may have a new owner.
        group.retain(|request| request.item.step == Step::Record || !request.reply.is_closed());
        let items = Vec::from_iter(group.iter().map(|request| &request.item));
        let result = inbox.store.run(|tx| commit_group(tx, &inbox, &items)).await;
        for (index, request) in group.drain(..).enumerate() {
            let screening = result.as_ref().map(|screenings| screenings[index].clone());
            drop(request.reply.send(screening.map_err(StoreError::for_each_caller)));
        }
    }
}

async fn commit_group(
    mut tx: Tx,
    inbox: &PostgresInbox,
    group: &[&Item],
) -> Result<Vec<Screening>, Fault> {
    let screenings = screen_and_record(&mut tx, inbox, group).await?;
    tx.commit().await.map(|()| screenings)
}

/// What the inbox knows about an event before it is sent.
struct Known {
    /// Whether the applied event with this id has the same content. `None` if there is none.
    same_document: Option<bool>,
    /// Whether it is its key's first stored record, and may be sent. `None` if the key has none.
    is_next: Option<bool>,
    /// The inbox no longer remembers events before this time, in milliseconds since 1970.
    forgotten_before: Option<i64>,
    may_be_erased: bool,
}
from_row!(Known: same_document, is_next, forgotten_before, may_be_erased);

/// Screens and records a group of events, and returns a result for each.
pub(super) async fn screen_and_record(
    tx: &mut Tx,
    inbox: &PostgresInbox,
    group: &[&Item],
) -> Result<Vec<Screening>, Fault> {
    let mut screened = Vec::new();
    let mut delivered = Vec::new();
    for (index, request) in group.iter().enumerate() {
        match request.step {
            Step::Screen => screened.push(index),
            Step::Record => delivered.push(index),
        }
    }

    let mut results = vec![Screening::Answered(Answer::Applied); group.len()];
    if !screened.is_empty() {
        let screen = inbox.query(include_str!("sql/screen.sql"));
        let screen = with_events(screen, group, &screened).bind(inbox.epoch());
        let rows = tx.fetch(screen).await?.0;

        for (index, row) in screened.into_iter().zip(rows) {
            let known = sqlx::FromRow::from_row(&row)?;
            let Screened { result, needs_recording } =
                screen_one(tx, inbox, &group[index].event, known).await?;
            results[index] = result;
            if needs_recording {
                delivered.push(index);
            }
        }
    }

    record_delivered(tx, inbox, group, delivered, &mut results).await?;
    Ok(results)
}

/// The result of screening one event.
struct Screened {
    result: Screening,
    /// Whether the event must be recorded as delivered although it is not sent.
    needs_recording: bool,
}

/// Decides whether an event may be sent. It stores one that must wait behind its key's records.
async fn screen_one(
    tx: &mut Tx,
    inbox: &PostgresInbox,
    event: &Received,
    known: Known,
) -> Result<Screened, Fault> {
    let Known { same_document, is_next, forgotten_before, may_be_erased } = known;
    let duplicate = Screening::Answered(Answer::Duplicate);

    // An erased event is recorded without a request.
    let suspect = Vec::from_iter((may_be_erased && same_document.is_none()).then_some(event));
    if !erased::among(tx, &inbox.consumer, suspect).await?.is_empty() {
        return Ok(Screened { result: duplicate, needs_recording: true });
    }

    let mut is_forgotten = same_document.is_none() && forgotten::is_old(event, forgotten_before);
    if is_forgotten && let Some(proof) = forgotten::never_read(&inbox.consumer, event) {
        is_forgotten = !tx.exists(proof).await?;
    }

    let result = match (same_document, is_next) {
        // Recording a duplicate deletes its stored record, if it has one.
        (Some(true), _) => {
            return Ok(Screened { result: duplicate, needs_recording: is_next.is_some() });
        }
        (Some(false), _) => Screening::Rejected(event.collision()),
        _ if is_forgotten => Screening::Rejected(forgotten::failure()),
        (None, Some(false)) => {
            match tx.execute(holds::store(inbox.owner(), &event.record, None)).await? {
                0 => Screening::Full,
                _ => Screening::Answered(Answer::Stored),
            }
        }
        (None, _) => Screening::Deliverable { is_stored: is_next.is_some() },
    };
    Ok(Screened { result, needs_recording: false })
}

/// Records the events of `group` at the indexes `delivered`, and changes the results of those that
/// cannot be recorded.
async fn record_delivered(
    tx: &mut Tx,
    inbox: &PostgresInbox,
    group: &[&Item],
    mut delivered: Vec<usize>,
    results: &mut [Screening],
) -> Result<(), Fault> {
    // Retry conflicting rows once: only a second statement sees the transactions that the first one
    // waited for.
    for _attempt in 0..2 {
        if !delivered.is_empty() {
            let record = inbox.query(include_str!("sql/delivered.sql"));
            let mut contested = Vec::new();
            let epochs = delivered.iter().map(|index| group[*index].epoch.clone());
            let record = with_events(record, group, &delivered).bind(Vec::from_iter(epochs));
            // The statement returns the events that it has not recorded, numbered from 1.
            for (number, is_outdated) in tx.all::<(i64, bool)>(record).await? {
                let place = usize::try_from(number - 1).ok();
                match place.and_then(|place| delivered.get(place)) {
                    Some(index) if is_outdated => results[*index] = Screening::Outdated,
                    index => contested.extend(index),
                }
            }
            delivered = contested;
        }
    }

    // An event that is still contested has an id that belongs to other content.
    for index in delivered {
        results[index] = Screening::Rejected(group[index].event.collision());
    }

    Ok(())
}

/// Binds the selected events as one array per column.
fn with_events(
    query: Statement<'static>,
    group: &[&Item],
    selected: &[usize],
) -> Statement<'static> {
    let events = || selected.iter().map(|index| &*group[*index].event);
    query
        .bind(Vec::from_iter(events().map(Received::tenant_scope)))
        .bind(Vec::from_iter(events().map(|event| event.event_id.as_str())))
        .bind(Vec::from_iter(events().map(|event| &event.envelope_sha256[..])))
        .bind(Vec::from_iter(events().map(|event| &*event.record.topic)))
        .bind(Vec::from_iter(events().map(|event| event.record.partition)))
        .bind(Vec::from_iter(events().map(|event| event.record.offset)))
        .bind(Vec::from_iter(events().map(|event| event.record.scope())))
        .bind(Vec::from_iter(events().map(|event| event.record.twin_hash())))
}
