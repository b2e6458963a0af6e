//! Pauses and unpauses a subscription. The change itself is in `R__05_inbox_controls.sql`.

use crate::errors::Result;
use crate::store::Tx;
use application_core::operator::actions::Rejection;
use serde_json::Value;

pub(super) async fn set(tx: &mut Tx, name: &str, paused: bool) -> Result<Result<Value, Rejection>> {
    let set = "SELECT countersign.set_subscription_pause($1, $2)::text \
                WHERE EXISTS (SELECT FROM countersign.inbox_subscription WHERE consumer_id = $1)";
    let rows = tx.fetch(sqlx::query(set).bind(name).bind(paused)).await?;
    Ok(match rows.json()? {
        _ if rows.is_empty() => Err(Rejection::NotFound(
            "No subscription has this name. Check `countersign subscriptions list`.".to_owned(),
        )),
        Value::Null if paused => Err(Rejection::Unchanged(format!("{name} is paused already."))),
        Value::Null => Err(Rejection::Unchanged(format!("{name} is not paused."))),
        details => Ok(details),
    })
}
