//! Events that enter the outbox later. Only PostgreSQL supports them.

use crate::outbox::accepted;
use crate::postgres::{Handle as _, refusal, store};
use crate::statement::epoch_micros;
use crate::{Append, Error, Event, NewEvent, Outbox, Writer};
use shared_contract::findings::Findings;
use sqlx::pool::PoolConnection;
use sqlx::{PgConnection, Postgres};
use std::fmt::Display;
use std::time::SystemTime;

/// Takes the parameters that [`store`] binds for an append. The due time, in microseconds since the
/// Unix epoch, takes the place of the sequence (`$4`), and the event index (`$5`) is unused.
const SCHEDULE: &str = "SELECT countersign.schedule(timestamptz 'epoch' + $4::bigint * interval '1 microsecond', $1, $2, $3, \
     $6, $7, timestamptz 'epoch' + $8::bigint * interval '1 microsecond', $9, $10, $11, $12, $13, $14)";
/// As `SCHEDULE`, and the key takes the place of the event id (`$7`).
const SCHEDULE_BY_KEY: &str = "SELECT countersign.schedule_by_key($7, timestamptz 'epoch' + $4::bigint * interval '1 microsecond', \
     $1, $2, $3, $6, timestamptz 'epoch' + $8::bigint * interval '1 microsecond', $9, $10, $11, $12, $13, $14)";

/// A [`Writer`] that schedules events by key.
/// PostgreSQL's transactions and connections implement it, and so can a test double.
pub trait ScheduleWriter: Writer {
    /// Stores the event in place of the one that is pending under its tenant's `key`, and returns
    /// its id. `event.event_id` is a new id that the implementation may use. After an error the
    /// transaction MUST be unable to commit.
    fn schedule_by_key(
        &mut self,
        key: &str,
        deliver_at: SystemTime,
        event: &Append<'_>,
    ) -> impl Future<Output = Result<String, Error>> + Send;

    /// Removes the event that is pending under a tenant's `key`, and returns whether there was one.
    /// The tenant `system` means an event that has none.
    fn cancel_by_key(
        &mut self,
        key: &str,
        tenant_id: Option<&str>,
    ) -> impl Future<Output = Result<bool, Error>> + Send;
}

macro_rules! schedule_writer {
    ($($connection:ty)*) => {$(
        impl ScheduleWriter for $connection {
            async fn schedule_by_key(&mut self, key: &str, deliver_at: SystemTime, event: &Append<'_>) -> Result<String, Error> {
                store(self.connection()?, SCHEDULE_BY_KEY, event, Some(epoch_micros(deliver_at)), key).await
            }

            async fn cancel_by_key(&mut self, key: &str, tenant_id: Option<&str>) -> Result<bool, Error> {
                let connection = self.connection()?;
                let cancel = sqlx::query_scalar("SELECT countersign.cancel_by_key($1, $2)");
                cancel.bind(key).bind(tenant_id).fetch_one(connection).await.map_err(refusal)
            }
        }
    )*};
}
schedule_writer!(PgConnection PoolConnection<Postgres> sqlx::Transaction<'_, Postgres>);

impl Outbox {
    /// Stores an event that enters the outbox at `deliver_at`, in place of the one that is pending
    /// under `key` for this outbox's tenant. Returns the new event's id, which is always generated.
    ///
    /// # Errors
    /// Those of [`Outbox::append`]; the transaction cannot commit then.
    pub async fn schedule_by_key<E: Event>(
        &self,
        transaction: &mut impl ScheduleWriter,
        key: &str,
        deliver_at: impl Into<SystemTime>,
        aggregate_id: impl Display,
        event: &E,
    ) -> Result<String, Error> {
        let event = self.event(aggregate_id, None, event);
        let event = match self.event_id {
            Some(_) => Err(finding("event_id: not allowed for an event with a key")),
            None => schedulable(&event),
        };
        let event = accepted(transaction, event).await?;
        transaction.schedule_by_key(key, deliver_at.into(), &event).await
    }

    /// Cancels the event that is pending under `key` for this outbox's tenant. Returns false if
    /// there is none, as after it has entered the outbox. The tenant `system` means an event that
    /// has no tenant.
    ///
    /// # Errors
    /// [`Error::Refused`] for an invalid key, and without a tenant if tenants are required or only
    /// a tenant has such an event. Otherwise [`Error::Database`].
    pub async fn cancel_by_key(
        &self,
        transaction: &mut impl ScheduleWriter,
        key: &str,
    ) -> Result<bool, Error> {
        transaction.cancel_by_key(key, self.tenant_id.as_deref()).await
    }

    /// Stores an event that enters the outbox at `deliver_at`, or at once if that has passed, and
    /// returns its id.
    ///
    /// # Errors
    /// Those of [`Outbox::append`]; the transaction cannot commit then.
    pub async fn schedule<E: Event>(
        &self,
        transaction: &mut PgConnection,
        deliver_at: impl Into<SystemTime>,
        aggregate_id: impl Display,
        event: &E,
    ) -> Result<String, Error> {
        let event = self.event(aggregate_id, None, event);
        let event = accepted(transaction, schedulable(&event)).await?;
        let due = epoch_micros(deliver_at.into());
        store(transaction, SCHEDULE, &event, Some(due), event.event_id).await
    }

    /// Cancels a scheduled event of this outbox's tenant.
    /// Returns false if it is unknown or has entered the outbox.
    ///
    /// # Errors
    /// Those of [`Outbox::cancel_by_key`].
    pub async fn cancel_scheduled(
        &self,
        transaction: &mut PgConnection,
        event_id: &str,
    ) -> Result<bool, Error> {
        let cancel = sqlx::query_scalar("SELECT countersign.cancel_scheduled($1, $2)");
        cancel.bind(event_id).bind(&self.tenant_id).fetch_one(transaction).await.map_err(refusal)
    }
}

fn schedulable(event: &NewEvent) -> Result<Append<'_>, Findings> {
    let event = event.as_append()?;
    match event.index {
        0 => Ok(event),
        _ => Err(finding("event_index: not allowed for a scheduled event")),
    }
}

fn finding(text: &str) -> Findings {
    Findings(vec![text.to_owned()])
}
