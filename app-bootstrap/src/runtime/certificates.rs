//! Tracks when the client certificates that are in use expire, and reports one that was
//! renewed without its key.

use super::database::{DATABASE, OPERATOR_DATABASE, Stores};
use crate::config::{Part, Profile};
use application_core::health::{About, Finding};
use domain_core::severity::code;
use outbound_messaging_kafka::ClientCertificate;
use outbound_telemetry::Metrics;
use serde::Serialize;
use std::collections::BTreeMap;
use std::ops::Range;

/// A renewal can replace the two files one after the other, so one mismatched read is normal.
const REPORTED_AFTER_READS: u32 = 2;

/// The validity of each client certificate, by its profile key.
#[derive(Debug, Clone, Default, Serialize)]
#[serde(transparent)]
pub(super) struct Certificates {
    in_use: BTreeMap<String, Validity>,
    /// For how many reads in a row each certificate has not matched its key.
    #[serde(skip)]
    mismatches: BTreeMap<String, u32>,
}

#[derive(Debug, Clone, Serialize)]
#[serde(rename_all = "camelCase")]
struct Validity {
    #[serde(skip)]
    unix_seconds: Range<u64>,
    expires_at: String,
}

impl Certificates {
    /// Reads the certificates again. The previous date stays if the new certificate is unreadable,
    /// does not match its key, or its settings are in `failing`: the groups of settings whose
    /// current values a reload has not accepted.
    pub(super) fn refresh(
        &mut self,
        profile: &Profile,
        stores: &Stores,
        failing: &[Part],
        metrics: &Metrics,
    ) {
        let mut databases = vec![(DATABASE, &stores.relay)];
        databases.extend(
            profile.operators_database.as_ref().map(|_| (OPERATOR_DATABASE, &stores.operators)),
        );

        // Each source is a profile key, with its certificate chain and private key if readable.
        let mut sources = Vec::from_iter(profile.client_certificates());
        for (key, store) in databases {
            sources.extend(
                store.client_certificate().map(|chain| (key, Some(chain).zip(store.client_key()))),
            );
        }

        self.in_use.retain(|known, _| sources.iter().any(|(key, _)| key == known));
        let earlier_mismatches = std::mem::take(&mut self.mismatches);
        for (key, pair) in sources {
            let is_failing = failing.iter().any(|part| part.has(key));
            let Some((chain, private_key)) = pair.filter(|_| !is_failing) else {
                continue;
            };

            let Some(certificate) = ClientCertificate::belonging_to(&chain, &private_key) else {
                self.note_mismatch(key, earlier_mismatches.get(key).map_or(1, |reads| reads + 1));
                continue;
            };
            if let Some((unix_seconds, expires_at)) = ClientCertificate::validity(&certificate) {
                self.in_use.insert(key.to_owned(), Validity { unix_seconds, expires_at });
            }
        }

        metrics.set_certificates(
            self.in_use.iter().map(|(key, validity)| (key.as_str(), validity.unix_seconds.clone())),
        );
    }

    /// The finding for the certificates that do not match their keys.
    pub(super) fn mismatch(&self) -> Option<Finding> {
        let lasting = self.mismatches.iter().filter(|(_, reads)| **reads >= REPORTED_AFTER_READS);
        let keys = Vec::from_iter(lasting.map(|(key, _)| key.as_str()));

        (!keys.is_empty()).then(|| Finding {
            code: code::SECRETS_REFUSED,
            about: About::Whole("client certificates"),
            // The process stays ready.
            stops: &[],
            text: explain_mismatch(&keys.join(", ")),
        })
    }

    fn note_mismatch(&mut self, key: &str, reads: u32) {
        if reads == REPORTED_AFTER_READS {
            tracing::warn!(code = code::SECRETS_REFUSED, "{}", explain_mismatch(key));
        }
        self.mismatches.insert(key.to_owned(), reads);
    }
}

fn explain_mismatch(keys: &str) -> String {
    format!(
        "the client certificate of {keys} does not match its key, so new connections cannot use \
         it; replace both files"
    )
}
