//! Verifies evidence: a signed list of a NATS account's users and permissions. NATS does not say
//! who published a result, so the executor may trust the peer named in its subject only if no other
//! user can publish there.
//!
//! Invariant: the signature is verified before the document is parsed, and an [`Evidence`] exists
//! only for permissions without violations.

use super::Runtime;
use super::permissions::User;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use nats_core::ports::{self, NoEvidence};
use ring::signature::{ED25519, UnparsedPublicKey};
use serde::Deserialize;
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

/// The DER bytes before the key in an Ed25519 SubjectPublicKeyInfo (RFC 8410).
const KEY_PREFIX: [u8; 12] =
    [0x30, 0x2a, 0x30, 0x05, 0x06, 0x03, 0x2b, 0x65, 0x70, 0x03, 0x21, 0x00];

/// The deployment that evidence must be about.
#[derive(Clone, Copy, Debug)]
pub struct Trust<'a> {
    /// Trusted Ed25519 public keys, each the base64 line that `openssl pkey -pubout` prints.
    pub keys: &'a [String],
    /// The profile's environment.
    pub environment: &'a str,
    /// The executor's inbox prefix, if it is not `_INBOX`.
    pub inbox_prefix: Option<&'a str>,
}

/// The policy of a deployment without evidence.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WithoutEvidence {
    /// Trusts every subject; for development.
    Accept,
    /// Rejects anything that needs evidence.
    Refuse,
}

/// Verified evidence, valid until it expires.
#[derive(Debug)]
pub struct Evidence {
    document: Document,
    expires_at_ms: u64,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct Document {
    environment: String,
    /// The contracts' name for the NATS deployment.
    binding: String,
    /// The digest of the contracts' lock file.
    bundle_sha256: String,
    system_id: String,
    account_id: String,
    issuer: String,
    expires_at: String,
    users: Vec<User>,
    /// The subjects that the account imports from other accounts.
    imports: Vec<String>,
}

/// Why evidence is not accepted.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum EvidenceError {
    /// The trusted key with this number, counted from 1, is malformed.
    #[error(
        "trusted key {0} is not an Ed25519 public key; use the base64 line that `openssl pkey -pubout` prints"
    )]
    Key(usize),
    /// No trusted key signed these bytes.
    #[error(
        "the NATS evidence is not signed by a trusted key; check nats.evidence-keys, and sign the file again if it changed"
    )]
    Untrusted,
    /// The signed document is malformed.
    #[error("cannot parse the NATS evidence: {0}")]
    Document(String),
    /// The document is about another deployment, or its permissions are too broad.
    #[error("the NATS evidence does not prove who publishes results: {}", .0.join("; "))]
    Refused(Vec<String>),
}

impl Runtime {
    /// Whether the contract relies on `publisherIdentity`, cancellation results or request/reply.
    pub fn needs_evidence(&self) -> bool {
        // The boundary lists the subjects that only certain users may use.
        !self.boundary.is_empty()
    }

    /// Verifies a document and its detached Ed25519 signature against this contract.
    ///
    /// # Errors
    /// [`EvidenceError`]. Expiry is checked on each use.
    pub fn verify_evidence(
        &self,
        document: &[u8],
        signature: &[u8],
        trust: &Trust<'_>,
    ) -> Result<Evidence, EvidenceError> {
        let mut signed = false;
        for (number, line) in (1..).zip(trust.keys) {
            let bytes = STANDARD.decode(line.trim()).unwrap_or_default();
            let key = bytes.strip_prefix(&KEY_PREFIX).filter(|key| key.len() == 32);
            let key = UnparsedPublicKey::new(&ED25519, key.ok_or(EvidenceError::Key(number))?);
            signed |= key.verify(document, signature).is_ok();
        }

        if !signed {
            return Err(EvidenceError::Untrusted);
        }

        let text = library_input::decode(document)
            .map_err(|error| EvidenceError::Document(error.to_string()))?;
        let document: Document = serde_json::from_str(&text)
            .map_err(|error| EvidenceError::Document(error.to_string()))?;
        let expires_at = OffsetDateTime::parse(&document.expires_at, &Rfc3339).map_err(|_| {
            EvidenceError::Document("expiresAt must be an RFC 3339 timestamp".to_owned())
        })?;

        let mut found = Vec::new();
        for (field, stated, expected) in [
            ("environment", &document.environment, trust.environment),
            ("binding", &document.binding, &self.binding),
            ("bundleSha256", &document.bundle_sha256, &self.lock_sha256),
        ] {
            if stated != expected {
                found.push(format!("{field} is {stated}, expected {expected}"));
            }
        }

        if document.users.is_empty() {
            found.push("users is empty; list every user of the account".to_owned());
        }

        let inbox = trust.inbox_prefix.unwrap_or("_INBOX");
        found.extend(self.boundary.violations(&document.users, &document.imports, inbox));
        if !found.is_empty() {
            return Err(EvidenceError::Refused(found));
        }

        let expires_at_ms = u64::try_from(expires_at.unix_timestamp()).unwrap_or(0) * 1000;
        Ok(Evidence { document, expires_at_ms })
    }
}

impl Evidence {
    /// When the evidence expires, in milliseconds since the Unix epoch.
    pub fn expires_at_ms(&self) -> u64 {
        self.expires_at_ms
    }

    /// The attested NATS system.
    pub fn system_id(&self) -> &str {
        &self.document.system_id
    }

    /// The attested NATS account.
    pub fn account_id(&self) -> &str {
        &self.document.account_id
    }

    /// The issuer of the evidence.
    pub fn issuer(&self) -> &str {
        &self.document.issuer
    }
}

/// `verify_evidence` has checked all of the contract's subjects, so only the expiry remains.
impl ports::Evidence for Evidence {
    fn publisher_identity(&self, _: &str, _: &str, now_ms: u64) -> Result<(), NoEvidence> {
        self.check_expiry(now_ms)
    }

    fn request_reply(&self, _: &str, now_ms: u64) -> Result<(), NoEvidence> {
        self.check_expiry(now_ms)
    }
}

impl Evidence {
    fn check_expiry(&self, now_ms: u64) -> Result<(), NoEvidence> {
        if now_ms <= self.expires_at_ms {
            return Ok(());
        }
        Err(NoEvidence::Expired(self.document.expires_at.clone()))
    }
}

impl ports::Evidence for WithoutEvidence {
    fn publisher_identity(&self, _: &str, _: &str, _: u64) -> Result<(), NoEvidence> {
        self.verdict()
    }

    fn request_reply(&self, _: &str, _: u64) -> Result<(), NoEvidence> {
        self.verdict()
    }
}

impl WithoutEvidence {
    fn verdict(self) -> Result<(), NoEvidence> {
        match self {
            Self::Accept => Ok(()),
            Self::Refuse => Err(NoEvidence::Missing),
        }
    }
}
