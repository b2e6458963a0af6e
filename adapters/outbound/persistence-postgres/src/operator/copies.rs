//! Resolves a database that may be a copy, such as a restored backup. `claim` declares it the
//! production one, and `detach` makes it independent of its original. The SQL is in
//! `R__05_inbox_copies*.sql`.

use crate::errors::Result;
use crate::store::Tx;
use application_core::operator::actions::Rejection;
use serde_json::Value;

pub(super) async fn claim(tx: &mut Tx) -> Result<Value> {
    let claim = sqlx::query("SELECT countersign.claim_outbox()::text");
    tx.fetch(claim).await?.json()
}

/// `confirm` is the store id, with which an operator overrides the protection of a database that is
/// in service.
pub(super) async fn detach(tx: &mut Tx, confirm: Option<&str>) -> Result<Result<Value, Rejection>> {
    let status = "SELECT left(store_id::text, 8) AS id, countersign.is_in_service() AS in_service \
                    FROM countersign.outbox_gate";

    let (id, in_service): (String, bool) = tx.one(sqlx::query(status)).await?;
    let rejection = match confirm {
        Some(given) if given != id => format!(
            "The store ID of this database is not {given}. Check which database you are connected to."
        ),
        None if in_service => format!(
            "This database is in service and is not refused as a copy, so it may be the original. Detaching the \
             original would withhold its pending events. Check which database you are connected to; if it is a copy, \
             confirm with its store ID, {id}."
        ),
        _ => {
            let detach = sqlx::query("SELECT countersign.detach_outbox()::text");
            return Ok(Ok(tx.fetch(detach).await?.json()?));
        }
    };
    Ok(Err(Rejection::NotAllowed(rejection)))
}
