//! Resolves a database that may be a copy, such as a restored backup. `claim` declares it the
//! production one, and `detach` makes it independent of its original. The SQL is in
//! `R__05_inbox_copies*.sql`.

use crate::copies::addresses;
use crate::errors::Result;
use crate::store::Tx;
use application_core::operator::actions::{Invocation, Rejection};
use serde_json::Value;

pub(super) async fn claim(tx: &mut Tx, action: &Invocation) -> Result<Result<Value, Rejection>> {
    // The session `operators` has the operators' own actions, and no client that follows it.
    let find = "SELECT FROM countersign.command_session WHERE session <> 'operators' LIMIT 1";
    let has_lost_commits = match action.option("lostCommits") {
        Some("yes") => true,
        Some("no") => false,
        None if !tx.exists(sqlx::query(find)).await? => false,
        _ => {
            return Ok(Err(Rejection::NotAllowed(
                "The clients of command sessions must learn whether history was lost. Pass \
                 `--lost-commits yes` after a restore or a failover that lost commits, which gives \
                 the command host a new ID. Otherwise pass `--lost-commits no`."
                    .to_owned(),
            )));
        }
    };

    let claim = sqlx::query("SELECT countersign.claim_outbox($1)::text").bind(has_lost_commits);
    Ok(Ok(tx.fetch(claim).await?.json()?))
}

/// The option `confirm` is the store id, with which an operator overrides the protection of a
/// database that may be the original.
pub(super) async fn detach(tx: &mut Tx, action: &Invocation) -> Result<Result<Value, Rejection>> {
    let status = "SELECT left(store_id::text, 8), countersign.is_in_service($1) \
                    FROM countersign.outbox_gate";
    let status = sqlx::query(status).bind(addresses(&tx.hosts));

    let (id, in_service): (String, bool) = tx.one(status).await?;
    let rejection = match action.option("confirm") {
        Some(given) if given != id => format!(
            "The store ID of this database is not {given}. Check which database you are connected to."
        ),
        None if in_service => format!(
            "This database shows no sign of a copy, so it may be the original. Detaching the original would withhold \
             its pending events. Check which database you are connected to; if it is a copy, confirm with its store \
             ID, {id}."
        ),
        _ => {
            let detach = sqlx::query("SELECT countersign.detach_outbox($1)::text")
                .bind(action.option("keepTopics").is_some());
            return Ok(Ok(tx.fetch(detach).await?.json()?));
        }
    };
    Ok(Err(Rejection::NotAllowed(rejection)))
}
