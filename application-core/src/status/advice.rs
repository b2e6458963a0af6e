//! For each finding in `countersign status`, gives a one-sentence summary and the commands to run
//! next. A *finding* is a problem with a stable code, and the *snapshot* is the deployment's state.
//! Some codes have older names: `TROUBLE` is failed events, `FENCED` a pause and `AWAY` an outage.
//!
//! Invariant: a destructive command comes after one that shows what it would affect.
//! Words in capitals are placeholders.

use super::snapshot::Snapshot;
use crate::BrokerKind;
use crate::health::About;
use crate::status::ports::ReportedFinding;
use domain_core::severity::code;
use domain_core::topic::StreamSubject;

/// The flags with which every command that changes something is justified in the audit log.
const AUDIT_FLAGS: &str = "--reference INCIDENT --reason TEXT";

/// A command that an operator runs next.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Step {
    /// The command line.
    pub command: String,
    /// Its effect, or the condition for running it.
    pub purpose: &'static str,
}

fn step(arguments: impl std::fmt::Display, purpose: &'static str) -> Step {
    let command = format!("countersign {arguments}");
    Step { command, purpose }
}

/// The finding in one sentence.
pub(super) fn summary(finding: &ReportedFinding, snapshot: &Snapshot) -> String {
    let subject = match (&finding.destination, &finding.subscription) {
        (Some(name), _) => format!("destination {name}"),
        (_, Some(name)) => format!("subscription {name}"),
        _ => format!("the {}", finding.about),
    };

    let broker = snapshot.broker_of(finding.destination.as_deref());
    let is_nats = broker == BrokerKind::JetStream;
    let topic = if is_nats { "stream" } else { "topic" };

    if let Some(summary) = fixed_summary(finding, broker) {
        return format!("{summary}.");
    }

    match finding.code.as_str() {
        code::DESTINATION_MISSING if is_unserved(finding, snapshot) => {
            format!("No relay serves {subject}.")
        }
        code::DESTINATION_MISSING => format!("The {topic} of {subject} does not exist."),
        code::DESTINATION_CHANGED => format!("The {topic} of {subject} has changed."),
        code::REGISTRY_RULE => format!("A schema registry rule stalls {subject}."),
        code::TOPIC_NOT_DURABLE => format!("The {topic} of {subject} can lose records."),
        code::UNAUTHORIZED if is_nats => format!("NATS denies access to {subject}."),
        code::UNAUTHORIZED => format!("Kafka denies access to {subject}."),
        code::CLUSTER_CHANGED => format!("The Kafka cluster of {subject} has changed."),
        code::HANDOVER_WAITS => format!("The new partitions of {subject} wait for consumers."),
        code::CONTRACT_FAILING => format!("Many recent events of {subject} have failed."),
        code::FENCED | code::SUBSCRIPTION_PAUSED => format!("Delivery is paused for {subject}."),
        code::EVENTS_MISSING => format!("Events are missing from {subject}."),
        code::UNEXPLAINED_RECORDS if broker == BrokerKind::PostgreSql => {
            format!("The database has lost delivered events of {subject}.")
        }
        code::UNEXPLAINED_RECORDS => {
            format!("The {topic} of {subject} has records without an event.")
        }
        code::VERIFICATION_PENDING => format!("The {topic} of {subject} is not verified yet."),
        code::RECONCILIATION_STALLED => format!("New events of {subject} are not reconciled."),
        code::JOB_STALLED => format!("A background job is stalled: {}.", finding.about),
        code::CONSUMER_WAITS | code::DELIVERY_STALLED => {
            format!("Delivery to {subject} is stalled.")
        }
        code::OPEN_TRANSACTION => format!("An open Kafka transaction blocks {subject}."),
        code::SUBSCRIPTION_FAILING => format!("Many deliveries to {subject} are failing."),
        code::DELIVERY_RETRIED => format!("Some deliveries to {subject} keep failing."),
        code::CONSUMER_LAG => format!("Delivery to {subject} is far behind."),
        code::WORKER_MISSING => format!("A worker is missing for {subject}."),
        code::SLOW_KEY => format!("A slow key delays the other keys of {subject}."),
        code::NOTHING_MATCHED => format!("No record has matched the contracts of {subject}."),
        code::DEAD_LETTER => format!("Records of {subject} were dead-lettered."),
        code::INBOX_KEEPS_ALL => format!("The inbox of {subject} is not cleaned up."),
        code::PAUSE_NEARS_RETENTION => format!("Kafka may delete unread records of {subject}."),
        code::RECORDS_HELD => format!("Held records of {subject} need an operator."),
        code::SUBSCRIPTION_UNSERVED => format!("No process serves {subject}."),
        code::SUBSCRIPTION_SPANS_SHARDS => format!("Other shards' events reach {subject}."),
        code::LOG_TRUNCATED => format!("Kafka deleted records before {subject} read them."),
        code::TOPIC_RECREATED => format!("The {topic} of {subject} was recreated."),
        _ => format!("There is a problem with {subject}."),
    }
}

/// The summary of a finding whose sentence names no destination or subscription.
fn fixed_summary(finding: &ReportedFinding, broker: BrokerKind) -> Option<&'static str> {
    let is_nats = broker == BrokerKind::JetStream;
    Some(match finding.code.as_str() {
        _ if finding.is_about(&About::CONSUMER_GROUPS) => "A relay is waiting to start",
        _ if finding.is_about(&About::SCHEDULED_EVENTS) => "Scheduled events are overdue",
        code::DOWN => "No relay is running",
        code::SILENT => "A relay has stopped making progress",
        code::STORE_AWAY => "The database requests of a relay fail",
        code::SCHEMA_CHANGED => "A change to the outbox tables breaks their guarantees",
        code::SCHEMA_MISSING => "The outbox tables were dropped",
        code::CITUS_UNGUARDED => "On Citus, a transaction can commit without its event",
        code::STORE_REFUSED => "A part of the status cannot be read",
        code::OUTBOX_EXPOSED => "A database user can reach another outbox on the same server",
        code::DATABASE_COPY if finding.destination.is_some() => {
            "This detached copy has a topic of its original, and does not use it"
        }
        code::DATABASE_COPY => {
            "This database may be a copy of another one, so it sends and consumes nothing"
        }
        code::DATABASE_READ_ONLY => "The database is read-only, so appends fail",
        code::NOTHING_PUBLISHED => "No contract is published, so appends fail",
        code::BROKER_UNAVAILABLE | code::DEADLINE_EXCEEDED if is_nats => "JetStream is unavailable",
        code::AUTHENTICATION_FAILED if is_nats => "NATS rejects the relay's login",
        code::TLS_FAILED if is_nats => "The TLS connection to NATS fails",
        code::BROKER_UNAVAILABLE | code::DEADLINE_EXCEEDED => "Kafka is unavailable",
        code::AUTHENTICATION_FAILED => "Kafka rejects the relay's login",
        code::TLS_FAILED => "The TLS connection to Kafka fails",
        code::SECRETS_REFUSED => "A relay has rejected changed secrets or settings",
        code::NO_SOCKET => "A relay has no status socket",
        code::TOKEN_KEYS_AWAY => "The keys for operator tokens cannot be loaded",
        code::THROTTLED => "A Kafka quota slows delivery",
        code::TROUBLE => "Failed events need an operator",
        code::UNVERIFIED_EVENTS => "Some events have no proof of publication",
        code::FROZEN => "Appends are frozen",
        code::BACKLOG_AGE => "Events have been waiting too long",
        code::BACKLOG_EVENTS | code::BACKLOG_BYTES => "The backlog exceeds its limit",
        code::BACKLOG_GROWTH => "The backlog is growing",
        code::ADOPTION_TRIGGER if finding.is_about(&About::MISSED_ROWS) => {
            "An adopted table may have unpublished rows"
        }
        code::ADOPTION_TRIGGER if finding.is_about(&About::UNADOPTED_TABLES) => {
            "A new outbox table is not adopted"
        }
        code::ADOPTION_TRIGGER => "An adopted table has lost its trigger",
        code::ADOPTION_QUARANTINE => "An adopted table has quarantined rows",
        code::ADOPTION_STALLED => "An adopted table needs attention",
        code::CUTOVER_STALLED => "A cutover has stopped halfway",
        code::DATA_GAP_SUSPECTED => "The CDC connector may have missed events",
        code if code.starts_with("CDC_") => "A CDC connector needs attention",
        _ => return None,
    })
}

/// The commands to run for a finding, in order. There is at least one.
pub(super) fn steps(finding: &ReportedFinding, snapshot: &Snapshot) -> Vec<Step> {
    let filter = match (&finding.destination, &finding.subscription) {
        (Some(name), _) => format!("--destination {name}"),
        (_, Some(name)) => format!("--subscription {name}"),
        _ => "--all".to_owned(),
    };

    let subscriptions = || step("subscriptions list", "shows its state, lag and reason");
    let broker = snapshot.broker_of(finding.destination.as_deref());
    let preflight = || {
        let purpose = match broker {
            BrokerKind::JetStream => "on a relay's host: checks PostgreSQL and NATS",
            BrokerKind::Kafka => "on a relay's host: checks PostgreSQL and Kafka",
            BrokerKind::PostgreSql => "on a relay's host: checks PostgreSQL and the receivers",
        };
        step("preflight", purpose)
    };

    let is_paused = finding.destination.as_deref().is_some_and(|name| snapshot.is_paused(name));
    let serve = || step("serve", "or start it with your service manager");
    match finding.code.as_str() {
        _ if finding.is_about(&About::SCHEDULED_EVENTS) => {
            vec![step("scheduled list", "shows the overdue events first, with any failure")]
        }
        code::DOWN => vec![preflight(), serve()],
        code::SCHEMA_CHANGED => {
            vec![step("preflight", "lists each change, with the statement that undoes it")]
        }
        code::CITUS_UNGUARDED => vec![step("migrate", "as the schema's owner: installs the guard")],
        code::DESTINATION_MISSING if is_unserved(finding, snapshot) => vec![serve()],
        code::DESTINATION_MISSING if broker != BrokerKind::PostgreSql => {
            restore_topic(finding, snapshot).unwrap_or_else(|| vec![preflight()])
        }
        code::TROUBLE | code::CONTRACT_FAILING => vec![
            step("events causes", "groups them by cause, with each remedy"),
            step("events list", "lists them"),
        ],
        code::EVENTS_MISSING if is_paused && may_lack_events(finding, snapshot) => {
            refill_topic(&filter).into()
        }
        code::EVENTS_MISSING => {
            let mut repair = repair_steps(&filter);
            // A log in the database has no topic to verify.
            if finding.destination.is_some() && broker != BrokerKind::PostgreSql {
                repair.push(step(
                    format_args!("outbox verify {filter}"),
                    "finds older events that the topic lacks",
                ));
            }
            repair
        }
        code::UNEXPLAINED_RECORDS => unexplained_record_steps(&filter),
        code::VERIFICATION_PENDING | code::RECONCILIATION_STALLED | code::TOPIC_RECREATED => {
            vec![step("reconciliation status", "shows what is checked so far")]
        }
        code::FENCED if may_lack_events(finding, snapshot) => refill_topic(&filter).into(),
        code::FENCED => vec![step(
            format_args!("outbox unpause {filter} {AUDIT_FLAGS}"),
            "once the reason for the pause is gone",
        )],
        code::FROZEN if !snapshot.cutover.as_ref().is_some_and(|cutover| cutover.frozen) => {
            vec![step(
                format_args!("outbox unfreeze {AUDIT_FLAGS}"),
                "once the reason for the freeze is gone",
            )]
        }
        code::FROZEN | code::CUTOVER_STALLED => {
            vec![step("cutover status", "shows the remaining steps")]
        }
        code::HANDOVER_WAITS => vec![subscriptions()],
        code::OUTBOX_EXPOSED => vec![step("preflight", "prints the statements that close it")],
        code::DATABASE_COPY => vec![step(
            "config show",
            "shows the database and topics in use; then choose a remedy above",
        )],
        code::SILENT | code::THROTTLED | code::DELIVERY_STALLED | code::RELAY_STARTING => {
            vec![step("describe", "on the relay's host: shows its activity")]
        }
        code::UNVERIFIED_EVENTS => {
            vec![step("events list --state LEGACY_RECORDED_UNVERIFIED", "lists them")]
        }
        code if code.starts_with("ADOPTION_") => vec![step("adopt status", "shows each table")],
        code if code.starts_with("CDC_") || code == code::DATA_GAP_SUSPECTED => {
            vec![step("cdc verify", "checks the connector")]
        }
        code if code.starts_with("BACKLOG_") => {
            vec![step("outbox status", "shows the backlog and its oldest event")]
        }
        _ => match consumer_steps(finding, snapshot, &filter) {
            Some(specific) => specific,
            None if finding.subscription.is_some() => vec![subscriptions()],
            None => vec![preflight()],
        },
    }
}

/// Lists and resends missing events. `filter` is the flag that selects the finding's subject.
fn repair_steps(filter: &str) -> Vec<Step> {
    vec![
        step(format_args!("reconciliation list {filter}"), "lists them"),
        step(
            format_args!("reconciliation repair {filter} {AUDIT_FLAGS}"),
            "sends them again, unless a later event of an aggregate has overtaken them",
        ),
    ]
}

/// Lists and acknowledges the published records that have no event in the database.
fn unexplained_record_steps(filter: &str) -> Vec<Step> {
    vec![
        step(
            format_args!("reconciliation list {filter} --kind UNEXPLAINED"),
            "lists the events whose transactions were lost",
        ),
        step(
            format_args!("reconciliation acknowledge {filter} --kind UNEXPLAINED {AUDIT_FLAGS}"),
            "only after you have repeated or compensated those transactions",
        ),
    ]
}

/// The steps for a finding about a subscription's records or its pause; `None` for any other.
fn consumer_steps(
    finding: &ReportedFinding,
    snapshot: &Snapshot,
    filter: &str,
) -> Option<Vec<Step>> {
    let name = finding.subscription.as_deref().unwrap_or_default();
    let health = snapshot.health.iter().find(|subscription| subscription.name == name);
    let has_held_keys = health.is_some_and(|health| health.has_held_keys());
    let dead_letter_topic =
        health.and_then(|health| health.dead_letter_topic()).unwrap_or("DEAD_LETTER_TOPIC");

    Some(match finding.code.as_str() {
        code::RECORDS_HELD => {
            vec![step(format_args!("inbox list {filter}"), "lists them with their reasons")]
        }
        code::SUBSCRIPTION_FAILING if has_held_keys => vec![
            step(
                format_args!("inbox list {filter} --counts"),
                "counts the held records by contract and cause",
            ),
            step(
                format_args!("inbox retry --all {filter} {AUDIT_FLAGS}"),
                "once the receiver is fixed",
            ),
        ],
        code::DELIVERY_RETRIED | code::SUBSCRIPTION_FAILING => vec![
            step(
                format_args!("inbox list --retrying {filter} --counts"),
                "counts them by contract and cause",
            ),
            step(
                format_args!("subscriptions retry {name} {AUDIT_FLAGS}"),
                "once the receiver is fixed",
            ),
        ],
        code::SUBSCRIPTION_PAUSED | code::PAUSE_NEARS_RETENTION => vec![step(
            format_args!("subscriptions unpause {name} {AUDIT_FLAGS}"),
            "once the reason for the pause is gone",
        )],
        code::DEAD_LETTER => vec![step(
            format_args!("replay count {name} --topic {dead_letter_topic} {AUDIT_FLAGS}"),
            "previews their replay",
        )],
        code::NOTHING_MATCHED => vec![step("config show", "shows its contracts and types")],
        _ => return None,
    })
}

/// Whether the finding's destination is known to have no running relay.
fn is_unserved(finding: &ReportedFinding, snapshot: &Snapshot) -> bool {
    let destination = finding.destination.as_deref();
    snapshot.knows_relays && destination.is_some_and(|name| snapshot.relays_of(name).count() == 0)
}

/// The steps to create a missing topic.
/// If it existed, a pause keeps new events behind the republished ones.
fn restore_topic(finding: &ReportedFinding, snapshot: &Snapshot) -> Option<Vec<Step>> {
    let destination = snapshot
        .deployment
        .inventory
        .destinations
        .iter()
        .find(|destination| Some(&destination.name) == finding.destination.as_ref())?;

    let create = match StreamSubject::parse(&destination.topic) {
        Some(StreamSubject { stream, subject }) => Step {
            command: format!("nats stream add {stream} --subjects {subject}"),
            purpose: "asks for the replicas and the stream's limits",
        },
        None => Step {
            command: format!(
                "kafka-topics.sh --bootstrap-server BROKERS --create --topic {} --partitions {}",
                destination.topic, destination.partitions
            ),
            purpose: "add the replication factor and the topic's settings",
        },
    };
    if destination.seconds_since_seen.is_none() {
        return Some(vec![create]);
    }

    let filter = format!("--destination {}", destination.name);
    let pause = step(
        format_args!("outbox pause {filter} {AUDIT_FLAGS}"),
        "keeps new events behind the restored ones",
    );
    let pause = (!snapshot.is_paused(&destination.name)).then_some(pause);

    Some(pause.into_iter().chain([create]).chain(refill_topic(&filter)).collect())
}

/// Whether the finding's destination has a topic that lacks events, or has yet to be verified.
fn may_lack_events(finding: &ReportedFinding, snapshot: &Snapshot) -> bool {
    let Some(name) = finding.destination.as_deref() else {
        return false;
    };

    let mut destinations = snapshot.deployment.inventory.destinations.iter();
    let is_replaced = destinations.any(|other| other.name == name && other.replaced);
    let is_incomplete = snapshot.accounts.iter().any(|account| {
        account.destination.as_ref().is_some_and(|other| other.as_str() == name)
            && account.subscription.is_none()
            && (account.topic_pending || account.missing > 0)
    });
    snapshot.broker_of(Some(name)) != BrokerKind::PostgreSql && (is_replaced || is_incomplete)
}

/// The steps that send a paused destination's lost events ahead of its pending ones.
fn refill_topic(filter: &str) -> [Step; 3] {
    [
        step(format_args!("outbox verify {filter}"), "finds the lost events, and prints REPORT"),
        step(format_args!("events republish --report REPORT {AUDIT_FLAGS}"), "queues them again"),
        step(
            format_args!("outbox unpause {filter} {AUDIT_FLAGS}"),
            "only after the republish has succeeded",
        ),
    ]
}
