//! For each finding in `countersign status`, gives a one-sentence summary and the commands to run
//! next.
//!
//! Invariant: a destructive command comes after one that shows what it would affect.
//! Words in capitals are placeholders.

use super::snapshot::Snapshot;
use crate::health::About;
use crate::operator::ports::status::ReportedFinding;
use domain_core::topic::StreamSubject;

const WHY: &str = "--reference INCIDENT --reason TEXT";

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

pub(super) fn summary(finding: &ReportedFinding, snapshot: &Snapshot) -> String {
    let subject = match (&finding.destination, &finding.subscription) {
        (Some(name), _) => format!("destination {name}"),
        (_, Some(name)) => format!("subscription {name}"),
        _ => format!("the {}", finding.about),
    };

    let is_nats = is_about_jetstream(finding, snapshot);
    let topic = if is_nats { "stream" } else { "topic" };

    let fixed = match finding.code.as_str() {
        _ if finding.is_about(&About::CONSUMER_GROUPS) => "A relay is waiting to start",
        _ if finding.is_about(&About::SCHEDULED_EVENTS) => "Scheduled events are overdue",
        "DOWN" => "No relay is running",
        "SILENT" => "A relay has stopped making progress",
        "STORE_AWAY" => "A relay cannot reach the database",
        "SCHEMA_MISSING" => "The outbox tables were dropped",
        "CITUS_UNGUARDED" => "On Citus, a transaction can commit without its event",
        "STORE_REFUSED" => "A part of the status cannot be read",
        "DATABASE_COPY" => "This database is refused as a copy of another one",
        "DATABASE_READ_ONLY" => "The database is read-only, so appends fail",
        "NOTHING_PUBLISHED" => "No contract is published, so appends fail",
        "BROKER_UNAVAILABLE" | "DEADLINE_EXCEEDED" if is_nats => "JetStream is unavailable",
        "AUTHENTICATION_FAILED" if is_nats => "NATS rejects the relay's login",
        "TLS_FAILED" if is_nats => "The TLS connection to NATS fails",
        "BROKER_UNAVAILABLE" | "DEADLINE_EXCEEDED" => "Kafka is unavailable",
        "AUTHENTICATION_FAILED" => "Kafka rejects the relay's login",
        "TLS_FAILED" => "The TLS connection to Kafka fails",
        "SECRETS_REFUSED" => "A relay has rejected changed secrets or settings",
        "NO_SOCKET" => "A relay has no status socket",
        "TOKEN_KEYS_AWAY" => "The keys for operator tokens cannot be loaded",
        "THROTTLED" => "A Kafka quota slows delivery",
        "TROUBLE" => "Failed events need an operator",
        "UNVERIFIED_EVENTS" => "Some events have no proof of publication",
        "FROZEN" => "Appends are frozen",
        "BACKLOG_AGE" => "Events have been waiting too long",
        "BACKLOG_EVENTS" | "BACKLOG_BYTES" => "The backlog exceeds its limit",
        "BACKLOG_GROWTH" => "The backlog is growing",
        "ADOPTION_TRIGGER" if finding.is_about(&About::MISSED_ROWS) => {
            "An adopted table may have unpublished rows"
        }
        "ADOPTION_TRIGGER" if finding.is_about(&About::UNADOPTED_TABLES) => {
            "A new outbox table is not adopted"
        }
        "ADOPTION_TRIGGER" => "An adopted table has lost its trigger",
        "ADOPTION_QUARANTINE" => "An adopted table has quarantined rows",
        "ADOPTION_STALLED" => "An adopted table needs attention",
        "CUTOVER_STALLED" => "A cutover has stopped halfway",
        "DATA_GAP_SUSPECTED" => "The CDC connector may have missed events",
        code if code.starts_with("CDC_") => "A CDC connector needs attention",
        _ => "",
    };

    match finding.code.as_str() {
        _ if !fixed.is_empty() => format!("{fixed}."),
        "DESTINATION_MISSING" if is_unserved(finding, snapshot) => {
            format!("No relay serves {subject}.")
        }
        "DESTINATION_MISSING" => format!("The {topic} of {subject} does not exist."),
        "DESTINATION_CHANGED" => format!("The {topic} of {subject} has changed."),
        "TOPIC_NOT_DURABLE" => format!("The {topic} of {subject} can lose records."),
        "UNAUTHORIZED" if is_nats => format!("NATS denies access to {subject}."),
        "UNAUTHORIZED" => format!("Kafka denies access to {subject}."),
        "CLUSTER_CHANGED" => format!("The Kafka cluster of {subject} has changed."),
        "HANDOVER_WAITS" => format!("The new partitions of {subject} wait for consumers."),
        "CONTRACT_FAILING" => format!("Many recent events of {subject} have failed."),
        "FENCED" | "SUBSCRIPTION_PAUSED" => format!("Delivery is paused for {subject}."),
        "EVENTS_MISSING" => format!("Events are missing from {subject}."),
        "UNEXPLAINED_RECORDS" => format!("The {topic} of {subject} has records without an event."),
        "VERIFICATION_PENDING" => format!("The {topic} of {subject} is not verified yet."),
        "RECONCILIATION_STALLED" => format!("New events of {subject} are not reconciled."),
        "JOB_STALLED" => format!("A background job is stalled: {}.", finding.about),
        "CONSUMER_WAITS" | "DELIVERY_STALLED" => format!("Delivery to {subject} is stalled."),
        "OPEN_TRANSACTION" => format!("An open Kafka transaction blocks {subject}."),
        "SUBSCRIPTION_FAILING" => format!("Many deliveries to {subject} are failing."),
        "DELIVERY_RETRIED" => format!("Some deliveries to {subject} keep failing."),
        "DEAD_LETTER" => format!("Records of {subject} were dead-lettered."),
        "INBOX_KEEPS_ALL" => format!("The inbox of {subject} is not cleaned up."),
        "PAUSE_NEARS_RETENTION" => format!("Kafka may delete unread records of {subject}."),
        "RECORDS_HELD" => format!("Held records of {subject} need an operator."),
        "SUBSCRIPTION_UNSERVED" => format!("No process serves {subject}."),
        "LOG_TRUNCATED" => format!("Kafka deleted records before {subject} read them."),
        "TOPIC_RECREATED" => format!("The {topic} of {subject} was recreated."),
        _ => format!("There is a problem with {subject}."),
    }
}

pub(super) fn steps(finding: &ReportedFinding, snapshot: &Snapshot) -> Vec<Step> {
    let only = match (&finding.destination, &finding.subscription) {
        (Some(name), _) => format!("--destination {name}"),
        (_, Some(name)) => format!("--subscription {name}"),
        _ => "--all".to_owned(),
    };

    let name = finding.subscription.as_deref().unwrap_or_default();
    let subscriptions = || step("subscriptions list", "shows its state, lag and reason");
    let preflight = || {
        let purpose = if is_about_jetstream(finding, snapshot) {
            "on a relay's host: checks PostgreSQL and NATS"
        } else {
            "on a relay's host: checks PostgreSQL and Kafka"
        };
        step("preflight", purpose)
    };

    let serve = || step("serve", "or start it with your service manager");
    match finding.code.as_str() {
        _ if finding.is_about(&About::SCHEDULED_EVENTS) => {
            vec![step("scheduled list", "shows the overdue events first, with any failure")]
        }
        "DOWN" => vec![preflight(), serve()],
        "CITUS_UNGUARDED" => vec![step("migrate", "as the schema's owner: installs the guard")],
        "DESTINATION_MISSING" if is_unserved(finding, snapshot) => vec![serve()],
        "DESTINATION_MISSING" => {
            restore_topic(finding, snapshot).unwrap_or_else(|| vec![preflight()])
        }
        "TROUBLE" | "CONTRACT_FAILING" => vec![
            step("events causes", "groups them by cause, with each remedy"),
            step("events list", "lists them"),
        ],
        "EVENTS_MISSING" => {
            let list = step(format_args!("reconciliation list {only}"), "lists them");
            let repair = step(
                format_args!("reconciliation repair {only} {WHY}"),
                "sends them again, after newer events of their aggregates",
            );
            let verify = step(
                format_args!("outbox verify {only}"),
                "finds older events that the topic lacks",
            );
            let verify = finding.destination.is_some().then_some(verify);
            [list, repair].into_iter().chain(verify).collect()
        }
        "UNEXPLAINED_RECORDS" => vec![
            step(
                format_args!("reconciliation list {only} --kind UNEXPLAINED"),
                "lists the events whose transactions were lost",
            ),
            step(
                format_args!("reconciliation acknowledge {only} --kind UNEXPLAINED {WHY}"),
                "only after you have repeated or compensated those transactions",
            ),
        ],
        "VERIFICATION_PENDING" | "RECONCILIATION_STALLED" | "TOPIC_RECREATED" => {
            vec![step("reconciliation status", "shows what is checked so far")]
        }
        "FENCED" => vec![step(
            format_args!("outbox unpause {only} {WHY}"),
            "once the reason for the pause is gone",
        )],
        "FROZEN" if !snapshot.cutover.as_ref().is_some_and(|cutover| cutover.frozen) => vec![step(
            format_args!("outbox unfreeze {WHY}"),
            "once the reason for the freeze is gone",
        )],
        "FROZEN" | "CUTOVER_STALLED" => vec![step("cutover status", "shows the remaining steps")],
        "RECORDS_HELD" => {
            vec![step(format_args!("inbox list {only}"), "lists them with their reasons")]
        }
        "SUBSCRIPTION_FAILING"
            if snapshot
                .health
                .iter()
                .any(|subscription| subscription.name == name && subscription.has_held_keys()) =>
        {
            vec![
                step(
                    format_args!("inbox list {only} --counts"),
                    "counts the held records by contract and cause",
                ),
                step(format_args!("inbox retry --all {only} {WHY}"), "once the receiver is fixed"),
            ]
        }
        "DELIVERY_RETRIED" | "SUBSCRIPTION_FAILING" => vec![
            step(
                format_args!("inbox list --retrying {only} --counts"),
                "counts them by contract and cause",
            ),
            step(format_args!("subscriptions retry {name} {WHY}"), "once the receiver is fixed"),
        ],
        "SUBSCRIPTION_PAUSED" | "PAUSE_NEARS_RETENTION" => vec![step(
            format_args!("subscriptions unpause {name} {WHY}"),
            "once the reason for the pause is gone",
        )],
        "DEAD_LETTER" => vec![step(
            format_args!("replay count {name} --topic DEAD_LETTER_TOPIC {WHY}"),
            "previews their replay",
        )],
        "HANDOVER_WAITS" => vec![subscriptions()],
        "DATABASE_COPY" => vec![step(
            "config show",
            "shows the database and topics in use; then choose a remedy above",
        )],
        "SILENT" | "THROTTLED" | "DELIVERY_STALLED" | "RELAY_STARTING" => {
            vec![step("describe", "on the relay's host: shows its activity")]
        }
        "UNVERIFIED_EVENTS" => {
            vec![step("events list --state LEGACY_RECORDED_UNVERIFIED", "lists them")]
        }
        code if code.starts_with("ADOPTION_") => vec![step("adopt status", "shows each table")],
        code if code.starts_with("CDC_") || code == "DATA_GAP_SUSPECTED" => {
            vec![step("cdc verify", "checks the connector")]
        }
        code if code.starts_with("BACKLOG_") => {
            vec![step("outbox status", "shows the backlog and its oldest event")]
        }
        _ if finding.subscription.is_some() => vec![subscriptions()],
        _ => vec![preflight()],
    }
}

fn is_unserved(finding: &ReportedFinding, snapshot: &Snapshot) -> bool {
    let destination = finding.destination.as_deref();
    snapshot.knows_relays && destination.is_some_and(|name| snapshot.relays_of(name).count() == 0)
}

/// Whether the finding's destination is a JetStream stream or, if it names none, every destination
/// is.
fn is_about_jetstream(finding: &ReportedFinding, snapshot: &Snapshot) -> bool {
    let named = finding.destination.as_ref();
    let mut affected = snapshot
        .deployment
        .inventory
        .destinations
        .iter()
        .filter(|destination| named.is_none_or(|name| *name == destination.name))
        .peekable();
    affected.peek().is_some()
        && affected.all(|destination| StreamSubject::parse(&destination.topic).is_some())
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

    let only = format!("--destination {}", destination.name);
    let pause = step(
        format_args!("outbox pause {only} {WHY}"),
        "keeps new events behind the restored ones",
    );
    let pause = (!snapshot.is_paused(&destination.name)).then_some(pause);

    let restore = [
        create,
        step(format_args!("outbox verify {only}"), "finds the lost events, and prints REPORT"),
        step(format_args!("events republish --report REPORT {WHY}"), "queues them again"),
        step(format_args!("outbox unpause {only} {WHY}"), "only after the republish has succeeded"),
    ];
    Some(pause.into_iter().chain(restore).collect())
}
