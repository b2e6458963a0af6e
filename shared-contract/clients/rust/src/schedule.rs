//! Events that enter the outbox later. Only PostgreSQL supports them.

use crate::postgres::{epoch_micros, store};
use crate::{Error, Event, Outbox, Writer as _};
use shared_contract::findings::Findings;
use sqlx::PgConnection;
use std::fmt::Display;
use std::time::SystemTime;

/// The time takes the place of the sequence, and the index is unused.
const SCHEDULE: &str = "SELECT countersign.schedule(timestamptz 'epoch' + $4::bigint * interval '1 microsecond', $1, $2, $3, \
     $6, $7, timestamptz 'epoch' + $8::bigint * interval '1 microsecond', $9, $10, $11, $12, $13, $14)";

impl Outbox {
    /// Stores an event that enters the outbox at `deliver_at`, or at once if that has passed, and returns its id.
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
        let findings = match event.as_append() {
            Ok(event) if event.index == 0 => {
                store(
                    transaction,
                    SCHEDULE,
                    &event,
                    Some(epoch_micros(deliver_at.into())),
                )
                .await?;
                return Ok(event.event_id.to_owned());
            }
            Ok(_) => Findings(vec![
                "event_index: not allowed for a scheduled event".to_owned(),
            ]),
            Err(findings) => findings,
        };
        transaction.refuse(&findings.to_string()).await;
        Err(Error::Refused(findings))
    }

    /// Cancels a scheduled event of this outbox's tenant. Returns false if it is unknown or has entered the outbox.
    ///
    /// # Errors
    /// [`Error::Database`].
    pub async fn cancel_scheduled(
        &self,
        transaction: &mut PgConnection,
        event_id: &str,
    ) -> Result<bool, Error> {
        let cancel = sqlx::query_scalar("SELECT countersign.cancel_scheduled($1, $2)");
        cancel
            .bind(event_id)
            .bind(&self.tenant_id)
            .fetch_one(transaction)
            .await
            .map_err(Error::Database)
    }
}
