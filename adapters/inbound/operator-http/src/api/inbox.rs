//! Records that consumers hold, and the decisions about them.

use super::Api;
use super::acts::{known, perform};
use super::problem::{Code, No};
use super::request::{Body, Key, Named, Who};
use super::wire::{HeldOrder, Reasoned as _, instant};
use application_core::ports::{Deed, HeldRecord, Hold, ResumeRequest};
use axum::Json;
use axum::extract::State;
use axum::response::Response;
use domain_core::inbox::Resume;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// Records that consumers hold.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct HeldRecords {
    /// Those that have been held longest; a thousand at most.
    pub records: Vec<HeldLine>,
}

impl HeldRecords {
    /// Records that are told at once.
    pub const MOST: u32 = 1_000;
}

/// A record that keeps later ones of its key back.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct HeldLine {
    /// Its identity: consumer, topic, partition and offset.
    pub record: String,
    /// The event's identity, as the record's header says it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub event_id: Option<String>,
    /// Why it cannot be applied.
    pub trouble: String,
    /// Whether it was released, and its consumer tries it until it goes through or is held again.
    pub released: bool,
    /// Since when.
    pub since: String,
    /// Records of its key that wait for it.
    pub blocks: u64,
    /// The row version that a decision has to name.
    pub row_version: i64,
}

impl From<Hold> for HeldLine {
    fn from(hold: Hold) -> Self {
        Self {
            record: hold.record.to_string(),
            event_id: hold.event_id,
            trouble: hold.trouble.to_string(),
            released: hold.released,
            since: instant(hold.since),
            blocks: hold.behind,
            row_version: hold.row_version,
        }
    }
}

/// List records that consumers hold
#[utoipa::path(get, path = "/internal/operations/messaging/inbox", tag = "inbox",
    responses((status = OK, description = "What is held", body = HeldRecords)), security(("token" = ["outbox:read"])))]
pub(super) async fn held(State(api): State<Api>, Who(who): Who) -> Result<Json<HeldRecords>, No> {
    let held = api.held(&who, None, HeldRecords::MOST).await?;
    let records = held.into_iter().map(HeldLine::from).collect();
    Ok(Json(HeldRecords { records }))
}

/// Tell about one of them
#[utoipa::path(get, path = "/internal/operations/messaging/inbox/{record}", tag = "inbox",
    params(("record" = String, Path, description = "The record")),
    responses((status = OK, description = "The record", body = HeldLine)), security(("token" = ["outbox:read"])))]
pub(super) async fn record(
    State(api): State<Api>,
    Who(who): Who,
    Named(record): Named<HeldRecord>,
) -> Result<Json<HeldLine>, No> {
    let held = api.held(&who, Some(&record), 1).await?.pop();
    held.map(|held| Json(held.into()))
        .ok_or_else(|| Code::NOT_FOUND.into())
}

/// Decide about one of them: try it again, or give it up
#[utoipa::path(post, path = "/internal/operations/messaging/inbox/{record}/dispositions", tag = "inbox",
    params(("record" = String, Path, description = "The record")), request_body = HeldOrder,
    responses((status = OK, description = "It is done, now or by the same request before", body = super::wire::Outcome)),
    security(("token" = ["outbox:disposition"]), ("token" = ["outbox:disposition", "outbox:disposition:destructive"])))]
pub(super) async fn resume(
    State(api): State<Api>,
    Who(who): Who,
    Named(record): Named<HeldRecord>,
    Key(key): Key,
    Body(order): Body<HeldOrder>,
) -> Result<Response, No> {
    let deed = Deed::Resume(ResumeRequest {
        record,
        row_version: order.row_version,
        how: known("disposition", Resume::from_name(&order.disposition))?,
    });
    perform(&api, &who, order.order(key, deed)?).await
}
