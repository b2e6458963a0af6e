//! Erasure of all events and stored records of an aggregate or a tenant.
//!
//! Invariant: an aggregate id may be personal data, so commands and audit entries, which are never
//! deleted, contain only its hash.

use crate::operator::ports::{ActionContext, ActionOutcome, Refusal};
use crate::store::StoreError;
use domain_core::command::Command;
use domain_core::erasure::{ErasureState, ErasureStep, StepError};
use domain_core::hashing::Sha256Digest;
use domain_core::identity::{AggregateId, AggregateType, CommandId, CommandName, TenantScope};
use domain_core::instant::DatabaseInstant;
use serde_json::{Value, json};

/// Stores and runs erasures. Each method is one transaction and MAY fail with any [`StoreError`].
#[async_trait::async_trait]
pub trait ErasureStore: Send + Sync {
    /// Creates an erasure once per id, audits it and starts to count its events.
    async fn request(
        &self,
        id: &CommandId,
        context: &ActionContext,
        subject: &ErasureSubject,
    ) -> Result<Result<ActionOutcome, Refusal>, StoreError>;

    /// Takes and audits a step once per id, if [`ErasureState::after`] allows it.
    async fn step(
        &self,
        id: &CommandId,
        context: &ActionContext,
        request: &ErasureStepCommand,
    ) -> Result<Result<ActionOutcome, ErasureRefusal>, StoreError>;

    /// Does a bounded part of the counting or deleting of one erasure, or of any. Returns whether
    /// more can be done at once. Concurrent calls and crashes are safe. It MUST keep events under a
    /// legal hold and wait for those in flight.
    async fn advance(&self, id: Option<&CommandId>) -> Result<bool, StoreError>;

    /// The latest 100 erasures, and as many that have not started. Each argument that is given
    /// narrows the list.
    async fn erasures(
        &self,
        id: Option<&CommandId>,
        aggregate: Option<&AggregateId>,
        tenants: Option<&[TenantScope]>,
    ) -> Result<Vec<Erasure>, StoreError>;

    /// The topic records of an erasure after the one with this number.
    async fn offsets(
        &self,
        id: &CommandId,
        after: i64,
        limit: u32,
    ) -> Result<Vec<ErasureOffset>, StoreError>;
}

/// The target of an erasure.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ErasureSubject {
    /// The aggregates with one id.
    Aggregate {
        /// The id.
        id: AggregateId,
        /// Only the aggregate of this type.
        aggregate_type: Option<AggregateType>,
        /// Only this tenant's aggregate.
        tenant: Option<TenantScope>,
    },
    /// Everything of one tenant.
    Tenant(TenantScope),
}

/// A step of one erasure.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ErasureStepCommand {
    /// The erasure.
    pub erasure: CommandId,
    /// The step.
    pub step: ErasureStep,
    /// Whether [`ErasureStep::Apply`] may erase events that are pending, or that a subscription has
    /// not finished.
    pub discard_undelivered: bool,
}

/// Why a step was rejected. Nothing was changed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ErasureRefusal {
    /// The erasure's rules do not allow it.
    Step(StepError),
    /// It would erase the undelivered events that this text names.
    Undelivered(String),
    /// The idempotency key is in use.
    Other(Refusal),
}

impl From<Refusal> for ErasureRefusal {
    fn from(refusal: Refusal) -> Self {
        Self::Other(refusal)
    }
}

/// An erasure's preview, progress and result.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Erasure {
    /// Its id.
    pub id: CommandId,
    /// Its state.
    pub state: ErasureState,
    /// The aggregate's id, until the erasure has ended.
    pub aggregate: Option<String>,
    /// The hash of that id, in hexadecimal.
    pub aggregate_sha256: Option<String>,
    /// The aggregate type that it is limited to.
    pub aggregate_type: Option<String>,
    /// The tenant.
    pub tenant: Option<TenantScope>,
    /// The requesting operator.
    pub requested_by: String,
    /// The time of the request.
    pub requested_at: DatabaseInstant,
    /// The request's ticket.
    pub reference: String,
    /// The approving operator.
    pub approved_by: Option<String>,
    /// The operator who applied it.
    pub applied_by: Option<String>,
    /// When it was complete.
    pub finished_at: Option<DatabaseInstant>,
    /// Why it cannot advance at the moment.
    pub waiting_for: Option<String>,
    /// The previewed events as tenant, aggregate type and count.
    pub matches: Vec<(String, String, u64)>,
    /// The counts of the preview.
    pub preview: ErasureCounts,
    /// The counts of the data erased so far.
    pub erased: ErasureCounts,
    /// The number of topic records that remain.
    pub offsets: u64,
    /// Other places that may still have the data.
    pub remaining: Vec<String>,
}

/// The extent of an erasure. Stores keep it as JSON.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, serde::Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ErasureCounts {
    /// Events without a legal hold.
    pub events: u64,
    /// Those of them that are pending, parked or failed, or that a subscription has not finished.
    pub undelivered: u64,
    /// Events under a legal hold.
    pub legal_holds: u64,
    /// Consumers' stored records.
    pub held_records: u64,
    /// Rows of adopted and imported tables.
    pub source_rows: u64,
}

/// A topic record with erased data.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ErasureOffset {
    /// Its place in the erasure's list.
    pub number: i64,
    /// The topic.
    pub topic: String,
    /// The topic's id, which changes if the topic is recreated.
    pub topic_id: Option<String>,
    /// The partition, if it is known.
    pub partition: Option<i32>,
    /// The offset, if it is known.
    pub offset: Option<i64>,
    /// The event's id.
    pub event_id: Option<String>,
}

impl ErasureSubject {
    /// The request's name in the audit log.
    pub const ACTION: &'static str = "request_erasure";

    /// The aggregate's id and type.
    pub fn aggregate(&self) -> (Option<&AggregateId>, Option<&AggregateType>) {
        match self {
            Self::Aggregate { id, aggregate_type, .. } => (Some(id), aggregate_type.as_ref()),
            Self::Tenant(_) => (None, None),
        }
    }

    /// The tenant, unless the subject spans all.
    pub fn tenant(&self) -> Option<&TenantScope> {
        match self {
            Self::Aggregate { tenant, .. } => tenant.as_ref(),
            Self::Tenant(tenant) => Some(tenant),
        }
    }

    /// The request's outcome, which is also its audit details.
    pub fn outcome(&self, id: &CommandId) -> Value {
        let (aggregate, aggregate_type) = self.aggregate();
        json!({
            "erasureId": id.as_str(),
            "aggregateSha256": aggregate.map(|id| Sha256Digest::of(id.as_str().as_bytes()).to_hex()),
            "aggregateType": aggregate_type.map(|one| one.as_str()),
            "tenant": self.tenant().map(|one| one.as_str()),
        })
    }

    /// The request as it is stored under its idempotency key, to detect duplicates.
    pub fn command(&self, id: &CommandId, context: &ActionContext) -> Command {
        let name = CommandName::parse(Self::ACTION).expect("a valid literal");
        context.command(id, name, id.as_str(), &self.outcome(id))
    }
}

impl ErasureStepCommand {
    /// The name in the audit log.
    pub fn name(&self) -> &'static str {
        match self.step {
            ErasureStep::Approve => "approve_erasure",
            ErasureStep::Apply => "apply_erasure",
            ErasureStep::Cancel => "cancel_erasure",
        }
    }

    /// The request as it is stored under its idempotency key, to detect duplicates.
    pub fn command(&self, id: &CommandId, context: &ActionContext) -> Command {
        let name = CommandName::parse(self.name()).expect("a valid literal");
        let arguments = if self.discard_undelivered {
            json!({ "discardUndelivered": true })
        } else {
            json!({})
        };
        context.command(id, name, self.erasure.as_str(), &arguments)
    }
}
