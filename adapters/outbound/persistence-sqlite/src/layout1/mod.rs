//! Imports layout 1, the tables of the first prototype, when a file that has them is opened.
//!
//! Invariant: the import is part of the transaction that creates the current tables, so a crash or
//! a mismatch leaves the file as the old release wrote it. Ids, envelopes, hashes and keys do not
//! change.

use crate::errors::{Fault, Result};
use crate::operator::audit;
use domain_core::audit::AuditEntry;
use domain_core::hashing::{PartitionKey, envelope_sha256};
use sqlx::sqlite::SqliteRow;
use sqlx::{AssertSqlSafe, Executor as _, Row as _, SqliteConnection};

/// The tables whose names both layouts use. The old ones get the prefix `layout1_`.
const SHARED_NAMES: [&str; 4] =
    ["outbox_event", "outbox_delivery", "outbox_legal_hold", "inbox_consumption"];
/// Events read at a time. An envelope is at most 1 MiB.
const PAGE: i64 = 50;
/// Progress is reported after this many events.
const REPORT_EVERY: i64 = 5_000;

/// Frees the current layout's table names, and returns whether the file has layout 1.
pub(crate) async fn set_aside(tx: &mut SqliteConnection) -> Result<bool> {
    // Only layout 1 has this column.
    let found =
        "SELECT 1 FROM pragma_table_info('outbox_event') WHERE name = 'transaction_resource_id'";
    if tx.fetch_optional(found).await?.is_none() {
        return Ok(false);
    }

    let complete = "SELECT 1 FROM sqlite_schema WHERE name = 'outbox_claim_fence'";
    if tx.fetch_optional(complete).await?.is_none() {
        return Err(refusal("its migrations are incomplete; open it once with the old release"));
    }

    // The seconds until the old relay's last claim on an event expires, or null if it has none.
    let lease = "SELECT (max(claim_until) - now) / 1000000 + 1 FROM outbox_delivery, database_clock \
                  WHERE state = 'CLAIMED' AND claim_until > now";
    let lease: Option<i64> = tx.fetch_one(lease).await?.try_get(0)?;
    if let Some(seconds) = lease {
        return Err(refusal(&format!(
            "the old relay has events in flight; stop it and try again in {seconds} s"
        )));
    }

    for table in SHARED_NAMES {
        let rename = format!("ALTER TABLE {table} RENAME TO layout1_{table}");
        tx.execute(AssertSqlSafe(rename)).await?;
    }
    Ok(true)
}

/// Copies the tables that [`set_aside`] found into the empty current ones.
pub(crate) async fn import(
    tx: &mut SqliteConnection,
    report: &mut (impl FnMut(String) + Send),
) -> Result<()> {
    // The plan numbers the events from 1, and gives each its new state.
    tx.execute(include_str!("plan.sql")).await?;
    let total = "SELECT count(*) FROM layout1_plan";
    let total: i64 = tx.fetch_one(total).await?.try_get(0)?;

    let mut checked = 0;
    while checked < total {
        let page = "SELECT * FROM layout1_plan JOIN layout1_outbox_event USING (event_id) \
                     WHERE position > $1 ORDER BY position LIMIT $2";
        let page = sqlx::query(page).bind(checked).bind(PAGE);
        page.fetch_all(&mut *tx).await?.iter().try_for_each(check)?;
        checked = total.min(checked + PAGE);
        if checked % REPORT_EVERY == 0 {
            report(format!("checked {checked} of {total} layout 1 events"));
        }
    }

    tx.execute(include_str!("copy.sql")).await?;

    // Audit rows are appended one at a time, because each row's hash covers the previous one.
    let mut audit_rows = 0_i64;
    while let Some(row) = sqlx::query("SELECT * FROM layout1_audit WHERE rowid = $1")
        .bind(audit_rows + 1)
        .fetch_optional(&mut *tx)
        .await?
    {
        audit::write(tx, audit_entry(&row)?).await?;
        audit_rows += 1;
    }

    let summary = AuditEntry {
        operator: "local:migration".to_owned(),
        act: "import_layout1".to_owned(),
        subject: "outbox".to_owned(),
        details: serde_json::json!({"events": total, "auditRows": audit_rows}).to_string(),
        ..AuditEntry::default()
    };
    audit::write(tx, summary).await?;
    report(format!("copied {total} events and {audit_rows} audit rows from layout 1"));
    Ok(())
}

/// Fails if an event has no state, or if its stored hash or key does not match its contents.
fn check(row: &SqliteRow) -> Result<()> {
    let text = |column| row.try_get::<&str, _>(column);
    let bytes = |column| row.try_get::<&[u8], _>(column);
    let key = PartitionKey::derive(
        text("tenant_scope")?,
        text("logical_destination_id")?,
        text("aggregate_type")?,
        text("aggregate_id")?,
    );

    let problem = match row.try_get::<Option<&str>, _>("state")? {
        None => "has no current delivery",
        // The relay validates these again before any send.
        Some("EXHAUSTED" | "HOLD" | "SKIPPED" | "COMPENSATED") => return Ok(()),
        _ if envelope_sha256(bytes("envelope_bytes")?).as_bytes() != bytes("envelope_sha256")? => {
            "does not match its SHA-256 hash"
        }
        _ if key.as_str() != text("partition_key_text")? => {
            "has a key that does not match its aggregate"
        }
        _ => return Ok(()),
    };
    Err(refusal(&format!("event {} {problem}; restore the file from a backup", text("event_id")?)))
}

fn audit_entry(row: &SqliteRow) -> Result<AuditEntry> {
    Ok(AuditEntry {
        operator: row.try_get("operator")?,
        reason_code: row.try_get("reason_code")?,
        reason: row.try_get("reason")?,
        reference: row.try_get("reference")?,
        approval: row.try_get("approval")?,
        act: row.try_get("act")?,
        subject: row.try_get("subject")?,
        details: row.try_get("details")?,
        ..AuditEntry::default()
    })
}

fn refusal(reason: &str) -> Fault {
    Fault::refused(format!(
        "the file holds a layout 1 outbox that cannot be imported, and was not changed: {reason}"
    ))
}
