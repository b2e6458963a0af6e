//! Decides whether this build matches the versions that CI qualifies, and whether it is a stamped
//! release.
//!
//! `config/messaging/evidence.json` lists the qualified card, scenario, envelope schema and client
//! versions. It holds no test results: CI runs the required scenarios on every commit, and a stamp
//! ties a binary to one such run. A *card* describes one capability, and its *scenarios* are the
//! tests that it requires.
//!
//! Invariant: source bytes never decide whether production may run.
//! They only decide whether a stamp is valid.

use crate::release::card_files;
use crate::release::card_files::CardVersions;
use domain_core::hashing::Sha256Digest;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

const QUALIFIED: &str = include_str!("../../../config/messaging/evidence.json");
const ENVELOPE_SCHEMA: &[u8] =
    include_bytes!("../../../shared-contract/contracts/messaging/envelope/v1.schema.json");

/// Digest of this build's sources; see `build.rs`.
pub(crate) const SOURCES: &str = env!("COUNTERSIGN_SOURCES");

/// The versions that evidence is bound to.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub(crate) struct Identity {
    cards: BTreeMap<String, CardVersions>,
    clients: BTreeMap<String, String>,
    envelope_schema: String,
}

/// Exists only for a build whose clients and envelope schema are the qualified ones.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Evidence {
    /// Digest of the build's [`Identity`] and of the names of the required scenarios.
    pub(crate) fingerprint: String,
    /// Cards whose versions are the qualified ones.
    cards: BTreeSet<String>,
}

/// Why there is no evidence for this build.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum NoEvidence {
    #[error("EVIDENCE_MISSING: config/messaging/evidence.json was empty at build time")]
    Missing,
    #[error("EVIDENCE_ALTERED: config/messaging/evidence.json was invalid at build time: {0}")]
    Altered(String),
    #[error("EVIDENCE_OF_OTHER_SOURCES: {}", .0.join("; "))]
    OtherVersions(Vec<String>),
}

/// The evidence status that `cards` and `describe` report.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Status {
    /// `PASS`, or the reason why this build rejects production profiles.
    evidence_status: String,
    evidence_fingerprint: Option<String>,
    pub(crate) stamped: bool,
    stamped_commit: Option<String>,
    client_versions: BTreeMap<String, String>,
}

impl Identity {
    pub(crate) fn of_this_build() -> Self {
        Self {
            cards: card_files::versions(),
            clients: client_versions(),
            envelope_schema: digest(ENVELOPE_SCHEMA),
        }
    }

    /// One sentence for each client or schema that differs.
    fn differences(&self, qualified: &Self) -> Vec<String> {
        let names: BTreeSet<_> =
            self.clients.keys().chain(qualified.clients.keys()).map(String::as_str).collect();
        let clients = names
            .into_iter()
            .map(|name| (name, [self, qualified].map(|side| side.clients.get(name))));

        let schemas = [self, qualified].map(|side| Some(&side.envelope_schema));
        clients
            .chain([("envelope schema", schemas)])
            .filter(|(_, [built, qualified])| built != qualified)
            .map(|(name, versions)| {
                let [built, qualified] =
                    versions.map(|version| version.map_or("(none)", String::as_str));
                format!("this build has {name} {built}, but {qualified} is qualified")
            })
            .collect()
    }
}

impl Evidence {
    /// The evidence for this build.
    ///
    /// # Errors
    /// [`NoEvidence`], naming every version that differs.
    pub(crate) fn of_this_build() -> Result<Self, NoEvidence> {
        Self::compare(QUALIFIED, &Identity::of_this_build())
    }

    /// Compares a build with the text of an `evidence.json`.
    pub(crate) fn compare(qualified: &str, build: &Identity) -> Result<Self, NoEvidence> {
        if qualified.trim().is_empty() {
            return Err(NoEvidence::Missing);
        }

        let qualified: Identity = serde_json::from_str(qualified)
            .map_err(|error| NoEvidence::Altered(error.to_string()))?;
        let differences = build.differences(&qualified);
        if !differences.is_empty() {
            return Err(NoEvidence::OtherVersions(differences));
        }

        let cards =
            build.cards.iter().filter(|(id, versions)| qualified.cards.get(*id) == Some(versions));
        let fingerprinted =
            serde_json::to_vec(&(build, card_files::scenarios())).expect("all keys are strings");
        Ok(Self {
            fingerprint: digest(&fingerprinted),
            cards: cards.map(|(id, _)| id.clone()).collect(),
        })
    }

    /// Whether this build's version of a card is qualified.
    pub(crate) fn covers(&self, card_id: &str) -> bool {
        self.cards.contains(card_id)
    }
}

impl Status {
    pub(crate) fn of_this_build() -> Self {
        // A build with the test feature `qualification` is never a release.
        let stamp = option_env!("COUNTERSIGN_STAMP").filter(|_| !card_files::QUALIFICATION);
        Self::new(Evidence::of_this_build(), stamp)
    }

    /// `stamp` is `COMMIT,SOURCES,FINGERPRINT`, as `cargo xtask stamp` prints it.
    fn new(evidence: Result<Evidence, NoEvidence>, stamp: Option<&str>) -> Self {
        let (evidence_status, evidence_fingerprint) = match evidence {
            Ok(evidence) => ("PASS".to_owned(), Some(evidence.fingerprint)),
            Err(reason) => (reason.to_string(), None),
        };
        let commit = stamp.zip(evidence_fingerprint.as_ref()).and_then(|(stamp, fingerprint)| {
            stamp.strip_suffix(&format!(",{SOURCES},{fingerprint}"))
        });

        Self {
            evidence_status,
            evidence_fingerprint,
            stamped: commit.is_some(),
            stamped_commit: commit.map(str::to_owned),
            client_versions: client_versions(),
        }
    }

    /// The fingerprint, or the reason why there is none.
    pub(crate) fn summary(&self) -> &str {
        self.evidence_fingerprint.as_ref().unwrap_or(&self.evidence_status)
    }
}

impl fmt::Display for Status {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{}", stamp_line(self.stamped_commit.as_deref()))?;
        write!(f, "evidence for this build: {}", self.summary())
    }
}

/// The line about the stamp in the text output of `cards` and `describe`.
pub(crate) fn stamp_line(commit: Option<&str>) -> String {
    match commit {
        Some(commit) => format!("build: stamped release of commit {commit}"),
        None => "build: not stamped".to_owned(),
    }
}

/// `sha256:` followed by the hexadecimal digest.
pub(crate) fn digest(bytes: &[u8]) -> String {
    format!("sha256:{}", Sha256Digest::of(bytes).to_hex())
}

/// Crate versions come from `build.rs`. librdkafka reports its own, because it can be linked
/// dynamically.
fn client_versions() -> BTreeMap<String, String> {
    let librdkafka = outbound_messaging_kafka::librdkafka_version();
    env!("COUNTERSIGN_CLIENTS")
        .split(';')
        .filter_map(|client| client.split_once('='))
        .chain([("librdkafka", librdkafka.as_str())])
        .map(|(name, version)| (name.to_owned(), version.to_owned()))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn evidence_file_lists_the_versions_of_this_build() {
        assert_eq!(
            serde_json::from_str(QUALIFIED).ok(),
            Some(Identity::of_this_build()),
            "run `cargo xtask evidence --no-run` and commit config/messaging/evidence.json"
        );
    }

    /// `build.rs` reads Cargo.lock, which `cargo install` ignores by default.
    /// Only the pins make the two agree.
    #[test]
    fn every_client_crate_is_pinned_to_its_locked_version() {
        let manifest: toml::Table = include_str!("../../Cargo.toml").parse().unwrap();
        // The pins are under a target that never matches, so they only constrain the versions.
        let pins = &manifest["target"]["cfg(any())"]["dependencies"];
        let mut crates = client_versions();
        crates.remove("librdkafka");
        assert_eq!(crates.len(), pins.as_table().unwrap().len());
        for (name, locked) in crates {
            let exact = format!("={}", locked.split(['+', ' ']).next().unwrap());
            assert_eq!(pins[&name]["version"].as_str(), Some(&*exact), "{name}");
        }
    }

    #[test]
    fn names_each_client_and_schema_that_differs() {
        let rejection =
            |build: &Identity| Evidence::compare(QUALIFIED, build).unwrap_err().to_string();
        for name in ["librdkafka", "rdkafka", "rdkafka-sys", "sqlx"] {
            let mut build = Identity::of_this_build();
            let qualified = build.clients.insert(name.into(), "99.0.0".into()).unwrap();
            assert_eq!(
                rejection(&build),
                format!(
                    "EVIDENCE_OF_OTHER_SOURCES: this build has {name} 99.0.0, but {qualified} is qualified"
                )
            );
        }

        let mut build = Identity::of_this_build();
        build.envelope_schema = digest(b"{}");
        build.clients.remove("sqlx");
        let message = rejection(&build);
        assert!(message.contains("sqlx (none)"), "{message}");
        assert!(message.contains("envelope schema sha256:"), "{message}");
    }

    #[test]
    fn rejects_an_empty_or_invalid_evidence_file() {
        let compare = |text| Evidence::compare(text, &Identity::of_this_build());
        assert_eq!(compare("\n"), Err(NoEvidence::Missing));
        assert!(matches!(compare("{}"), Err(NoEvidence::Altered(_))));
    }

    #[test]
    fn stamp_is_valid_only_for_the_tested_sources_and_versions() {
        let evidence = Evidence::of_this_build().unwrap();
        let fingerprint = &evidence.fingerprint;
        let status = |stamp: &str| Status::new(Ok(evidence.clone()), Some(stamp));
        let valid = format!("abc123,{SOURCES},{fingerprint}");
        assert!(status(&valid).stamped);
        assert_eq!(status(&valid).stamped_commit.as_deref(), Some("abc123"));
        assert!(!status(&format!("abc123,sha256:0,{fingerprint}")).stamped);
        assert!(!status(&format!("abc123,{SOURCES},sha256:0")).stamped);
        assert!(!status("").stamped);
        assert!(!Status::new(Err(NoEvidence::Missing), Some(&valid)).stamped);
    }
}
