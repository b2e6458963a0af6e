//! Preflight checks against Kafka.
//!
//! Invariant: each topic is checked with the login that will use it.

use super::Findings;
use crate::brokers::kafka::{self, login};
use crate::config::{self, Login, Profile};
use crate::runtime::database::{self, DATABASE};
use application_core::BrokerKind;
use application_core::debezium::ports::cdc::CdcStore as _;
use application_core::health::Finding;
use application_core::relay::ports::RelayBroker as _;
use domain_core::cdc::ConnectorRole;
use domain_core::failure::{Failure, FailureClass};
use domain_core::identity::LogicalDestinationId;
use domain_core::lane::Lane;
use inbound_messaging_kafka::Inspector;
use outbound_messaging_kafka::{Access, Configuration, Kafka, TopicBinding};
use outbound_persistence_postgres::Destination;
use std::collections::BTreeSet;

/// Checks the destinations' topics, and each topic that is read or that takes dead letters. `bound`
/// has the destinations as they are stored in the database, with their topics and partition counts.
pub(super) async fn check(profile: &Profile, bound: &[Destination], findings: &mut Findings) {
    // Without bindings, the database is unavailable or empty.
    let under_cdc = !bound.is_empty() && is_under_cdc(profile).await;
    if !profile.destinations.is_empty() {
        check_destinations(profile, bound, under_cdc, findings).await;
    }

    // Each use of a topic is checked once per login.
    let mut checked = BTreeSet::new();
    if under_cdc {
        // The relay confirms the connector's events by reading its topics.
        let login = profile.relay_login();
        for destination in &profile.destinations {
            let label = format!("reading topic {}", destination.topic);
            checked.insert((label.clone(), login.table().to_owned()));
            let result = login::probe(profile, &login, &destination.topic, Access::Read).await;
            record_probe(findings, label, &login, result);
        }
    }

    for subscription in &profile.subscriptions {
        let login = profile.subscription_login(subscription);
        let topic = &subscription.topic;
        let label = format!("reading topic {topic}");
        if checked.insert((label.clone(), login.table().to_owned())) {
            let result = login::probe(profile, &login, topic, Access::Read).await;
            record_probe(findings, label, &login, result);
        }

        let Some(topic) = &subscription.dead_letter_topic else {
            continue;
        };

        let login = profile.dead_letter_login(subscription);
        let label = format!("dead-letter topic {topic}");
        if checked.insert((label.clone(), login.table().to_owned())) {
            let result = probe_dead_letter_topic(profile, &login, topic, findings).await;
            record_probe(findings, label, &login, result);
        }
    }
}

/// Whether a managed Debezium connector publishes the events, instead of the relay.
/// The database checks report a store that cannot tell.
async fn is_under_cdc(profile: &Profile) -> bool {
    let Ok(store) = database::open(profile, DATABASE, &profile.database) else {
        return false;
    };
    let connector = store.connector(ConnectorRole::Production).await;
    matches!(connector, Ok(Some(connector)) if connector.active)
}

/// Records the result of testing a login. The outer error is an unusable secret, and the inner one
/// is the brokers' answer.
fn record_probe(
    findings: &mut Findings,
    mut label: String,
    login: &Login,
    result: anyhow::Result<Result<(), Failure>>,
) {
    if !login.is_the_relays() {
        label = format!("{label} as {}", login.table());
    }
    match result {
        Ok(Ok(())) => findings.pass(label, "exists, and the principal has access"),
        Ok(Err(failure)) => findings.fail(label, with_advice(&failure)),
        Err(error) => findings.fail(label, format!("{error:#}")),
    }
}

/// Probes the brokers, and every topic as the relay would. Under CDC the relay needs no Write ACL.
async fn check_destinations(
    profile: &Profile,
    bound: &[Destination],
    under_cdc: bool,
    findings: &mut Findings,
) {
    let mut options = profile.kafka_options();
    options.write_optional = under_cdc;
    let started = kafka::configuration(profile)
        .and_then(|configuration| Ok(Kafka::start(configuration, options)?));
    let kafka = match started {
        Ok(kafka) => kafka,
        Err(error) => return findings.fail("brokers", format!("{error:#}")),
    };

    // Fetch the metadata, whose failures are reported below for each topic. Then warn about topics
    // in which other producers use another format, key or partitioner.
    if kafka.partitions().await.is_ok()
        && let Ok(store) = database::open(profile, DATABASE, &profile.database)
    {
        for (topic, warning) in kafka::sample::warnings(profile, &store).await {
            findings.warn(format!("records in topic {topic}"), warning);
        }
    }

    let partitions = kafka.topics();
    let warnings = kafka.topic_warnings();

    // Check that this is the cluster that the database has recorded for the destinations.
    if let Some(routes) = kafka.routes().filter(|_| !bound.is_empty()) {
        super::clusters::check(profile, &routes, findings).await;
        super::original_topics::check(profile, routes.cluster_id.as_deref(), findings).await;
    }

    for destination in &profile.destinations {
        let label = format!("topic {}", destination.topic);
        if let Some(warning) = warnings.get(&destination.id) {
            let finding = Finding::topic_not_durable(destination.id.clone(), warning);
            findings.warn(format!("durability of {label}"), finding.text);
        }

        let lane = first_lane(&destination.id);
        if !under_cdc && kafka.ready(&lane).is_ok() {
            warn_if_unreadable(profile, &destination.topic, findings).await;
            // `countersign prepare` runs the checks at several stages, and only the last one prints
            // warnings.
            if findings.stage.is_last() {
                check_consumer_groups(profile, destination, findings).await;
            }
        }

        // Compare the partition count in the database with the topic's.
        let known = bound.iter().find(|bound| {
            bound.name == destination.id.as_str() && bound.topic == destination.topic
        });
        let found = partitions.get(&destination.id);
        match (kafka.ready(&lane), known, found) {
            (Err(failure), _, _) => findings.fail(label, with_advice(&failure)),
            (Ok(()), Some(known), Some(found)) if known.partitions != *found => {
                let bound = known.partitions;
                if bound < *found {
                    findings
                        .warn(label, kafka::partitions::unused_notice(bound, *found, &known.topic));
                } else {
                    findings.fail(label, format!(
                        "the topic has {found} partitions, but the outbox assigns events to {bound}; \
                         add partitions until the counts match"
                    ));
                }
            }
            _ => findings.pass(label, "exists with the required settings"),
        }
    }
}

/// Warns if the relay cannot read the topic.
/// Verification needs the Read ACL, but delivery does not.
async fn warn_if_unreadable(profile: &Profile, topic: &str, findings: &mut Findings) {
    let read = login::probe(profile, &profile.relay_login(), topic, Access::Read).await;
    if matches!(read, Ok(Err(failure)) if failure.class == FailureClass::Unauthorized) {
        let why = "the relay's principal lacks the Read ACL, so it cannot find lost events after a restart or restore of the \
                   database. Grant Read on the topic";
        findings.warn(format!("verification of topic {topic}"), why);
    }
}

/// Checks that each declared group's offsets are readable.
/// Only adding partitions needs them, so a failure only warns.
async fn check_consumer_groups(
    profile: &Profile,
    destination: &config::Destination,
    findings: &mut Findings,
) {
    for group in profile.consumer_groups(destination.id.as_str()) {
        let read = async {
            let connection = login::connection(profile, &profile.relay_login())?;
            let inspector = Inspector::new(&connection, &destination.topic, &group)
                .map_err(anyhow::Error::msg)?;
            inspector.identify().await.map_err(anyhow::Error::msg)?;
            inspector.offsets(vec![0]).await.map_err(anyhow::Error::msg)
        };

        let label = format!("consumer group {group}");
        match read.await {
            Ok(_) => findings.pass(label, "its offsets are readable"),
            Err(error) => findings.warn(
                label,
                format!(
                    "{error:#}. Delivery would stall after partitions are added; \
                     check that the relay's principal has Describe on the group"
                ),
            ),
        }
    }
}

/// Checks that a dead-letter topic is writable and keeps its records.
/// The outer error is an unusable secret or name.
async fn probe_dead_letter_topic(
    profile: &Profile,
    login: &Login,
    topic: &str,
    findings: &mut Findings,
) -> anyhow::Result<Result<(), Failure>> {
    // The producer checks only the topics of destinations, so this poses as one, with minimal
    // requirements.
    let id = LogicalDestinationId::parse("dead-letters")?;
    let binding =
        TopicBinding { topic: topic.to_owned(), message_bytes: 4_096, in_sync_replicas: 1 };
    let configuration = Configuration {
        connection: login::connection(profile, login)?,
        destinations: [(id.clone(), binding)].into(),
        buffer_bytes: Configuration::BUFFER_BYTES,
        // Provisioning evidence covers destinations only.
        evidence: None,
    };
    let kafka = Kafka::start(configuration, profile.kafka_options())?;
    // This fetches the metadata. `ready` reports any failure below.
    let _ = kafka.partitions().await;

    if let Some(warning) = kafka.topic_warnings().remove(&id) {
        findings.warn(format!("durability of dead-letter topic {topic}"), warning);
    }
    Ok(kafka.ready(&first_lane(&id)))
}

fn with_advice(failure: &Failure) -> String {
    format!("{failure}. {}", BrokerKind::Kafka.advice(failure))
}

/// The producer reports readiness by lane, a destination's share for one partition. The first
/// partition stands for the topic.
fn first_lane(destination: &LogicalDestinationId) -> Lane {
    Lane { number: 0, destination: destination.clone(), partition: 0 }
}
