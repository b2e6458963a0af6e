//! Reads and validates the keys that tell a subscription how to turn other producers' records,
//! which have no envelope, into events: which contract each gets, where its id comes from, and
//! which headers are forwarded.

use super::keys;
use super::values::{Validation, Values};
use contracts::Mapping;

/// How the subscription `name` reads records that name no contract.
pub(super) fn of(values: Values<'_>, name: &str) -> Mapping {
    let mut mapping = event_types(values, name);
    if let Some(header) = values.find(keys::SUBSCRIPTION_TYPE_HEADER.of(name)) {
        mapping = mapping.type_header(header);
    }
    if let Some(contract) = values.find(keys::SUBSCRIPTION_DEFAULT_CONTRACT.of(name)) {
        mapping = mapping.default_contract(contract);
    }

    if let Some(contract) = values.find(keys::SUBSCRIPTION_TOMBSTONE_CONTRACT.of(name)) {
        mapping = mapping.tombstones(contract);
    }
    if let Some(rule) = values.find(keys::SUBSCRIPTION_ID.of(name)) {
        mapping = mapping.id(rule);
    }

    if ignores_id_header(values, name) {
        mapping = mapping.ignore_id_header();
    }
    if values.find(keys::SUBSCRIPTION_KEY_FORMAT.of(name)) == Some("registry") {
        mapping = mapping.decode_keys();
    }

    if reads_schema_type(values, name) {
        mapping = mapping.type_from_schema();
    }
    if values.find(keys::SUBSCRIPTION_UNIONS.of(name)) == Some("unwrap") {
        mapping = mapping.unwrap_unions();
    }
    forward(mapping, values.list(keys::SUBSCRIPTION_FORWARD_HEADERS.of(name)))
}

/// Rejects malformed mappings, and those to contracts that the subscription does not list.
pub(super) fn check(validation: &mut Validation<'_>) {
    let values = validation.values;
    for name in values.subscriptions() {
        let types = keys::SUBSCRIPTION_TYPES.of(name);
        if values.list(types).iter().any(|entry| !entry.contains('=')) {
            validation.reject(
                types,
                "each entry must have the form TYPE=CONTRACT, \
                 such as \"OrderPlaced=shop.order.placed.v1\"",
            );
        }

        // Each key is checked in a mapping of its own, so that an error names that key.
        let listed = values.list(keys::SUBSCRIPTION_CONTRACTS.of(name));
        let mut check = |key: String, mapping: Mapping| {
            if let Err(findings) = mapping.check(|id, _| listed.iter().any(|other| other == id)) {
                validation.reject(key, findings);
            }
        };
        check(types.to_string(), event_types(values, name));
        let forwarded = keys::SUBSCRIPTION_FORWARD_HEADERS.of(name);
        check(forwarded.to_string(), forward(Mapping::default(), values.list(forwarded)));

        let type_header = keys::SUBSCRIPTION_TYPE_HEADER.of(name);
        if let Some(header) = values.find(type_header)
            && reads_schema_type(values, name)
        {
            check(
                type_header.to_string(),
                Mapping::default().type_header(header).type_from_schema(),
            );
        }

        let id = keys::SUBSCRIPTION_ID.of(name);
        if let Some(rule) = values.find(id) {
            check(id.to_string(), Mapping::default().id(rule));
        } else if ignores_id_header(values, name) {
            check(id.to_string(), Mapping::default().ignore_id_header());
        }

        let default = keys::SUBSCRIPTION_DEFAULT_CONTRACT.of(name);
        if let Some(contract) = values.find(default) {
            check(default.to_string(), Mapping::default().default_contract(contract));
        }

        let tombstone = keys::SUBSCRIPTION_TOMBSTONE_CONTRACT.of(name);
        if let Some(contract) = values.find(tombstone) {
            check(tombstone.to_string(), Mapping::default().tombstones(contract));
        }
    }
}

fn forward(mapping: Mapping, headers: &[String]) -> Mapping {
    headers.iter().fold(mapping, |mapping, name| mapping.forward_header(name))
}

fn reads_schema_type(values: Values<'_>, subscription: &str) -> bool {
    values.find(keys::SUBSCRIPTION_TYPE_FROM.of(subscription)) == Some("schema")
}

fn ignores_id_header(values: Values<'_>, subscription: &str) -> bool {
    values.find(keys::SUBSCRIPTION_ID_HEADER.of(subscription)) == Some("ignore")
}

/// The mapping of the `types` key, whose entries have the form `TYPE=CONTRACT`.
fn event_types(values: Values<'_>, subscription: &str) -> Mapping {
    values
        .list(keys::SUBSCRIPTION_TYPES.of(subscription))
        .iter()
        .filter_map(|entry| entry.rsplit_once('='))
        .fold(Mapping::default(), |mapping, (kind, contract)| mapping.event_type(kind, contract))
}
