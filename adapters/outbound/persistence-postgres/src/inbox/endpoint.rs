//! Delivery to an endpoint outside the database: screen the event, send it, then record it.
//!
//! Invariant: no connection is held while the endpoint works. Concurrent deliveries share their transactions (group
//! commit), so one connection serves any concurrency.

use super::handle::PostgresInbox;
use super::holds;
use crate::errors::Fault;
use crate::store::Tx;
use application_core::inbox::ports::{ApplyError, Endpoint, FailedAttempt, Received};
use application_core::store::StoreError;
use domain_core::identity::{EventId, TenantId};
use domain_core::inbox::{Answer, Trouble, TroubleClass};
use sqlx::postgres::PgArguments;
use sqlx::query::Query;
use sqlx::{Postgres, Row as _};
use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use tokio::sync::{mpsc, oneshot};

/// The most requests that share a transaction.
const GROUP: usize = 256;

/// The hash alone is not enough: outside an envelope, different events can have equal values.
type Identity = (Option<TenantId>, EventId, [u8; 32]);

pub(super) struct Forwarder {
    pub(super) endpoint: Arc<dyn Endpoint>,
    /// Feeds the task that runs the transactions. The task ends when this is dropped.
    queue: OnceLock<mpsc::UnboundedSender<Request>>,
    /// Accepted events that could not be recorded yet. Their next attempt does not send them again.
    unrecorded: Mutex<BTreeSet<Identity>>,
}

struct Request {
    event: Arc<Received>,
    step: Step,
    reply: oneshot::Sender<Result<Screening, StoreError>>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Step {
    Screen,
    Record,
}

#[derive(Clone, Copy)]
enum Screening {
    Deliverable,
    Answered(Answer),
    Full,
    Rejected(TroubleClass, &'static str),
}

impl Forwarder {
    pub(super) fn new(endpoint: Arc<dyn Endpoint>) -> Arc<Self> {
        Arc::new(Self {
            endpoint,
            queue: OnceLock::new(),
            unrecorded: Mutex::default(),
        })
    }

    pub(super) async fn attempt(
        &self,
        inbox: &PostgresInbox,
        event: &Arc<Received>,
    ) -> Result<Answer, FailedAttempt> {
        let unrecorded = || {
            self.unrecorded
                .lock()
                .unwrap_or_else(PoisonError::into_inner)
        };
        let identity = (
            event.tenant_id.clone(),
            event.event_id.clone(),
            event.envelope_sha256,
        );
        if !unrecorded().contains(&identity) {
            match self.submit(inbox, event, Step::Screen).await? {
                Screening::Deliverable => self.endpoint.send(event).await?,
                Screening::Answered(answer) => return Ok(answer),
                Screening::Full => return Err(ApplyError::Full.into()),
                Screening::Rejected(class, reason) => {
                    return Err(ApplyError::Failed(Trouble::new(class, reason)).into());
                }
            }
            unrecorded().insert(identity.clone());
        }
        self.submit(inbox, event, Step::Record).await?;
        unrecorded().remove(&identity);
        Ok(Answer::Applied)
    }

    async fn submit(
        &self,
        inbox: &PostgresInbox,
        event: &Arc<Received>,
        step: Step,
    ) -> Result<Screening, StoreError> {
        let queue = self.queue.get_or_init(|| {
            let (queue, requests) = mpsc::unbounded_channel();
            // Without the forwarder, which would keep its own queue open.
            tokio::spawn(serve(
                PostgresInbox {
                    forwarder: None,
                    ..inbox.clone()
                },
                requests,
            ));
            queue
        });
        let (reply, answer) = oneshot::channel();
        drop(queue.send(Request {
            event: Arc::clone(event),
            step,
            reply,
        }));
        answer
            .await
            .map_err(|_| StoreError::Unavailable("the runtime is shutting down".into()))?
    }
}

async fn serve(inbox: PostgresInbox, mut requests: mpsc::UnboundedReceiver<Request>) {
    let mut group = Vec::new();
    while requests.recv_many(&mut group, GROUP).await > 0 {
        // A cancelled delivery must store nothing: its partition may have a new owner.
        group.retain(|request| request.step == Step::Record || !request.reply.is_closed());
        let result = inbox.store.run(|tx| transact(tx, &inbox, &group)).await;
        for (index, request) in group.drain(..).enumerate() {
            drop(request.reply.send(match &result {
                Ok(screenings) => Ok(screenings[index]),
                Err(StoreError::Refused { what, unready }) => Err(StoreError::Refused {
                    what: what.clone(),
                    unready: *unready,
                }),
                Err(StoreError::Unavailable(cause) | StoreError::OutcomeUnknown(cause)) => {
                    Err(StoreError::Unavailable(cause.to_string().into()))
                }
            }));
        }
    }
}

async fn transact(
    mut tx: Tx,
    inbox: &PostgresInbox,
    group: &[Request],
) -> Result<Vec<Screening>, Fault> {
    let (mut screened, mut delivered) = (Vec::new(), Vec::new());
    for (index, request) in group.iter().enumerate() {
        match request.step {
            Step::Screen => screened.push(index),
            Step::Record => delivered.push(index),
        }
    }
    let mut results = vec![Screening::Answered(Answer::Applied); group.len()];
    if !screened.is_empty() {
        let rows = tx
            .all(
                with_events(
                    inbox.query(include_str!("sql/screen.sql")),
                    group,
                    &screened,
                )
                .bind(inbox.epoch()),
            )
            .await?;
        for (index, row) in screened.into_iter().zip(rows) {
            let record = &group[index].event.record;
            let (same_document, is_next): (Option<bool>, Option<bool>) =
                (row.try_get(0)?, row.try_get(1)?);
            let forgotten_before: Option<i64> = row.try_get(2)?;
            results[index] = match (same_document, is_next) {
                (Some(true), _) => {
                    delivered.extend(is_next.and(Some(index)));
                    Screening::Answered(Answer::Duplicate)
                }
                (Some(false), _) => Screening::Rejected(
                    TroubleClass::IdentityCollision,
                    "an event with the same id but different content was already applied",
                ),
                _ if record.timestamp.is_some() && record.timestamp <= forgotten_before => {
                    Screening::Rejected(
                        TroubleClass::Forgotten,
                        "the record is older than the inbox's retention, so it may have been applied",
                    )
                }
                (None, Some(false)) => match tx.change(holds::store(inbox, record, None)).await? {
                    0 => Screening::Full,
                    _ => Screening::Answered(Answer::Stored),
                },
                (None, _) => Screening::Deliverable,
            };
        }
    }
    if !delivered.is_empty() {
        tx.change(with_events(
            inbox.query(include_str!("sql/delivered.sql")),
            group,
            &delivered,
        ))
        .await?;
    }
    tx.commit().await?;
    Ok(results)
}

/// Binds the selected events as one array per column.
fn with_events(
    query: Query<'static, Postgres, PgArguments>,
    group: &[Request],
    selected: &[usize],
) -> Query<'static, Postgres, PgArguments> {
    let events = || selected.iter().map(|index| &*group[*index].event);
    query
        .bind(Vec::from_iter(events().map(Received::tenant_scope)))
        .bind(Vec::from_iter(
            events().map(|event| event.event_id.as_str()),
        ))
        .bind(Vec::from_iter(
            events().map(|event| &event.envelope_sha256[..]),
        ))
        .bind(Vec::from_iter(events().map(|event| &*event.record.topic)))
        .bind(Vec::from_iter(events().map(|event| event.record.partition)))
        .bind(Vec::from_iter(events().map(|event| event.record.offset)))
        .bind(Vec::from_iter(events().map(|event| event.record.scope())))
}
