//! Runs reconciliation, which checks that each event reached its topic and subscriptions, and
//! lists, repairs or acknowledges its discrepancies. The logic is in
//! `R__07_history_reconciliation_job.sql` and `R__07_history_reconciliation_results.sql`.
//!
//! An *account* is the progress of that check for one destination's topic or one subscription. A
//! *discrepancy* is an event that is missing there, or an unexplained record that has no event.
//! An event's *requeue horizon* is how long inboxes remember its id. Resending it later can cause a
//! duplicate effect, and so needs an approval.

use super::cleanup_rules;
use crate::PostgresStore;
use crate::columns::Columns;
use crate::errors::Result;
use crate::store::Tx;
use application_core::history::ports::reconciliation::{
    Account, Discrepancy, DiscrepancyFilter, NotChecked, ReconciliationStore, Stall, Step,
    WatchedTopic,
};
use application_core::operator::actions::{Invocation, Rejection};
use application_core::operator::ports::rows::{Decoded, Row as _};
use application_core::operator::ports::{ActionContext, ControlTransaction as _};
use application_core::store::StoreError;
use domain_core::authority::Authority;
use domain_core::identity::CommandId;
use serde_json::{Value, json};
use std::time::Duration;

/// The time limit of one step, which covers all subscriptions of a destination and holds no lock
/// that delivery needs.
const STEP_DEADLINE: Duration = Duration::from_secs(60);
/// The events that one repair resends. Its transaction locks every partition's queue.
const REPAIR_EVENTS: i32 = 5_000;
const NO_MATCH: &str = "No open discrepancy matches. Check `countersign reconciliation list`.";

#[async_trait::async_trait]
impl ReconciliationStore for PostgresStore {
    /// Saves what is known about the topic, and then checks up to `events` more events.
    async fn advance(
        &self,
        destination: &str,
        topic: &WatchedTopic<'_>,
        events: u32,
    ) -> Result<Step, StoreError> {
        if let Some(bounds) = &topic.bounds {
            // In a transaction of its own, so that a verification does not wait for the step.
            let record = || cleanup_rules::record_watched(destination, topic, bounds);
            self.run(async |tx| tx.fetch_and_commit(record()).await).await?;
        }

        self.run_for(STEP_DEADLINE, async |mut tx| {
            let end_offsets = observe_log(&mut tx, destination, topic).await?;
            let step = sqlx::query("SELECT countersign.reconcile($1, $2, $3, $4) AS more")
                .bind(destination)
                .bind(topic.compacted)
                .bind(events.cast_signed())
                .bind(end_offsets);
            let more: Option<bool> =
                tx.fetch_and_commit(step).await?.first(|row| row.get("more"))?;
            Ok(if more == Some(true) { Step::Behind } else { Step::CaughtUp })
        })
        .await
    }

    async fn accounts(&self) -> Result<Vec<Account>, StoreError> {
        self.run(async |tx| {
            let status = sqlx::query(include_str!("sql/accounts.sql"));
            tx.fetch_and_commit(status).await?.each(account)
        })
        .await
    }

    async fn discrepancies(
        &self,
        filter: &DiscrepancyFilter,
        limit: u32,
    ) -> Result<Vec<Discrepancy>, StoreError> {
        let destinations: Option<Vec<&str>> = (filter.destinations.as_ref()).map(|all| {
            all.iter().map(domain_core::identity::LogicalDestinationId::as_str).collect()
        });
        let wanted = json!({
            "destinations": destinations,
            "subscription": filter.subscription,
            "kind": filter.kind,
            "event": filter.event,
        });

        // A cursor is `POSITION~DESTINATION~CONSUMER~KIND~EVENT_ID`. The defaults for its missing
        // parts sort before every row.
        let mut after = filter.after.as_deref().unwrap_or_default().split('~');
        let position: i64 = after.next().and_then(|text| text.parse().ok()).unwrap_or(-1);
        let after: Vec<&str> = after.chain([""; 4]).take(4).collect();

        self.run(async |tx| {
            let list = sqlx::query(include_str!("sql/discrepancies.sql"))
                .bind(wanted.to_string())
                .bind(filter.acknowledged)
                .bind(position)
                .bind(&after)
                .bind(i64::from(limit));
            tx.fetch_and_commit(list).await?.each(discrepancy)
        })
        .await
    }
}

/// Saves the topic's identity, start offsets and retention.
/// Returns its end offsets if they are still current, and otherwise none.
async fn observe_log<'t>(
    tx: &mut Tx,
    destination: &str,
    topic: &'t WatchedTopic<'_>,
) -> Result<&'t [i64]> {
    let observe = "SELECT countersign.observe_log($1, $2, $3, $4, $5, $6, $7 * interval '1 ms', $8 * interval '1 s') AS is_current";
    let bounds = topic.bounds.as_ref();

    // Compaction can move the start of a partition that still has records. Such a start is passed
    // as 0, so that it does not count as a loss.
    let starts = bounds.map(|bounds| {
        let start = |(start, end): (&i64, &i64)| {
            if bounds.cleanup.compacts && start < end { 0 } else { *start }
        };
        Vec::from_iter(bounds.starts.iter().zip(&bounds.ends).map(start))
    });

    let observe = sqlx::query(observe)
        .bind(destination)
        .bind(topic.shared)
        .bind(topic.name)
        .bind(bounds.and_then(|bounds| bounds.identity.cluster_id.as_deref()))
        .bind(bounds.and_then(|bounds| bounds.identity.topic_id.as_deref()))
        .bind(starts)
        .bind(bounds.and_then(|bounds| cleanup_rules::retention_millis(bounds.cleanup)))
        .bind(bounds.map(|bounds| bounds.read_at.elapsed().as_secs_f64()));
    let is_current: bool = tx.fetch(observe).await?.row()?.get("is_current")?;
    Ok(bounds.filter(|_| is_current).map_or(&[][..], |bounds| &bounds.ends))
}

/// Resends missing events. To restore the order, a bulk action with the id `id` then sends the
/// later events of their keys again.
pub(crate) async fn repair(
    tx: &mut Tx,
    id: &CommandId,
    context: &ActionContext,
    action: &Invocation,
) -> Result<Result<Value, Rejection>> {
    if tx.epoch().await?.authority != Authority::PollingV2 {
        let reason = "Only the relay can resend events. Switch the publication authority to POLLING_V2 first.";
        return Ok(Err(Rejection::NotAllowed(reason.to_owned())));
    }

    let repair =
        sqlx::query("SELECT * FROM countersign.repair_discrepancies($1::jsonb, $2, $3, $4, $5)")
            .bind(filter(action))
            .bind(id.as_str())
            .bind(context.approval.is_some())
            .bind(REPAIR_EVENTS)
            .bind(action.option("outOfOrder").is_none());

    let row = tx.fetch(repair).await?;
    let row = row.row()?;
    let past_horizon = row.count("past_horizon")?;

    let unexplained = row.count("unexplained")?;
    if row.count("selected")? == 0 {
        return Ok(Err(match (past_horizon, unexplained) {
            (0, 0) => Rejection::Unchanged(NO_MATCH.to_owned()),
            (0, _) => Rejection::Unchanged(
                "Unexplained records have no event to resend. \
                 Follow runbooks/UNEXPLAINED_RECORDS.md."
                    .to_owned(),
            ),
            _ => Rejection::NotAllowed(
                "The missing events are past their requeue horizon, \
                 so inboxes may not recognize a duplicate. \
                 Repeat the request with an approval reference."
                    .to_owned(),
            ),
        }));
    }

    let overtaken = match row.get::<Option<i64>>("overtaken")? {
        Some(0) => None,
        Some(aggregates) => Some(format!(
            "Later events have overtaken missing ones, in this many aggregates: {aggregates}."
        )),
        None => Some("There are too many later events to check the order.".to_owned()),
    };
    if let Some(fact) = overtaken {
        return Ok(Err(Rejection::NotAllowed(format!(
            "{fact} Nothing was resent, because a receiver could end with an old version. If your \
             receivers accept late events, add --out-of-order. Otherwise correct those aggregates \
             from their source, and run `countersign reconciliation acknowledge`."
        ))));
    }

    let republishes: bool = row.get("republishes")?;
    Ok(Ok(json!({
        "resent": row.count("resent")?,
        "remaining": row.count("remaining")?,
        "pastHorizon": past_horizon,
        "unexplained": unexplained,
        "bulkId": republishes.then_some(id.as_str()),
    })))
}

/// Gives up the matching verifications that keep failing. If there are none, it accepts the matching
/// discrepancies without a repair. One call never does both, because its operator has seen only one.
pub(crate) async fn acknowledge(
    tx: &mut Tx,
    action: &Invocation,
) -> Result<Result<Value, Rejection>> {
    let waive = "SELECT ARRAY(SELECT countersign.waive_verifications($1::jsonb)) AS waived";
    let waived: Vec<String> = tx.scalar(sqlx::query(waive).bind(filter(action))).await?;

    let (mut acknowledged, mut event_ids) = (0, Vec::<String>::new());
    if waived.is_empty() {
        let acknowledge = "SELECT * FROM countersign.acknowledge_discrepancies($1::jsonb)";
        let rows = tx.fetch(sqlx::query(acknowledge).bind(filter(action))).await?;
        let row = rows.row()?;
        (acknowledged, event_ids) = (row.count("acknowledged")?, row.get("event_ids")?);
    }

    // One remaining match is enough to tell the operator to repeat the action. The `false` keeps
    // events past their horizon in the result, and the 1 is the limit.
    let open = "SELECT FROM countersign.open_discrepancies($1::jsonb, false, 1)";
    let open = tx.fetch(sqlx::query(open).bind(filter(action))).await?;

    Ok(match acknowledged {
        0 if waived.is_empty() => Err(Rejection::Unchanged(NO_MATCH.to_owned())),
        count => Ok(json!({
            "acknowledged": count,
            "eventIds": event_ids,
            "more": !open.is_empty(),
            "unverifiedDestinations": waived,
        })),
    })
}

/// The action's options, as the JSON filter that the SQL functions take.
fn filter(action: &Invocation) -> String {
    let filter = json!({
        "destinations": action.option("destination").map(|name| [name]),
        "subscription": action.option("subscription"),
        "kind": action.option("kind"),
        "event": action.option("event"),
    });
    filter.to_string()
}

/// Decodes a row of `accounts.sql`. `stall` is why the check makes no progress, and `not_checked`
/// why a subscription is left out. `writers` describes the open transactions that it waits for.
fn account(row: Columns<'_>) -> Decoded<Account> {
    let destination: Option<&str> = row.get("destination")?;
    let behind: Option<i64> = row.get("behind")?;
    let stall = row.optional_variant("stall", |name| match name {
        "FULL" => Some(Stall::Full),
        "OLD_TOPIC" => Some(Stall::OldTopic),
        _ => None,
    })?;

    let is_behind: bool = row.get("is_behind")?;
    Ok(Account {
        destination: destination.map(str::parse).transpose()?,
        subscription: row.get("consumer_id")?,
        not_checked: row.optional_variant("not_checked", |name| match name {
            "FOREIGN_TOPIC" => Some(NotChecked::ForeignTopic),
            "NO_FILTER" => Some(NotChecked::NoFilter),
            "NOT_STARTED" => Some(NotChecked::NotStarted),
            _ => None,
        })?,
        checked_through: row.optional_instant("checked_through")?,
        behind: behind.map(|micros| Duration::from_micros(micros.unsigned_abs())),
        in_transit: row.count("in_transit")?,
        missing: row.count("missing")?,
        unexplained: row.count("unexplained")?,
        acknowledged: row.count("acknowledged")?,
        undecidable: row.count("undecidable")?,
        expired: row.count("expired")?,
        topic_pending: row.get("topic_checking")?,
        topic_error: row.get("topic_error")?,
        topic_checked_at: row.optional_instant("topic_checked_at")?,
        stall: stall.or(is_behind.then_some(Stall::Behind(row.get("writers")?))),
    })
}

fn discrepancy(row: Columns<'_>) -> Decoded<Discrepancy> {
    Ok(Discrepancy {
        cursor: row.get("cursor")?,
        kind: row.get("kind")?,
        event_id: row.get("event_id")?,
        destination: row.get("destination")?,
        subscription: row.get("subscription")?,
        topic: row.get("topic")?,
        partition: row.get("partition")?,
        offset: row.offset("record_offset")?,
        found_at: row.instant("found_at")?,
        resent_at: row.optional_instant("resent_at")?,
    })
}
