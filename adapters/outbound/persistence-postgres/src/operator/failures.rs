//! Queries that summarize failed events.

use super::view::texts;
use crate::errors::Result;
use crate::store::Tx;
use application_core::operator::ports::failures::{FailingContract, FailingField};
use application_core::operator::ports::rows::Row as _;
use domain_core::failure::FailureClass;
use domain_core::identity::{ContractId, LogicalDestinationId, TenantScope};

/// The contracts (event types) whose events are failing, with the class of the failures.
pub(super) async fn contracts(tx: Tx) -> Result<Vec<FailingContract>> {
    let find = sqlx::query("SELECT * FROM countersign.failing_contracts()");
    tx.fetch_and_commit(find).await?.each(|row| {
        Ok(FailingContract {
            destination: row.id("destination")?,
            contract: row.id("contract_id")?,
            class: FailureClass::from_name(row.text("failure_class")?),
            failed: row.count("failed")?,
            events: row.count("events")?,
        })
    })
}

/// Counts which payload fields the failure reasons of a contract's events name. `tenants` limits
/// the events, and `None` means all.
pub(super) async fn fields(
    tx: Tx,
    destination: &LogicalDestinationId,
    contract: &ContractId,
    tenants: Option<&[TenantScope]>,
) -> Result<Vec<FailingField>> {
    let find = sqlx::query(include_str!("sql/failing_fields.sql"))
        .bind(destination.as_str())
        .bind(contract.as_str())
        .bind(texts(tenants));
    let found = tx.fetch_and_commit(find).await?;
    let found = found.row()?;
    let reasons: Vec<String> = found.get("reasons")?;
    let reasons = reasons.iter().map(String::as_str);
    Ok(FailingField::tally(reasons, found.get("schemas")?))
}
