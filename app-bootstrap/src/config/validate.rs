//! Checks the rules that involve several keys of a profile (the configuration file).
//! `read.rs` has checked each key by itself, and left an invalid one without a value.

use super::nats::rules as nats;
use super::read::Problem;
use super::values::{Validation, Values};
use super::{cdc, formats, jetstream, keys, log, login, mapping, operators, subscriptions, topics};
use domain_core::identity::LogicalDestinationId;
use std::collections::BTreeSet;

/// Every violation in a profile with an outbox.
pub(super) fn profile(values: Values<'_>) -> Vec<Problem> {
    let mut validation = Validation::new(values);

    // A profile that uses PostgreSQL's event log or JetStream as its broker needs no Kafka login.
    if log::first_destination(values).is_none() {
        if jetstream::destinations(values).is_empty() {
            login::check(&mut validation);
        }
        jetstream::check(&mut validation);
    }

    log::check(&mut validation);
    nats::check(&mut validation);
    topics::check(&mut validation);
    formats::check(&mut validation);
    super::registry::check(&mut validation);
    mapping::check(&mut validation);
    cdc::check(&mut validation);

    let file = keys::KAFKA_EVIDENCE;
    let trusted = keys::KAFKA_EVIDENCE_KEYS;
    let are_set = [values.find(file).is_some(), values.find(trusted).is_some()];
    validation.require_together([file.name, trusted.name], are_set);
    validation.reject_literal_secrets();
    check_destinations(&mut validation);
    subscriptions::check(&mut validation);
    operators::check(&mut validation);
    validation.problems
}

/// Each destination needs a valid name, and its own Kafka topic or NATS subject.
fn check_destinations(validation: &mut Validation<'_>) {
    let values = validation.values;
    let topics = values.each(keys::DESTINATION_TOPIC).map(|entry| ("topic", entry));
    let subjects = values.each(keys::DESTINATION_SUBJECT).map(|entry| ("subject", entry));

    let mut used = BTreeSet::new();
    for (kind, (name, target)) in topics.chain(subjects) {
        let key = format!("destinations.{name}.{kind}");
        if let Err(error) = LogicalDestinationId::parse(name) {
            validation.reject(&key, error);
        }

        if !used.insert((kind, target)) {
            validation.reject(
                &key,
                format!(
                    "another destination already uses this {kind}; \
                         give each destination its own {kind}"
                ),
            );
        }
    }
}
