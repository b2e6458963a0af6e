//! Retires contract versions. The rules are in `R__2_retired_contracts.sql`.

use super::subscriptions::json_of;
use crate::PostgresStore;
use crate::errors::Result;
use crate::store::Tx;
use application_core::operator::actions::{Invocation, Rejection};
use application_core::store::StoreError;
use serde_json::Value;
use sqlx::Row as _;

impl PostgresStore {
    /// Each version that applications have published, as `NAME.vN`, and whether it is retired.
    ///
    /// # Errors
    /// [`StoreError`].
    #[doc(hidden)]
    pub async fn contract_retirements(&self) -> Result<Vec<(String, bool)>, StoreError> {
        let read = "SELECT contract_id || '.v' || payload_version, retired_reason IS NOT NULL FROM countersign.outbox_route \
                     WHERE contract_id <> 'countersign.cutover.sentinel' ORDER BY contract_id, payload_version";
        self.run(async |mut tx| {
            let rows = tx.all(sqlx::query(read)).await?;
            tx.commit().await?;
            Ok(rows
                .iter()
                .map(sqlx::FromRow::from_row)
                .collect::<Result<_, _>>()?)
        })
        .await
    }
}

/// Retires the action's subject with a reason for its writers, or without one accepts it again.
pub(super) async fn set(
    tx: &mut Tx,
    action: &Invocation,
    reason: Option<&str>,
) -> Result<Result<Value, Rejection>> {
    let (name, version) = action.subject().rsplit_once(".v").unwrap_or_default();
    let version = version.parse().unwrap_or(0);
    let Some(retired) = is_retired(tx, name, version).await? else {
        let message = "This contract version is not published. Give its name and version, such as shop.order.placed.v1.";
        return Ok(Err(Rejection::NotFound(message.to_owned())));
    };
    if retired == reason.is_some() {
        let state = if retired { "already" } else { "not" };
        return Ok(Err(Rejection::Unchanged(format!(
            "This version is {state} retired."
        ))));
    }
    let set = sqlx::query(
        "SELECT details::text, refusal FROM countersign.set_retirement($1, $2, $3, $4)",
    );
    let row = tx
        .one(
            set.bind(name)
                .bind(version)
                .bind(reason)
                .bind(action.option("force").is_some()),
        )
        .await?;
    Ok(match row.try_get("refusal")? {
        Some(refusal) => Err(Rejection::NotAllowed(refusal)),
        None => Ok(json_of(Some(&row))?),
    })
}

/// `None` if the version is not published.
pub(super) async fn is_retired(tx: &mut Tx, name: &str, version: i32) -> Result<Option<bool>> {
    let read = "SELECT retired_reason IS NOT NULL FROM countersign.outbox_route WHERE contract_id = $1 AND payload_version = $2";
    let rows = tx.all(sqlx::query(read).bind(name).bind(version)).await?;
    Ok(rows.first().map(|row| row.try_get(0)).transpose()?)
}
