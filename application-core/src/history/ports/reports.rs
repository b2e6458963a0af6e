//! Requests and reports of verifications, which compare a topic with the events recorded as
//! delivered to it.

use crate::operator::ports::{ActionContext, ActionOutcome, Refusal};
use crate::store::StoreError;
use async_trait::async_trait;
use domain_core::command::Command;
use domain_core::identity::{CommandId, CommandName, LogicalDestinationId};
use domain_core::instant::DatabaseInstant;
use domain_core::verification::{Absence, VerificationState};
use serde_json::json;

/// The store's port for requesting verifications and reading their reports.
/// Each method MAY fail with a [`StoreError`].
#[async_trait]
pub trait VerificationReports: Send + Sync {
    /// Creates a pending verification once per id, and audits it.
    async fn request(
        &self,
        id: &CommandId,
        context: &ActionContext,
        request: &VerificationRequest,
    ) -> Result<Result<ActionOutcome, Refusal>, StoreError>;

    /// The latest 100 verifications. Each argument that is given narrows the list.
    async fn reports(
        &self,
        id: Option<&CommandId>,
        destinations: Option<&[LogicalDestinationId]>,
    ) -> Result<Vec<Verification>, StoreError>;

    /// A report's missing and different events after a position.
    async fn items(
        &self,
        id: &CommandId,
        after: i64,
        limit: u32,
    ) -> Result<Vec<VerificationItem>, StoreError>;
}

/// The events to verify.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct VerificationRequest {
    /// The destination.
    pub destination: LogicalDestinationId,
    /// Only events appended at or after this time.
    pub since: Option<DatabaseInstant>,
}

/// A verification's progress and result.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Verification {
    /// Its id.
    pub id: CommandId,
    /// Its state.
    pub state: VerificationState,
    /// The destination.
    pub destination: LogicalDestinationId,
    /// The destination's topic at the time of the request.
    pub topic: String,
    /// Whether the topic existed.
    pub topic_exists: bool,
    /// The start of the checked period.
    pub since: Option<DatabaseInstant>,
    /// The requesting operator.
    pub requested_by: String,
    /// The time of the request.
    pub requested_at: DatabaseInstant,
    /// When the report was complete.
    pub finished_at: Option<DatabaseInstant>,
    /// The cause of the latest failure.
    pub error: Option<String>,
    /// Events recorded as delivered.
    pub events: u64,
    /// Records read.
    pub records: u64,
    /// Events found intact.
    pub found: u64,
    /// See [`Absence::Missing`].
    pub missing: u64,
    /// See [`Absence::Different`].
    pub different: u64,
    /// See [`Absence::Expired`].
    pub expired: u64,
    /// See [`Absence::Compacted`].
    pub compacted: u64,
    /// See [`Absence::OtherTopic`].
    pub other_topic: u64,
}

/// A missing or different event.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct VerificationItem {
    /// Its outbox position.
    pub position: i64,
    /// Its id.
    pub event_id: String,
    /// The problem.
    pub problem: Absence,
    /// The partition of its latest acknowledgement.
    pub partition: Option<i32>,
    /// The offset of its latest acknowledgement.
    pub offset: Option<i64>,
}

impl VerificationRequest {
    /// The action's name in the audit log.
    pub const ACTION: &'static str = "verify_topic";

    /// Why a store refuses to verify a log.
    pub const NO_TOPIC: &'static str = "`outbox verify` compares a topic with the outbox, but this destination has \
        broker = \"postgresql\", so the outbox holds its only copy. Use `countersign reconciliation status` instead.";

    /// The request as it is stored under its idempotency key, to detect duplicates.
    pub fn command(&self, id: &CommandId, context: &ActionContext) -> Command {
        let name = CommandName::parse(Self::ACTION).expect("a valid literal");
        let arguments = json!({ "since": self.since.map(DatabaseInstant::epoch_micros) });
        context.command(id, name, self.destination.as_str(), &arguments)
    }
}
