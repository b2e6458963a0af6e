//! `countersign adopt status`, `retry` and `discard`, for outbox tables taken over from Debezium or
//! a poller. A row that cannot become an event is *quarantined*, and blocks the later rows of its
//! key.

use crate::{Exit, print_line, print_stderr};
use application_core::debezium::adopt::{AdoptionQueue, Quarantine, State};
use application_core::jobs::inspect_adoptions;
use application_core::operator::ports::ActionContext;
use domain_core::permission::Permission;
use serde_json::json;

/// Prints the adopted tables, their problems and up to `limit` quarantined rows.
///
/// # Errors
/// The store or the output fails.
pub async fn adopt_status(
    store: &(impl AdoptionQueue + Quarantine),
    limit: u32,
    json: bool,
) -> anyhow::Result<Exit> {
    let (tables, findings) = inspect_adoptions(store).await?;
    let rows = store.list(limit).await?;
    let exit = if findings.is_empty() { Exit::Done } else { Exit::NotReady };
    if json {
        print_line(json!({ "tables": tables, "quarantine": rows, "findings": findings }))?;
        return Ok(exit);
    }

    if tables.is_empty() {
        print_line("no table is adopted")?;
    }

    for table in &tables {
        let state = match table.state {
            State::Holding => "handover in progress",
            State::Active => "published by the relay",
            State::Returning => "returning to its connector",
        };
        print_line(format_args!(
            "{}: {state}; {} rows waiting, {} quarantined, {} blocked",
            table.table, table.waiting, table.quarantined, table.blocked
        ))?;

        for row in rows.iter().filter(|row| row.table == table.table) {
            let id = row.id.escape_debug();
            let reason = row.reason.replace('\n', "; ");
            print_line(format_args!("  {id}  {}  blocks {}  {reason}", row.queued_at, row.blocks))?;
        }
    }

    for finding in findings {
        print_line(format_args!("! {}: {}", finding.code, finding.text))?;
    }
    Ok(exit)
}

/// Returns a table's quarantined and blocked rows to the queue.
///
/// # Errors
/// The store or the output fails.
pub async fn retry_quarantined(
    store: &dyn Quarantine,
    table: &str,
    mut action: ActionContext,
    json: bool,
) -> anyhow::Result<Exit> {
    // The audit log records this permission, which is that of resolving failed events.
    action.permission = Permission::Dispose.as_str();
    let rows = store.retry(table, &action).await?;
    if json {
        print_line(json!({ "retried": rows }))?;
    } else {
        print_line(format_args!(
            "queued {rows} rows again; check them with `countersign adopt status`"
        ))?;
    }
    Ok(Exit::Done)
}

/// Deletes quarantined rows.
///
/// # Errors
/// The store or the output fails.
pub async fn discard_quarantined(
    store: &dyn Quarantine,
    table: &str,
    ids: &[String],
    mut action: ActionContext,
    json: bool,
) -> anyhow::Result<Exit> {
    if action.approval.is_none() {
        print_stderr("a discarded row is never published, so this needs --approval");
        return Ok(Exit::Rejected);
    }

    // The audit log records this permission, which is that of actions that lose data.
    action.permission = Permission::Destroy.as_str();
    let discarded = store.discard(table, ids, &action).await?;
    if json {
        print_line(json!({ "discarded": discarded }))?;
    } else {
        print_line(format_args!("discarded {} rows", discarded.len()))?;
    }

    let mut exit = Exit::Done;
    for id in ids.iter().filter(|id| !discarded.contains(id)) {
        print_stderr(format_args!("row {id} of {table} is not quarantined"));
        exit = if discarded.is_empty() { Exit::Rejected } else { Exit::PartlyApplied };
    }
    Ok(exit)
}
