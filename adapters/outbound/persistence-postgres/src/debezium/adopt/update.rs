//! Applies a changed plan to an adopted table, and repairs its trigger after DDL. An adopted table
//! is an application's own outbox table. A trigger queues its rows, and the plan's *mapping* turns
//! their columns into events. Rows that were written without the trigger are *missed*.
//!
//! A table that a poller used to publish is read through a SQL *view*, and its trigger has a
//! function of its own for that. The *capture mode* is `queue`, or `inline` if the trigger appends
//! the event itself.
//!
//! An update applies to an `ACTIVE` adoption, which stays active. It takes two transactions:
//!
//! | From | Transaction | To |
//! |---|---|---|
//! | old trigger, old mapping | 1. Validates the change and notes any missed rows. Reinstalls the trigger if it is missing, disabled or not enabled ALWAYS, or if the key column or the view has changed. | new trigger, old mapping |
//! | new trigger, old mapping | 2. Returns `QUARANTINED` and `BLOCKED` rows to `WAITING`, stores the mapping, renames columns in queued rows and writes the audit entry. | new trigger, new mapping |
//!
//! If the first transaction cannot lock the table in time, it rolls back and the update returns
//! `Lock::Busy`. After a failure between the two, repeating the update completes it. Each of the
//! [`Repairs`] is a single transaction.
//!
//! Invariant: the trigger changes before the mapping, in a transaction of its own, so the table is
//! not locked while queued rows are rewritten. Rows in between stay queued, because the old mapping
//! rejects them.

use super::handover::{busy, install, with_lock};
use super::queue::{NOTE_MISSED_ROWS, retry_all};
use super::{DEFAULT_PLANS, SCAN_DEADLINE, undecodable};
use crate::PostgresStore;
use crate::errors::{Fault, Result};
use crate::operator::audit;
use crate::store::Tx;
use application_core::debezium::adopt::{Lock, Mapping, Plan, Repairs, View};
use application_core::operator::ports::ActionContext;
use application_core::store::StoreError;
use serde_json::json;
use std::time::Duration;

/// How long rewriting the queue may take. It has every row since a column was renamed.
const REWRITE_DEADLINE: Duration = Duration::from_hours(1);

impl PostgresStore {
    /// Whether the table with an adoption's name has no trigger at all, as after it was replaced.
    ///
    /// # Errors
    /// The store fails.
    #[doc(hidden)]
    pub async fn lacks_adoption_trigger(&self, table: &str) -> Result<bool, StoreError> {
        // The function returns a row for each trigger. It adds one without a name if the table was
        // renamed with its trigger, and a new table has taken its place.
        let found =
            "SELECT FROM countersign.adoption_triggers($1) HAVING bool_and(name IS NOT NULL)";
        Ok(self.statement(|| sqlx::query(found).bind(table)).await?.is_empty())
    }

    /// Counts the rows of an adopted table that are neither events nor queued. With `reused_ids`,
    /// an event with a row's id does not prove that the row was captured, and is disregarded.
    ///
    /// # Errors
    /// The store fails, or the table is too large to read in time.
    #[doc(hidden)]
    pub async fn count_uncaptured_rows(
        &self,
        table: &str,
        reused_ids: bool,
    ) -> Result<i64, StoreError> {
        self.run_for(SCAN_DEADLINE, async |mut tx| {
            tx.simple(DEFAULT_PLANS).await?;
            let count = sqlx::query("SELECT count(*) FROM countersign.uncaptured_rows($1, $2)")
                .bind(table)
                .bind(reused_ids);
            tx.fetch_and_commit(count).await?.scalar()
        })
        .await
    }

    pub(super) async fn update_adoption(
        &self,
        plan: &Plan,
        action: &ActionContext,
    ) -> Result<Lock, StoreError> {
        match self.update_trigger(plan).await? {
            Some(repaired) => self.update_mapping(plan, action, repaired).await,
            None => Ok(Lock::Busy),
        }
    }

    /// The first transaction. Returns whether the trigger needed a repair, or `None` if the table
    /// could not be locked.
    async fn update_trigger(&self, plan: &Plan) -> Result<Option<bool>, StoreError> {
        self.run(async |mut tx| {
            let (old, columns) = lock_adoption(&mut tx, &plan.table).await?;
            old.check_change(&plan.mapping, &columns).map_err(|reason| {
                Fault::Refused(format!("adopted table {}: {reason}", plan.table))
            })?;

            let enabled = "SELECT FROM countersign.adoption_triggers($1) \
                           HAVING bool_and(enabled) AND $1 NOT IN (SELECT countersign.origin_only_adoptions())";
            // An "origin only" trigger is enabled, but not ALWAYS.
            let needs_repair = !tx.exists(sqlx::query(enabled).bind(&plan.table)).await?;
            tx.execute(sqlx::query(NOTE_MISSED_ROWS).bind(&plan.table)).await?;

            let key_or_view_changed = old.key.column != plan.mapping.key.column
                || old.view.as_ref().map(View::source)
                    != plan.mapping.view.as_ref().map(View::source);
            if (needs_repair || key_or_view_changed) && with_lock(&mut tx, install(plan)).await?.is_none() {
                return busy(tx).await.map(|_| None);
            }

            // In this mode and without a view, the trigger's function is generated for the table,
            // whose columns may have changed. IS NULL only gives the result a plain type.
            let redefine_function = "SELECT countersign.define_queue_function(name, \
                           countersign.adopted_table(name)) IS NULL \
                             FROM countersign.outbox_adoption WHERE name = $1 \
                             AND capture_mode = 'queue' AND NOT mapping ? 'view'";
            tx.execute(sqlx::query(redefine_function).bind(&plan.table)).await?;
            tx.commit().await.map(|()| Some(needs_repair))
        })
        .await
    }

    /// The second transaction. `repaired` is the first one's result, for the audit entry.
    async fn update_mapping(
        &self,
        plan: &Plan,
        action: &ActionContext,
        repaired: bool,
    ) -> Result<Lock, StoreError> {
        self.run_for(REWRITE_DEADLINE, async |mut tx| {
            let retried = retry_all(&mut tx, &plan.table).await?;
            let (old, columns) = lock_adoption(&mut tx, &plan.table).await?;
            let mapping = json!(plan.mapping);
            let update = sqlx::query(
                "UPDATE countersign.outbox_adoption SET mapping = $2::jsonb WHERE name = $1",
            );
            tx.execute(update.bind(&plan.table).bind(mapping.to_string())).await?;
            set_audit_context(&mut tx, action).await?;

            for (from, to) in old.renames(&plan.mapping, &columns) {
                let rename = sqlx::query("SELECT countersign.rename_queued_column($1, $2, $3)");
                tx.execute(rename.bind(&plan.table).bind(from).bind(to)).await?;
            }

            let details =
                json!({ "mapping": mapping, "triggerRepaired": repaired, "retried": retried });
            audit::write(&mut tx, &action.entry("update_adoption", &plan.table, &details)).await?;
            tx.commit().await.map(|()| Lock::Acquired)
        })
        .await
    }
}

#[async_trait::async_trait]
impl Repairs for PostgresStore {
    async fn acknowledge_missed_rows(
        &self,
        table: &str,
        action: &ActionContext,
    ) -> Result<(), StoreError> {
        self.run(async |mut tx| {
            set_audit_context(&mut tx, action).await?;
            let acknowledge =
                sqlx::query("SELECT countersign.acknowledge_missed_rows($1, left($2, 500))");
            tx.fetch_and_commit(acknowledge.bind(table).bind(action.reason.to_string()))
                .await
                .map(drop)
        })
        .await
    }

    async fn set_capture_mode(
        &self,
        table: &str,
        mode: &str,
        action: &ActionContext,
    ) -> Result<Lock, StoreError> {
        self.run(async |mut tx| {
            set_audit_context(&mut tx, action).await?;
            let set = sqlx::query("SELECT countersign.set_capture_mode($1, $2)::text");
            match with_lock(&mut tx, set.bind(table).bind(mode)).await? {
                Some(_) => tx.commit().await.map(|()| Lock::Acquired),
                None => busy(tx).await,
            }
        })
        .await
    }

    /// Renames a column in the queued rows, retries the failed ones, and returns how many rows were
    /// renamed. If there are none, it changes nothing.
    async fn undo_rename(
        &self,
        table: &str,
        from: &str,
        to: &str,
        action: &ActionContext,
    ) -> Result<u64, StoreError> {
        self.run_for(REWRITE_DEADLINE, async |mut tx| {
            set_audit_context(&mut tx, action).await?;
            retry_all(&mut tx, table).await?;
            let rename = sqlx::query("SELECT countersign.rename_queued_column($1, $2, $3)")
                .bind(table)
                .bind(from)
                .bind(to);
            match tx.scalar::<i64>(rename).await? {
                0 => tx.rollback().await.map(|()| 0),
                rows => tx.commit().await.map(|()| rows.unsigned_abs()),
            }
        })
        .await
    }
}

/// Gives the operator and the justification to the audit rows that SQL functions write in this
/// transaction.
async fn set_audit_context(tx: &mut Tx, action: &ActionContext) -> Result<()> {
    let action = json!({
        "operator": action.operator.to_string(),
        "permission": action.permission,
        "reasonCode": action.reason_code.to_string(),
        "reason": action.reason.to_string(),
        "reference": action.reference.to_string(),
        "approval": action.approval.as_ref().map(ToString::to_string),
    });
    let set = sqlx::query("SELECT set_config('countersign.action', $1, true)");
    tx.execute(set.bind(action.to_string())).await?;
    Ok(())
}

/// Locks an active adoption, and returns its mapping and the current columns of its table or view.
async fn lock_adoption(tx: &mut Tx, table: &str) -> Result<(Mapping, Vec<String>)> {
    let read = sqlx::query(
        "SELECT mapping::text, ARRAY( \
                SELECT attname::text FROM pg_attribute WHERE attnum > 0 AND NOT attisdropped \
                   AND attrelid = coalesce(to_regclass(mapping #>> '{view,name}'), countersign.adopted_table(name))) \
           FROM countersign.outbox_adoption WHERE name = $1 AND state = 'ACTIVE' FOR UPDATE",
    );
    let rows = tx.fetch(read.bind(table)).await?;
    let Some((mapping, columns)) = rows.optional()? else {
        return Err(Fault::Refused(format!("table {table} is no longer adopted")));
    };

    let mapping = serde_json::from_str(mapping).map_err(undecodable)?;
    Ok((mapping, columns))
}
