//! Verifies and holds the *evidence*: a signed statement that NATS permissions let only the right
//! peer publish to each result subject. Without it, any client could answer for any peer. It can be
//! replaced while the executor runs.

use nats_core::Error;
use nats_core::ports::{Evidence, NoEvidence};
use outbound_contract_asyncapi::runtime::{self, Runtime, Trust, WithoutEvidence};
use std::sync::{PoisonError, RwLock};

const HOUR_MS: u64 = 3_600_000;
/// How long before its expiry evidence causes a warning.
const WARNING_HOURS: u64 = 7 * 24;

/// Why a result's subject can be trusted to name its publisher, and a reply to come from a
/// permitted responder.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum Attestation {
    /// There is no evidence, so operations that need it are refused.
    #[default]
    Missing,
    /// Every subject is trusted. For development only: any client can vote for any peer.
    TrustSubjects,
    /// Signed evidence of the deployment's permissions. While it is invalid or expired, operations
    /// that need it are refused and their results stay in the stream.
    Signed {
        /// The evidence document.
        document: Vec<u8>,
        /// Its detached Ed25519 signature.
        signature: Vec<u8>,
        /// The trusted public keys, in base64.
        keys: Vec<String>,
        /// The environment that the document must name.
        environment: String,
    },
    /// The evidence cannot be read, for this reason.
    Unreadable(String),
}

/// The result of verifying the latest [`Attestation`].
pub(crate) struct CurrentEvidence {
    /// The application's loaded contracts, which say what the evidence must cover.
    runtime: Runtime,
    /// The prefix of this connection's NATS reply subjects, against which evidence is verified.
    inbox_prefix: Option<String>,
    state: RwLock<State>,
}

enum State {
    /// There is no evidence, and operations that need it are all accepted or all refused.
    Without(WithoutEvidence),
    Verified(runtime::Evidence),
    Invalid(String),
}

impl CurrentEvidence {
    pub(crate) fn new(
        runtime: Runtime,
        inbox_prefix: Option<String>,
        attestation: &Attestation,
    ) -> Self {
        let current = Self {
            runtime,
            inbox_prefix,
            state: RwLock::new(State::Without(WithoutEvidence::Refuse)),
        };
        current.replace(attestation);
        current
    }

    /// Verifies an attestation and puts the result in force, even if it is invalid.
    pub(crate) fn replace(&self, attestation: &Attestation) {
        let state = match attestation {
            Attestation::Missing => State::Without(WithoutEvidence::Refuse),
            Attestation::TrustSubjects => {
                if self.runtime.needs_evidence() {
                    tracing::info!(
                        "no NATS evidence is configured, so any client can answer for any peer"
                    );
                }
                State::Without(WithoutEvidence::Accept)
            }
            Attestation::Unreadable(why) => State::Invalid(why.clone()),
            Attestation::Signed { document, signature, keys, environment } => {
                let trust = Trust { keys, environment, inbox_prefix: self.inbox_prefix.as_deref() };
                let verified = self.runtime.verify_evidence(document, signature, &trust);
                verified.map_or_else(
                    |error| State::Invalid(application_core::error_chain(&error)),
                    State::Verified,
                )
            }
        };

        if let State::Invalid(reason) = &state {
            tracing::warn!(
                reason,
                "the NATS evidence is invalid; operations that need it are refused"
            );
        }
        *self.state.write().unwrap_or_else(PoisonError::into_inner) = state;
    }

    /// The attested NATS system and account. Without evidence, the name of the contracts' NATS
    /// binding stands for both.
    pub(crate) fn system_and_account(&self) -> (String, String) {
        match &*self.state.read().unwrap_or_else(PoisonError::into_inner) {
            State::Verified(evidence) => {
                (evidence.system_id().to_owned(), evidence.account_id().to_owned())
            }
            _ => (self.runtime.binding().to_owned(), self.runtime.binding().to_owned()),
        }
    }

    /// Fails if the contract needs evidence that is not in force.
    /// Returns a warning if it expires soon.
    pub(crate) fn status(&self, now_ms: u64) -> Result<Option<String>, Error> {
        if !self.runtime.needs_evidence() {
            return Ok(None);
        }

        // This check fails for missing, invalid or expired evidence, whichever operation it names.
        let any_operation = "";
        self.request_reply(any_operation, now_ms)?;
        let State::Verified(evidence) = &*self.state.read().unwrap_or_else(PoisonError::into_inner)
        else {
            return Ok(None);
        };

        let hours = evidence.expires_at_ms().saturating_sub(now_ms) / HOUR_MS;
        Ok((hours < WARNING_HOURS).then(|| {
            format!(
                "the NATS evidence expires in {hours} hours, and operations are then refused; \
                 sign a new document"
            )
        }))
    }

    /// Runs a check against the current evidence, or fails with the reason that it is invalid.
    fn check(
        &self,
        check: impl FnOnce(&dyn Evidence) -> Result<(), NoEvidence>,
    ) -> Result<(), NoEvidence> {
        match &*self.state.read().unwrap_or_else(PoisonError::into_inner) {
            State::Without(policy) => check(policy),
            State::Verified(evidence) => check(evidence),
            State::Invalid(why) => Err(NoEvidence::Invalid(why.clone())),
        }
    }
}

impl Evidence for CurrentEvidence {
    fn publisher_identity(&self, channel: &str, peer: &str, now_ms: u64) -> Result<(), NoEvidence> {
        self.check(|evidence| evidence.publisher_identity(channel, peer, now_ms))
    }

    fn request_reply(&self, operation: &str, now_ms: u64) -> Result<(), NoEvidence> {
        self.check(|evidence| evidence.request_reply(operation, now_ms))
    }
}
