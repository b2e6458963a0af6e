//! The status of the whole deployment.

use crate::reconciliation::ReconciliationStatus;
use crate::subscriptions::SubscriptionLine;
use crate::timestamp;
use application_core::operator::ports::PauseTarget;
use application_core::status::ports::{LiveRelay, PublishedDestination};
use application_core::status::{Problem, Snapshot, Status};
use domain_core::severity::Severity;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

const UNKNOWN_AUTHORITY: &str = "UNKNOWN";

/// The deployment's parts and problems, as far as the caller's roles cover them.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct DeploymentStatus {
    /// When the status was read, by the database's clock.
    pub at: String,
    /// The responding process's `operators.environment-name`, or else `development` for a development profile.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub environment: Option<String>,
    /// The database's name and server, as `NAME on HOST:PORT`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub database: Option<String>,
    /// Whether `problems` is empty.
    pub healthy: bool,
    /// What needs attention, in the order in which to resolve it.
    pub problems: Vec<StatusProblem>,
    /// Findings that neither lose nor stall events.
    pub notices: Vec<StatusProblem>,
    /// The system responsible for publishing. It is `UNKNOWN` if changed tables cannot be read, and
    /// the fields below are then empty.
    pub authority: String,
    /// The number of aggregates that an operator has paused, counted up to 1,000.
    pub paused_aggregates: usize,
    /// The live relay processes.
    pub relays: Vec<RelayLine>,
    /// The published destinations.
    pub destinations: Vec<DestinationLine>,
    /// The published contract versions.
    pub contracts: Vec<ContractLine>,
    /// The subscriptions of workers and webhooks, and the Rust consumers.
    pub subscriptions: Vec<SubscriptionLine>,
    /// The adopted tables.
    pub adopted_tables: Vec<AdoptedTableLine>,
    /// How far the events are accounted for.
    pub reconciliation: ReconciliationStatus,
}

/// A finding with its next steps.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct StatusProblem {
    /// A stable code.
    pub code: String,
    /// `page`, `ticket` or `notice`.
    pub severity: Option<String>,
    /// The problem in one sentence.
    pub summary: String,
    /// The affected object.
    pub about: String,
    /// That object, if it is a destination.
    pub destination: Option<String>,
    /// That object, if it is a subscription.
    pub subscription: Option<String>,
    /// The details.
    pub text: String,
    /// How long it has lasted, in seconds; 0 if that is unknown.
    pub seconds: u64,
    /// The relays that report it.
    pub relays: Vec<String>,
    /// The commands to run, in order.
    pub next: Vec<NextStep>,
    /// The runbook, `runbooks/CODE.md`. It is served at `/console/runbooks/CODE`.
    pub runbook: String,
}

/// A suggested command.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct NextStep {
    /// The command line. `INCIDENT`, `TEXT`, `REPORT`, `BROKERS` and `DEAD_LETTER_TOPIC` are placeholders.
    pub command: String,
    /// Its effect, or the condition for running it.
    pub purpose: String,
}

/// A live relay process.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct RelayLine {
    /// Its host and process id.
    pub name: String,
    /// `ACTIVE`, `STARTING`, `STALLED`, or `UNKNOWN` until it has reported.
    pub state: String,
    /// Its release, unless its state is `UNKNOWN`.
    pub version: Option<String>,
    /// The Kafka cluster that it is connected to.
    pub cluster_id: Option<String>,
    /// The destinations that it serves.
    pub destinations: Vec<String>,
    /// The number of partitions assigned to it.
    pub partitions: u64,
}

/// A destination and its backlog.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct DestinationLine {
    /// Its name.
    pub name: String,
    /// `ACTIVE`, `PAUSED`, `STALLED`, or `UNSERVED` if no live relay serves it.
    pub state: String,
    /// Its topic.
    pub topic: String,
    /// The topic's partition count.
    pub partitions: u32,
    /// The number of live relays that serve it.
    pub relays: usize,
    /// Events that wait to be sent, counted up to 10,000 per partition.
    pub pending: u64,
    /// The age of the oldest of them, or 0.
    pub oldest_seconds: u64,
    /// Failed and unverified events, counted up to 10,000 per state in the whole outbox.
    pub failed: u64,
}

/// One version of a contract.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct ContractLine {
    /// Its name.
    pub name: String,
    /// The payload version.
    pub version: u32,
    /// Its destination.
    pub destination: String,
    /// The type of its aggregates.
    pub aggregate_type: String,
    /// Whether a failed event blocks later events of its aggregate.
    pub ordered: bool,
    /// Its sensitivity level.
    pub sensitivity: String,
    /// Whether appends are rejected.
    #[serde(default)]
    pub retired: bool,
}

/// An adopted table.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct AdoptedTableLine {
    /// Its name.
    pub table: String,
    /// `HOLDING`, `ACTIVE` or `RETURNING`.
    pub state: String,
    /// Queued rows that are released automatically.
    pub queued: u64,
    /// Rows that need an operator.
    pub quarantined: u64,
}

impl DeploymentStatus {
    /// Whether only the problems could be read.
    pub fn is_unknown(&self) -> bool {
        self.authority == UNKNOWN_AUTHORITY
    }
}

impl From<Status> for DeploymentStatus {
    fn from(Status { snapshot, problems }: Status) -> Self {
        let (notices, problems): (Vec<_>, Vec<_>) =
            problems.into_iter().partition(|problem| problem.severity == Severity::Notice);
        let destinations = snapshot
            .deployment
            .inventory
            .destinations
            .iter()
            .map(|entry| destination(entry, &snapshot))
            .collect();

        let authority = if snapshot.is_unknown() {
            UNKNOWN_AUTHORITY.to_owned()
        } else {
            snapshot.outbox.epoch.authority.to_string()
        };

        let outbox = snapshot.outbox;
        let deployment = snapshot.deployment;
        let contracts = (deployment.inventory.contracts.into_iter()).map(|contract| ContractLine {
            name: contract.name,
            version: contract.version,
            destination: contract.destination,
            aggregate_type: contract.aggregate_type,
            ordered: contract.ordered,
            sensitivity: contract.sensitivity,
            retired: contract.retired,
        });

        let tables = (deployment.adopted_tables.into_iter()).map(|adopted| AdoptedTableLine {
            table: adopted.table,
            state: adopted.state,
            queued: adopted.queued,
            quarantined: adopted.quarantined,
        });

        let subscriptions = snapshot.subscriptions.into_iter().map(|subscription| {
            let oldest = deployment.inventory.retries.iter().find(|retry| {
                retry.subscription == subscription.consumer && retry.topic == subscription.topic
            });
            let mut line = SubscriptionLine {
                oldest_retry_seconds: oldest.map(|retry| retry.seconds),
                ..subscription.into()
            };
            line.add_health(&snapshot.health);
            line
        });

        let pauses = outbox.pauses.iter();
        Self {
            at: timestamp::format(outbox.backlog.at),
            environment: None,
            database: None,
            healthy: problems.is_empty(),
            problems: problems.into_iter().map(Into::into).collect(),
            notices: notices.into_iter().map(Into::into).collect(),
            authority,
            paused_aggregates: pauses
                .filter(|pause| matches!(pause, PauseTarget::Aggregate(_)))
                .count(),
            relays: deployment.inventory.relays.into_iter().map(relay).collect(),
            destinations,
            contracts: contracts.collect(),
            subscriptions: subscriptions.collect(),
            adopted_tables: tables.collect(),
            reconciliation: snapshot.accounts.into(),
        }
    }
}

impl From<Problem> for StatusProblem {
    fn from(problem: Problem) -> Self {
        let finding = problem.finding;
        let next = problem
            .next
            .into_iter()
            .map(|step| NextStep { command: step.command, purpose: step.purpose.to_owned() });

        Self {
            runbook: crate::findings::runbook(&finding.code),
            code: finding.code,
            severity: Some(problem.severity.to_string()),
            summary: problem.summary,
            about: finding.about,
            destination: finding.destination,
            subscription: finding.subscription,
            text: finding.text,
            seconds: finding.seconds,
            relays: problem.relays,
            next: next.collect(),
        }
    }
}

fn relay(relay: LiveRelay) -> RelayLine {
    let state = match &relay {
        LiveRelay { version: None, .. } => "UNKNOWN",
        _ if relay.is_starting() => "STARTING",
        LiveRelay { blocked: true, .. } => "STALLED",
        _ => "ACTIVE",
    };

    RelayLine {
        name: relay.name,
        state: state.to_owned(),
        version: relay.version,
        cluster_id: relay.cluster_id,
        destinations: relay.destinations,
        partitions: relay.lanes,
    }
}

fn destination(destination: &PublishedDestination, snapshot: &Snapshot) -> DestinationLine {
    let name = &destination.name;
    let depth = &snapshot.deployment.depth;
    let relays = snapshot.relays_of(name).count();
    let state = match relays {
        _ if snapshot.is_paused(name) => "PAUSED",
        0 => "UNSERVED",
        _ if snapshot.is_stalled(name) => "STALLED",
        _ => "ACTIVE",
    };

    let pending = (depth.destinations.iter()).find(|destination| destination.destination == *name);
    let failed = depth.failures.iter().filter(|count| count.destination == *name);
    DestinationLine {
        name: name.clone(),
        state: state.to_owned(),
        topic: destination.topic.clone(),
        partitions: destination.partitions,
        relays,
        pending: pending.map_or(0, |pending| pending.events),
        oldest_seconds: pending.map_or(0, |pending| pending.age.as_secs()),
        failed: failed.map(|count| count.events).sum(),
    }
}
