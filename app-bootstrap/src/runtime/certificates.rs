//! Tracks when the client certificates that are in use expire.

use super::database::{DATABASE, OPERATOR_DATABASE, Stores};
use crate::config::{Part, Profile, keys};
use outbound_messaging_kafka::ClientCertificate;
use outbound_telemetry::Metrics;
use serde::Serialize;
use std::collections::BTreeMap;
use std::ops::Range;

/// The validity of each client certificate, by its profile key.
#[derive(Debug, Clone, Default, Serialize)]
pub(super) struct Certificates(BTreeMap<String, Validity>);

#[derive(Debug, Clone, Serialize)]
#[serde(rename_all = "camelCase")]
struct Validity {
    #[serde(skip)]
    unix_seconds: Range<u64>,
    expires_at: String,
}

impl Certificates {
    /// Reads the certificates again.
    /// The previous one stays in use if the new one is unreadable or its part is `failing`.
    pub(super) fn refresh(
        &mut self,
        profile: &Profile,
        stores: &Stores,
        failing: &[Part],
        metrics: &Metrics,
    ) {
        let mut databases = vec![(DATABASE, &stores.relay)];
        databases.extend(
            profile.find(keys::OPERATORS_DATABASE).map(|_| (OPERATOR_DATABASE, &stores.operators)),
        );

        let mut sources = Vec::from_iter(profile.client_certificates());
        for (key, store) in databases {
            sources.extend(store.client_certificate().map(|pem| (key, Some(pem))));
        }

        self.0.retain(|known, _| sources.iter().any(|(key, _)| key == known));
        for (key, pem) in sources {
            if !failing.iter().any(|part| part.has(key))
                && let Some((unix_seconds, expires_at)) =
                    pem.as_deref().and_then(ClientCertificate::validity)
            {
                self.0.insert(key.to_owned(), Validity { unix_seconds, expires_at });
            }
        }

        metrics.set_certificates(
            self.0.iter().map(|(key, validity)| (key.as_str(), validity.unix_seconds.clone())),
        );
    }
}
