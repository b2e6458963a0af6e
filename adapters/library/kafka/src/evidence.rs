//! Provisioning evidence: a signed file in which the cluster's owner attests to facts that the
//! producer's principal is not allowed to read.
//!
//! Invariant: an [`Evidence`] exists only if a trusted key signed the document's exact bytes. It
//! supplements broker metadata and never replaces it: where both state a value, they must agree.

use crate::metadata::Topic;
use domain_core::failure::{Certainty, Failure, FailureClass};
use ring::signature::{ED25519, UnparsedPublicKey};
use serde::Deserialize;
use std::collections::BTreeMap;
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;
use x509_cert::der::DecodePem as _;
use x509_cert::spki::{ObjectIdentifier, SubjectPublicKeyInfoOwned};

/// The operations that the evidence must show were denied to the producer's principal.
const REFUSED: [&str; 4] = ["CREATE", "ALTER", "DELETE", "WRITE_OTHER_TOPIC"];

/// Provisioning evidence whose signature and environment have been verified.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Evidence {
    document: Document,
    expires_at: OffsetDateTime,
}

#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct Document {
    environment: String,
    cluster_id: String,
    issuer: String,
    expires_at: String,
    auto_create_topics: bool,
    refused: Vec<String>,
    topics: BTreeMap<String, TopicStatement>,
}

#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct TopicStatement {
    partitions: usize,
    replication_factor: usize,
    settings: BTreeMap<String, String>,
}

/// Why evidence was rejected.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum EvidenceError {
    /// A trusted key is not the base64 line that `openssl pkey -pubout` prints for an Ed25519 key.
    #[error(
        "trusted key {0} is not an Ed25519 public key; use the base64 line that `openssl pkey -pubout` prints"
    )]
    Key(usize),
    /// The signature matches no trusted key.
    #[error(
        "the provisioning evidence is not signed by a trusted key; check kafka.evidence-keys, and sign the file again if it changed"
    )]
    Untrusted,
    /// The signature is valid, but the document cannot be parsed.
    #[error("cannot parse the provisioning evidence: {0}")]
    Document(String),
    /// The document is incomplete or describes another deployment.
    #[error("the provisioning evidence is not valid for this deployment: {}", .0.join("; "))]
    Refused(Vec<String>),
}

impl Evidence {
    /// Verifies a document against its detached 64-byte Ed25519 signature.
    /// Errors number the keys from 1.
    ///
    /// # Errors
    /// [`EvidenceError`]; the signature is checked before the document is parsed.
    pub fn verify(
        document: &[u8],
        signature: &[u8],
        trusted: &[String],
        environment: &str,
    ) -> Result<Self, EvidenceError> {
        let keys = (1..)
            .zip(trusted)
            .map(|(number, line)| key(line).ok_or(EvidenceError::Key(number)))
            .collect::<Result<Vec<_>, _>>()?;
        let signed =
            |key: &Vec<u8>| UnparsedPublicKey::new(&ED25519, key).verify(document, signature);
        if !keys.iter().any(|key| signed(key).is_ok()) {
            return Err(EvidenceError::Untrusted);
        }

        let text = library_input::decode(document)
            .map_err(|error| EvidenceError::Document(error.to_string()))?;
        let document: Document = serde_json::from_str(&text)
            .map_err(|error| EvidenceError::Document(error.to_string()))?;
        let expires_at = OffsetDateTime::parse(&document.expires_at, &Rfc3339).map_err(|_| {
            EvidenceError::Document("expiresAt must be an RFC 3339 timestamp".to_owned())
        })?;

        let mut findings = Vec::new();
        if document.environment != environment {
            findings
                .push(format!("environment is {}, expected {environment}", document.environment));
        }
        if document.auto_create_topics {
            findings.push("autoCreateTopics is true, but must be false".to_owned());
        }

        let missing = REFUSED
            .iter()
            .filter(|required| !document.refused.iter().any(|found| found == *required));
        findings.extend(missing.map(|name| format!("`refused` must list {name}")));
        if findings.is_empty() {
            Ok(Self { document, expires_at })
        } else {
            Err(EvidenceError::Refused(findings))
        }
    }

    /// Checks that the evidence has not expired and matches the observed cluster and topics.
    ///
    /// # Errors
    /// Lists every mismatch.
    pub fn check(
        &self,
        cluster_id: &str,
        topics: &BTreeMap<String, Result<Topic, Failure>>,
        now: OffsetDateTime,
    ) -> Result<(), Failure> {
        let mut findings = Vec::new();
        if now > self.expires_at {
            findings.push(format!("it expired at {}", self.document.expires_at));
        }

        let mut compare = |field: String, stated: &str, found: &str| {
            if stated != found {
                findings.push(format!(
                    "{field} is {stated} in the evidence, but {found} in the cluster"
                ));
            }
        };
        compare("clusterId".to_owned(), &self.document.cluster_id, cluster_id);

        for (name, topic) in
            topics.iter().filter_map(|(name, topic)| Some((name, topic.as_ref().ok()?)))
        {
            let Some(stated) = self.document.topics.get(name) else {
                compare(format!("topic {name}"), "missing", "in use");
                continue;
            };

            let partitions = topic.partitions.len().to_string();
            compare(
                format!("topic {name}: partitions"),
                &stated.partitions.to_string(),
                &partitions,
            );

            // Use the minimum: during a reassignment, a partition lists both its old and its new
            // replicas.
            let least =
                topic.partitions.values().map(|partition| partition.replicas).min().unwrap_or(0);
            let replicas = least.min(stated.replication_factor).to_string();
            let factor = stated.replication_factor.to_string();
            compare(format!("topic {name}: replicationFactor"), &factor, &replicas);
            for (setting, value) in &stated.settings {
                let found = topic.settings.get(setting).map_or("unknown", String::as_str);
                compare(format!("topic {name}: {setting}"), value, found);
            }
        }

        if findings.is_empty() {
            return Ok(());
        }

        let reason = format!(
            "the provisioning evidence is not valid for this deployment: {}",
            findings.join("; ")
        );
        Err(Failure::new(Certainty::NotAccepted, FailureClass::EvidenceRefused, reason))
    }
}

/// Decodes an Ed25519 public key (RFC 8410) from the base64 line of its PEM file.
fn key(line: &str) -> Option<Vec<u8>> {
    const ALGORITHM: ObjectIdentifier = ObjectIdentifier::new_unwrap("1.3.101.112");
    let pem = format!("-----BEGIN PUBLIC KEY-----\n{line}\n-----END PUBLIC KEY-----\n");
    let key = SubjectPublicKeyInfoOwned::from_pem(pem).ok()?;
    let bytes = key.subject_public_key.as_bytes()?;
    (key.algorithm.oid == ALGORITHM && bytes.len() == 32).then(|| bytes.to_vec())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::metadata::Partition;

    const DOCUMENT: &[u8] = include_bytes!("../golden/provisioning-evidence.json");
    const SIGNATURE: &[u8] = include_bytes!("../golden/provisioning-evidence.json.sig");
    const KEY: &str = include_str!("../golden/provisioning-evidence.pub.pem");

    fn trusted() -> [String; 1] {
        [KEY.lines().nth(1).expect("its middle line").to_owned()]
    }

    #[test]
    fn requires_a_trusted_signature_and_the_right_environment() {
        let evidence = Evidence::verify(DOCUMENT, SIGNATURE, &trusted(), "production");
        assert_eq!(
            evidence.expect("signed by openssl").document.issuer,
            "platform team, change 4711"
        );

        let mut changed = DOCUMENT.to_vec();
        changed.push(b' ');
        let verify = |document, keys: &[String], environment| {
            Evidence::verify(document, SIGNATURE, keys, environment).expect_err("refused")
        };
        assert_eq!(verify(&changed, &trusted(), "production"), EvidenceError::Untrusted);
        assert_eq!(verify(DOCUMENT, &[], "production"), EvidenceError::Untrusted);
        assert_eq!(verify(DOCUMENT, &["AAAA".to_owned()], "production"), EvidenceError::Key(1));

        let elsewhere = verify(DOCUMENT, &trusted(), "staging").to_string();
        assert!(elsewhere.contains("environment is production, expected staging"), "{elsewhere}");
    }

    #[test]
    fn reports_every_mismatch_with_the_cluster() {
        let evidence =
            Evidence::verify(DOCUMENT, SIGNATURE, &trusted(), "production").expect("signed");
        let topic = |partitions, replicas, cleanup: &str| {
            let partition = Partition { has_leader: true, replicas, in_sync: replicas };
            let settings = [("cleanup.policy", cleanup), ("min.insync.replicas", "2")];
            let settings = settings.map(|(name, value)| (name.to_owned(), value.to_owned()));
            let topic = Topic {
                partitions: (0..partitions).map(|number| (number, partition)).collect(),
                may_write: true,
                settings: settings.into(),
            };
            BTreeMap::from([("shop.events".to_owned(), Ok(topic))])
        };

        let at = |text| OffsetDateTime::parse(text, &Rfc3339).expect("an instant");
        let (before, after) = (at("2099-12-31T00:00:00Z"), at("2100-01-02T00:00:00Z"));
        // A partition has extra replicas during a reassignment.
        for replicas in [3, 5] {
            let checked =
                evidence.check("MkU3OEVBNTcwNTJENDM2Qg", &topic(12, replicas, "delete"), before);
            assert_eq!(checked, Ok(()));
        }

        let failure = evidence.check("another", &topic(11, 2, "compact"), after);
        let failure = failure.expect_err("everything differs");
        assert_eq!(failure.class, FailureClass::EvidenceRefused);

        for field in ["expired", "clusterId", "partitions", "replicationFactor", "cleanup.policy"] {
            assert!(failure.reason.contains(field), "{field}: {failure}");
        }
    }
}
