//! Retires a subscription that no process serves, optionally transferring its stored records
//! (`R__05_inbox_retirement.sql`).

use crate::errors::Result;
use crate::store::Tx;
use application_core::operator::actions::{Invocation, Rejection};
use serde_json::Value;

pub(super) async fn retire(tx: &mut Tx, action: &Invocation) -> Result<Result<Value, Rejection>> {
    let name = action.subject();
    let successor = action.option("transferTo");
    let may_abandon = action.option("abandonUnread").is_some();
    if let Some(rejection) = obstacle(tx, name, successor, may_abandon).await? {
        return Ok(Err(rejection));
    }
    let retire = sqlx::query("SELECT countersign.retire_subscription($1, $2)::text")
        .bind(name)
        .bind(successor);
    Ok(Ok(tx.fetch(retire).await?.json()?))
}

/// Why the subscription cannot be retired. `successor` takes over its stored records, and
/// `may_abandon` accepts that nobody delivers its unread events and other stored records.
async fn obstacle(
    tx: &mut Tx,
    name: &str,
    successor: Option<&str>,
    may_abandon: bool,
) -> Result<Option<Rejection>> {
    let status = sqlx::query(include_str!("sql/retirement.sql")).bind(name).bind(successor);
    let status = tx.fetch(status).await?;
    let status = status.row()?;
    let not_found = |name: &str| {
        Rejection::NotFound(format!(
            "No subscription named {name} has run against this database. Check the name in the list of subscriptions."
        ))
    };

    // A topic of the stored records that the successor does not read.
    let unread_topic: Option<&str> = status.get("unread_topic")?;
    let abandoned: i64 = status.get("abandoned")?;
    let discarded: i64 = status.get("discarded")?;
    Ok(Some(match (successor, unread_topic) {
        _ if !status.get::<bool>("known")? => not_found(name),
        _ if status.get("served")? => Rejection::NotAllowed(format!(
            "A process has served {name} within the last minute. Remove the subscription from every profile, or stop \
             its consumer, and try again a minute later."
        )),
        (Some(successor), _) if successor == name => Rejection::NotAllowed(
            "A subscription's records cannot be transferred to itself. Name its successor."
                .to_owned(),
        ),
        (Some(successor), _) if !status.get::<bool>("successor_known")? => not_found(successor),
        (Some(successor), Some(topic)) => Rejection::NotAllowed(format!(
            "{name} has stored records of topic {topic}, which {successor} does not read. Transfer them to a \
             subscription of that topic."
        )),
        _ if abandoned > 0 && !may_abandon => Rejection::NotAllowed(format!(
            "{name} has unread events that nobody takes over: {abandoned}. Let it deliver them, or give its successor \
             start = \"group:GROUP\" and name that with --transfer-to. To give them up, pass --abandon-unread."
        )),
        _ if discarded > 0 && !may_abandon => Rejection::NotAllowed(format!(
            "{name} has held or waiting records that nobody takes over: {discarded}. Let it deliver them, or name its \
             successor with --transfer-to. To give them up, pass --abandon-unread."
        )),
        _ => return Ok(None),
    }))
}
