//! The rules that involve several keys of the `[nats]` table. The table has two uses: it connects
//! the relay to JetStream destinations, and it configures the operations that a bundle defines.

use crate::config::values::{Validation, Values};
use crate::config::{jetstream, keys};
use nats_core::interaction::MAX_BRANCHES;
use nats_core::subject::is_token;
use std::collections::BTreeSet;

/// Keys that must be set together.
const PAIRS: [[&str; 2]; 3] = [
    [keys::NATS_EVIDENCE.name, keys::NATS_EVIDENCE_KEYS.name],
    [keys::NATS_USER.name, keys::NATS_PASSWORD.name],
    [keys::NATS_CERTIFICATE_FILE.name, keys::NATS_KEY_FILE.name],
];

/// Whether the table configures operations, and not only the connection of JetStream destinations.
pub(super) fn is_configured(values: Values<'_>) -> bool {
    let has_streams = !jetstream::destinations(values).is_empty();
    values.written_in("nats").any(|(_, setting)| {
        !has_streams || !jetstream::CONNECTION_KEYS.contains(&setting.name.as_str())
    })
}

pub(in crate::config) fn check(validation: &mut Validation<'_>) {
    let values = validation.values;
    let has_operations = is_configured(values);
    if !has_operations && jetstream::destinations(values).is_empty() {
        return;
    }

    if has_operations && !values.is_written(keys::NATS_BUNDLE) {
        validation.reject(keys::NATS_BUNDLE, "missing; set it to the directory of a locked bundle");
    }
    if !values.is_written(keys::NATS_SERVERS) {
        validation.reject(
            keys::NATS_SERVERS,
            "missing; set it to a list of URLs, such as [\"nats://nats.internal:4222\"]",
        );
    }

    for pair in PAIRS {
        validation.require_together(pair, pair.map(|name| values.line(name).is_some()));
    }

    if values.is_written(keys::NATS_DATABASE) && values.is_written(keys::NATS_STATE_FILE) {
        validation.reject(
            keys::NATS_STATE_FILE,
            "cannot be combined with nats.database; remove one of them",
        );
    }

    let servers = values.list(keys::NATS_SERVERS);
    if servers.iter().any(|url| url.contains('@')) {
        validation.reject(
            keys::NATS_SERVERS,
            "must not contain credentials; use nats.user and nats.password",
        );
    } else if validation.is_production() && !servers.iter().all(|url| url.starts_with("tls://")) {
        validation.reject(keys::NATS_SERVERS, "must be tls:// URLs in production");
    }

    for (name, peers) in values.each(keys::NATS_GROUP_PEERS) {
        let key = keys::NATS_GROUP_PEERS.of(name);
        if !peers.iter().all(|peer| is_token(peer)) {
            validation.reject(
                key,
                "a peer ID must be 1 to 128 ASCII letters, digits, underscores or hyphens",
            );
        } else if peers.iter().collect::<BTreeSet<_>>().len() > MAX_BRANCHES {
            validation
                .reject(key, format!("a group can have at most {MAX_BRANCHES} peers; split it"));
        }
    }
}
