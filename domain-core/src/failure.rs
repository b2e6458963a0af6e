//! Delivery failures and their stable codes.
//!
//! Invariant: a reason has a bounded length and contains no payload or secret, so it can be stored,
//! logged and displayed unchanged.

use crate::severity::code;
use std::time::Duration;

/// The code of a failure that a broker quota caused. It is not a [`FailureClass`], because released
/// programs match that enum exhaustively and reject stored names that they do not know.
pub const THROTTLED: &str = code::THROTTLED;
/// The start of such a failure's reason. The stores have no column for a [`Cause`], so this and the
/// next text are a stored format, which only [`Failure::stored`] reads.
const QUOTA_REASON: &str = "a broker quota delays requests";
/// The start of the reason of a failure with the code `REGISTRY_RULE`, which is no class either.
const RULE_REASON: &str = "the relay cannot run a registry rule that changes records";

/// Declares an enum with conversions to and from the stable names that are stored and displayed.
macro_rules! named {
    ($(#[$meta:meta])* $name:ident { $($(#[$variant_meta:meta])* $variant:ident = $text:expr,)+ }) => {
        $(#[$meta])*
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub enum $name {
            $($(#[$variant_meta])* $variant,)+
        }

        impl $name {
            /// Every value.
            pub const ALL: &'static [Self] = &[$(Self::$variant),+];

            /// The stable name.
            pub fn as_str(self) -> &'static str {
                match self {
                    $(Self::$variant => $text,)+
                }
            }

            /// Parses a stable name.
            pub fn from_name(name: &str) -> Option<Self> {
                Self::ALL.iter().copied().find(|value| value.as_str() == name)
            }
        }

        impl std::fmt::Display for $name {
            fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                f.write_str(self.as_str())
            }
        }
    };
}
pub(crate) use named;

named!(
    /// Whether the broker has stored a record.
    Certainty {
        /// The broker has certainly not stored it.
        NotAccepted = "NOT_ACCEPTED",
        /// The broker acknowledged it.
        Accepted = "ACCEPTED",
        /// The broker may or may not have stored it.
        Indeterminate = "INDETERMINATE",
        /// The broker stored it at a destination other than the configured one.
        AcceptedMismatch = "ACCEPTED_MISMATCH",
    }
);
named!(
    /// Why a record was not delivered.
    FailureClass {
        /// The contract or its version is not known here.
        InvalidContract = code::INVALID_CONTRACT,
        /// The payload does not satisfy its schema.
        InvalidPayload = code::INVALID_PAYLOAD,
        /// The broker refused the record's content.
        RecordRefused = code::RECORD_REFUSED,
        /// The stored row contradicts itself: hash, key or identity differs.
        RecordIntegrity = code::RECORD_INTEGRITY,
        /// The record exceeds a size limit.
        RecordTooLarge = code::RECORD_TOO_LARGE,
        /// The event is too old to be sent automatically, so an operator must decide.
        TooOld = code::TOO_OLD,
        /// The destination does not exist.
        DestinationMissing = code::DESTINATION_MISSING,
        /// The destination no longer matches its binding.
        DestinationChanged = code::DESTINATION_CHANGED,
        /// The acknowledgement names another destination.
        DestinationMismatch = code::DESTINATION_MISMATCH,
        /// The principal lacks permission for the destination.
        Unauthorized = code::UNAUTHORIZED,
        /// The broker rejected the credentials.
        AuthenticationFailed = code::AUTHENTICATION_FAILED,
        /// The TLS handshake failed.
        TlsFailed = code::TLS_FAILED,
        /// The provisioning evidence has expired or does not match the cluster.
        EvidenceRefused = code::EVIDENCE_REFUSED,
        /// The broker cannot be reached or cannot serve now.
        BrokerUnavailable = code::BROKER_UNAVAILABLE,
        /// The deadline expired.
        DeadlineExceeded = code::DEADLINE_EXCEEDED,
        /// The client was closed or replaced.
        ClientClosed = code::CLIENT_CLOSED,
        /// An unclassified error.
        Unknown = code::UNKNOWN_PROVIDER_FAILURE,
    }
);

impl FailureClass {
    /// Whether the broker rejected a record's content or size.
    /// In a batch, any of the records may be the cause.
    pub fn is_of_a_record(self) -> bool {
        matches!(self, Self::RecordRefused | Self::RecordTooLarge)
    }

    /// Whether the stored event itself is at fault, so that a requeue would fail in the same way.
    pub fn is_permanent(self) -> bool {
        matches!(self, Self::InvalidPayload | Self::RecordIntegrity)
    }
}

/// A delivery failure.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{}: {reason}", self.code())]
pub struct Failure {
    /// Whether the broker may have stored the record.
    pub certainty: Certainty,
    /// The stable class.
    pub class: FailureClass,
    /// A message from the broker, its client or Countersign.
    pub reason: String,
    /// What the class does not say.
    #[doc(hidden)]
    pub cause: Option<Cause>,
}

/// A cause that has its own code or advice, within a [`FailureClass`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Cause {
    /// A broker quota delays requests.
    Quota,
    /// The destination's schema registry subject has a rule that changes records.
    RegistryRule,
    /// A connection failed. The reason has its [`Diagnosis`](crate::diagnosis::Diagnosis).
    Connection,
}

impl Failure {
    /// The maximum length of a reason in bytes.
    pub const MAXIMUM_REASON: usize = 500;

    /// Creates a failure, truncating a long reason at a character boundary.
    pub fn new(certainty: Certainty, class: FailureClass, reason: impl Into<String>) -> Self {
        let mut reason = reason.into();
        reason.truncate(reason.floor_char_boundary(Self::MAXIMUM_REASON));
        Self { certainty, class, reason, cause: None }
    }

    /// Restores a failure from its stored columns.
    #[doc(hidden)]
    pub fn stored(certainty: Certainty, class: FailureClass, reason: String) -> Self {
        let cause = match class {
            FailureClass::BrokerUnavailable if reason.starts_with(QUOTA_REASON) => {
                Some(Cause::Quota)
            }
            FailureClass::DestinationChanged if reason.starts_with(RULE_REASON) => {
                Some(Cause::RegistryRule)
            }
            _ => None,
        };
        Self { certainty, class, reason, cause }
    }

    /// Sets the cause.
    #[doc(hidden)]
    #[must_use]
    pub fn caused_by(self, cause: Cause) -> Self {
        Self { cause: Some(cause), ..self }
    }

    /// Attributes a timeout or disconnect to a broker quota.
    #[must_use]
    pub fn throttled(self, delay: Duration) -> Self {
        if self.is_throttled() {
            return self;
        }
        let reason = format!("{QUOTA_REASON} by up to {delay:.1?} ({})", self.reason);
        Self::new(self.certainty, FailureClass::BrokerUnavailable, reason).caused_by(Cause::Quota)
    }

    /// Kafka's `POLICY_VIOLATION`, with which Azure Event Hubs ends a request that it has throttled
    /// for too long.
    #[doc(hidden)]
    pub fn policy_violation(certainty: Certainty) -> Self {
        let reason =
            format!("{QUOTA_REASON}, or another broker policy rejects them (POLICY_VIOLATION)");
        Self::new(certainty, FailureClass::BrokerUnavailable, reason).caused_by(Cause::Quota)
    }

    /// Whether a broker quota caused it.
    pub fn is_throttled(&self) -> bool {
        self.cause == Some(Cause::Quota)
    }

    /// A destination's schema registry subject has rules that its records would bypass.
    #[doc(hidden)]
    pub fn registry_rule(subject: &str, rules: &str) -> Self {
        let reason = format!("{RULE_REASON}, and subject {subject} has {rules}");
        Self::new(Certainty::NotAccepted, FailureClass::DestinationChanged, reason)
            .caused_by(Cause::RegistryRule)
    }

    /// The code for logs, metrics and runbooks: [`THROTTLED`], `REGISTRY_RULE`, or else the class.
    pub fn code(&self) -> &'static str {
        match self.cause {
            Some(Cause::Quota) => THROTTLED,
            Some(Cause::RegistryRule) => code::REGISTRY_RULE,
            Some(Cause::Connection) | None => self.class.as_str(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_stored_failure_takes_its_code_from_its_reason() {
        let timeout = Failure::new(Certainty::Indeterminate, FailureClass::DeadlineExceeded, "");
        for (failure, code) in [
            (timeout.throttled(Duration::from_secs(40)), "THROTTLED"),
            (Failure::policy_violation(Certainty::NotAccepted), "THROTTLED"),
            (Failure::registry_rule("orders-value", "ENCRYPT"), "REGISTRY_RULE"),
        ] {
            let Failure { certainty, class, reason, .. } = failure.clone();
            assert_eq!(failure.code(), code);
            assert_eq!(Failure::new(certainty, class, &reason).code(), class.as_str());
            assert_eq!(Failure::stored(certainty, class, reason), failure);
        }
    }
}
