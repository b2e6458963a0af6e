//! Lists, cancels, restores and releases scheduled events, which enter the outbox when they are due.
//! See `R__01_append_scheduling*.sql`.

use super::audit;
use crate::PostgresStore;
use crate::columns::parse_json;
use crate::errors::{Fault, Result};
use crate::store::Tx;
use application_core::operator::actions::Rejection;
use application_core::operator::ports::scheduled::{Schedule, ScheduleFilter, SchedulePage};
use application_core::shell;
use application_core::store::StoreError;
use domain_core::audit::AuditEntry;
use domain_core::identity::EventId;
use serde_json::{Value, json};

#[async_trait::async_trait]
impl Schedule for PostgresStore {
    /// Moves some due events to the outbox, or defers them. Returns how many; `None` if none is
    /// due.
    async fn release_due(&self) -> Result<Option<u32>, StoreError> {
        let release = || sqlx::query("SELECT countersign.release_scheduled()");
        let released: Option<i32> = self.run_query(release).await?.scalar()?;
        Ok(released.map(i32::unsigned_abs))
    }

    /// Why due events are not entering the outbox, if that needs an operator.
    async fn stall(&self) -> Result<Option<String>, StoreError> {
        let read = || sqlx::query("SELECT countersign.schedule_stall()");
        Ok(self.run_query(read).await?.scalar()?)
    }

    async fn find(&self, filter: &ScheduleFilter, limit: u32) -> Result<SchedulePage, StoreError> {
        self.run(async |mut tx| {
            // The filter decides which index is useful.
            tx.simple("SET LOCAL plan_cache_mode = force_custom_plan").await?;
            let find = sqlx::query(include_str!("sql/scheduled.sql"))
                .bind(json!(filter).to_string())
                .bind(i64::from(limit))
                .bind(SchedulePage::COUNTED.cast_signed());
            let rows = tx.fetch_and_commit(find).await?;
            serde_json::from_str(rows.scalar()?).map_err(|error| {
                Fault::Refused(format!("cannot decode the scheduled events: {error}"))
            })
        })
        .await
    }

    async fn envelope(
        &self,
        event_id: &EventId,
        entry: &AuditEntry,
    ) -> Result<Option<Vec<u8>>, StoreError> {
        let read = "SELECT countersign.scheduled_document($1)";
        self.run(async |tx| audit::read_document(tx, read, event_id, entry).await).await
    }
}

pub(super) async fn cancel(tx: &mut Tx, event: &str) -> Result<Result<Value, Rejection>> {
    let delete = "DELETE FROM countersign.outbox_scheduled WHERE event_id = $1 \
                  RETURNING json_build_object('contract', contract_id || '.v' || payload_version, 'dueAt', due_at)::text";
    let deleted = tx.fetch(sqlx::query(delete).bind(event)).await?;
    Ok(if deleted.is_empty() { Err(not_scheduled(event)) } else { Ok(deleted.json()?) })
}

pub(super) async fn send_now(tx: &mut Tx, event: &str) -> Result<Result<Value, Rejection>> {
    let send = "SELECT details::text, suspended, due FROM countersign.send_scheduled_now($1)";
    let before = tx.fetch(sqlx::query(send).bind(event)).await?;
    let Some((details, suspended, due)) = before.optional()? else {
        return Ok(Err(not_scheduled(event)));
    };

    Ok(match (suspended, due) {
        (true, _) => Err(Rejection::NotAllowed(
            "The event is suspended, because this database is a detached copy. \
             Send it from the original database. If this is the original, run \
             `countersign scheduled restore`."
                .to_owned(),
        )),
        (false, true) => Err(Rejection::Unchanged(
            "The event is already due. If it stays scheduled, check `countersign status`."
                .to_owned(),
        )),
        (false, false) => Ok(parse_json(details)?),
    })
}

pub(super) async fn restore(tx: &mut Tx) -> Result<Result<Value, Rejection>> {
    let restored: i64 = tx.scalar(sqlx::query("SELECT countersign.restore_scheduled()")).await?;
    Ok(match restored {
        0 => Err(Rejection::Unchanged("No scheduled event is suspended.".to_owned())),
        _ => Ok(json!({ "restored": restored })),
    })
}

fn not_scheduled(event: &str) -> Rejection {
    Rejection::NotFound(format!(
        "No scheduled event has this ID. If it has entered the outbox, `{}` finds it.",
        shell::command("events show", event)
    ))
}
