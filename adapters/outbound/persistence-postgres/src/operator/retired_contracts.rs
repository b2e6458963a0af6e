//! Retires a contract version, so that appends of it fail, or reinstates it.
//! See `R__02_catalog_retirement.sql`.

use crate::PostgresStore;
use crate::errors::Result;
use crate::store::Tx;
use application_core::operator::actions::{Invocation, Rejection};
use application_core::store::StoreError;
use serde_json::Value;

impl PostgresStore {
    /// Each version that applications have published, as `NAME.vN`, and whether it is retired.
    #[doc(hidden)]
    pub async fn contract_retirements(&self) -> Result<Vec<(String, bool)>, StoreError> {
        // The sentinel is Countersign's own test event for a change of publisher.
        let read = "SELECT contract_id || '.v' || payload_version, retired_reason IS NOT NULL FROM countersign.outbox_route \
                     WHERE contract_id <> 'countersign.cutover.sentinel' ORDER BY contract_id, payload_version";
        Ok(self.run_query(|| sqlx::query(read)).await?.all()?)
    }
}

/// Retires the version if there is a `reason` to show to its writers, and otherwise reinstates it.
pub(super) async fn set(
    tx: &mut Tx,
    action: &Invocation,
    reason: Option<&str>,
) -> Result<Result<Value, Rejection>> {
    // The subject is `NAME.vN`. A malformed one gets version 0, which is never published.
    let (name, version) = action.subject().rsplit_once(".v").unwrap_or_default();
    let version = version.parse().unwrap_or(0);
    let Some(retired) = is_retired(tx, name, version).await? else {
        let message = "This contract version is not published. Give its name and version, such as shop.order.placed.v1.";
        return Ok(Err(Rejection::NotFound(message.to_owned())));
    };

    if retired == reason.is_some() {
        let state = if retired { "already" } else { "not" };
        return Ok(Err(Rejection::Unchanged(format!("This version is {state} retired."))));
    }

    let set = sqlx::query(
        "SELECT details::text, refusal FROM countersign.set_retirement($1, $2, $3, $4)",
    );
    let force = action.option("force").is_some();
    let set = set.bind(name).bind(version).bind(reason).bind(force);
    let rows = tx.fetch(set).await?;
    Ok(match rows.row()?.get("refusal")? {
        Some(refusal) => Err(Rejection::NotAllowed(refusal)),
        None => Ok(rows.json()?),
    })
}

/// `None` if the version is not published.
pub(super) async fn is_retired(tx: &mut Tx, name: &str, version: i32) -> Result<Option<bool>> {
    let read = "SELECT retired_reason IS NOT NULL FROM countersign.outbox_route WHERE contract_id = $1 AND payload_version = $2";
    let read = sqlx::query(read).bind(name).bind(version);
    tx.fetch(read).await?.optional_scalar()
}
