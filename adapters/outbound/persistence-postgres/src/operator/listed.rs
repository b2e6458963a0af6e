//! Previews a bulk action on an explicit list of events or held records.
//! It is rejected unless every item matches.

use super::view::texts;
use super::{bulk, bulk_holds};
use crate::errors::Result;
use crate::store::Tx;
use application_core::operator::actions::Rejection;
use application_core::operator::execute::Effect;
use application_core::operator::ports::listed::{ListedEvent, ListedItems, ListedSelection};
use application_core::operator::ports::{ActionContext, Applied, HoldSelection, rows};
use domain_core::identity::CommandId;
use domain_core::inbox::Resume;
use serde_json::Value;

/// A selection without any filter or rate limit, which the explicit list then narrows. A listed
/// action on held records is always a skip.
const ALL_HELD_RECORDS: HoldSelection = HoldSelection {
    how: Resume::Skip,
    consumer: None,
    topic: None,
    class: None,
    contract: None,
    tenant: None,
    before: None,
    canary: 0,
    rate: 0,
};

#[async_trait::async_trait]
impl Effect<Tx> for ListedSelection {
    type Refusal = Rejection;

    async fn apply(
        &self,
        tx: &mut Tx,
        id: &CommandId,
        _: &ActionContext,
    ) -> Result<Result<Value, Rejection>> {
        let targets = self.targets();
        let selected = match &self.items {
            ListedItems::Events(events) => select_events(tx, id, self, events).await?,
            ListedItems::HeldRecords(_) => {
                let listed = Some(targets.as_slice());
                bulk_holds::select(tx, id, &ALL_HELD_RECORDS, listed, self.arguments()).await?
            }
        };

        // `Ok(None)` means that another request has this command id, which the caller's duplicate
        // check reports.
        let outcome = selected.ok().flatten();
        let complete = outcome.filter(|outcome| outcome["matched"] == targets.len());
        Ok(complete.ok_or_else(|| {
            let message = "Nothing was selected, because an item is listed twice, \
                           has changed since you read it, does not exist or is outside your \
                           roles. Read the items again and repeat the request.";
            Rejection::NotAllowed(message.to_owned())
        }))
    }
}

/// Creates the bulk action from the listed events that still have the versions that the operator
/// saw, and returns its preview. `Ok(None)` means that the command id is taken.
async fn select_events(
    tx: &mut Tx,
    id: &CommandId,
    selection: &ListedSelection,
    events: &[ListedEvent],
) -> Result<Applied> {
    let filter = &selection.filter;
    let (no_canary, no_rate_limit) = (0_i64, 0_i64);
    let create = sqlx::query(bulk::CREATE)
        .bind(id.as_str())
        .bind(selection.disposition.as_str())
        .bind(filter.facts().to_string())
        .bind(no_canary)
        .bind(no_rate_limit);
    if tx.execute(create).await? == 0 {
        return Ok(Ok(None));
    }

    let items = sqlx::query(include_str!("sql/select_listed.sql"))
        .bind(id.as_str())
        .bind(Vec::from_iter(events.iter().map(|event| event.id.as_str())))
        .bind(Vec::from_iter(events.iter().map(|event| event.generation)))
        .bind(Vec::from_iter(events.iter().map(|event| event.row_version)))
        .bind(filter.state_names())
        .bind(texts(filter.destinations.as_deref()))
        .bind(texts(filter.tenants.as_deref()));
    tx.execute(items).await?;

    let counts = sqlx::query(include_str!("sql/bulk_effect.sql")).bind(id.as_str());
    let counts = rows::bulk_counts(tx.fetch(counts).await?.row()?)?;
    let mut outcome = selection.arguments();
    outcome["bulkId"] = id.as_str().into();
    counts.add_to(&mut outcome);
    Ok(Ok(Some(outcome)))
}
