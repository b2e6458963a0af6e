//! Classifies librdkafka errors.
//! Only allow-listed codes prove that a record was not stored; all others are `INDETERMINATE`.
//!
//! Invariant: only an error caused by the record itself can fail an event permanently. Errors of
//! the brokers, the topic, the ACLs or the client never do.

use crate::ffi::MessageStatus;
use domain_core::failure::{Certainty, Failure, FailureClass};
use rdkafka::types::RDKafkaErrorCode as Code;

/// When the client reported an error.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Phase {
    /// While enqueueing the record. No delivery report will follow.
    Send,
    /// In the delivery report of an enqueued record.
    Delivery(MessageStatus),
}

/// The failure of one record. `detail` is the client's explanation, if it gave one.
pub fn failure(code: Code, phase: Phase, detail: Option<&str>) -> Failure {
    let certainty =
        if proves_absence(code, phase) { Certainty::NotAccepted } else { Certainty::Indeterminate };
    if code == Code::PolicyViolation {
        return Failure::policy_violation(certainty);
    }
    let reason = match detail.or_else(|| explanation(code)) {
        Some(detail) => format!("{code}: {detail}"),
        None => code.to_string(),
    };
    Failure::new(certainty, class(code), reason)
}

/// Stands in for the broker's own message, which a delivery report does not provide.
fn explanation(code: Code) -> Option<&'static str> {
    match code {
        Code::InvalidTimestamp => Some(
            "the record's timestamp is outside the topic's message.timestamp.before.max.ms or \
             message.timestamp.after.max.ms; correct the clock or raise the limit",
        ),
        Code::MessageBatchTooLarge => {
            Some("the topic's segment.bytes must be larger than the record")
        }
        Code::InvalidRecord => Some(
            "check the broker's record validation, and that a record for a compacted topic has a key",
        ),
        _ => None,
    }
}

/// Whether an error is caused by the record or its Kafka batch. `InvalidTimestamp` is excluded,
/// because only the sender knows whether the timestamp came from the event or from this host's
/// clock.
pub fn names_record(code: Code) -> bool {
    matches!(
        code,
        Code::MessageSizeTooLarge
            | Code::MessageBatchTooLarge
            | Code::InvalidMessageSize
            | Code::InvalidRecord
            | Code::InvalidDifferentRecord
    )
}

/// Returns the authentication, TLS or authorization failure that a client-level error indicates, if
/// any.
///
/// librdkafka uses the same code for a rejected handshake and an interrupted one, so `message`
/// decides. An unrecognized message counts as a rejection.
pub(crate) fn provider_refusal(code: Code, message: &str) -> Option<Failure> {
    const INTERRUPTED: [&str; 4] =
        ["unexpected eof", "Disconnected", "Local: Broker transport failure", "Local: Timed out"];
    // In TLS 1.3 a broker rejects a client certificate after the client's handshake, so the alert
    // fails a read.
    let rejected_certificate = message
        .split_once(" alert ")
        .is_some_and(|(_, alert)| alert.contains("certificate") || alert.starts_with("unknown ca"));
    let class = match code {
        Code::BrokerTransportFailure if rejected_certificate => FailureClass::TlsFailed,
        _ => class(code),
    };

    let refusal = matches!(
        class,
        FailureClass::AuthenticationFailed | FailureClass::TlsFailed | FailureClass::Unauthorized
    );
    let is_interrupted = INTERRUPTED.iter().any(|text| message.contains(text));
    (refusal && !is_interrupted).then(|| Failure::new(Certainty::NotAccepted, class, message))
}

/// Whether an error proves that the broker did not store the record.
///
/// librdkafka's `NOT_PERSISTED` is not enough, because it also accompanies errors after which the
/// broker may have the record. `MessageTimedOut` and `PurgeQueue` never qualify: they can follow
/// internal retries whose responses the client does not expose.
fn proves_absence(code: Code, phase: Phase) -> bool {
    match phase {
        Phase::Send => matches!(
            code,
            Code::QueueFull
                | Code::MessageSizeTooLarge
                | Code::UnknownPartition
                | Code::Fatal
                | Code::TopicAuthorizationFailed
        ),
        Phase::Delivery(MessageStatus::NotPersisted) => {
            names_record(code)
                || matches!(
                    code,
                    Code::TopicAuthorizationFailed
                        | Code::ClusterAuthorizationFailed
                        | Code::InvalidTimestamp
                        | Code::InvalidRequiredAcks
                        | Code::PolicyViolation
                        | Code::UnsupportedForMessageFormat
                )
        }
        Phase::Delivery(MessageStatus::PossiblyPersisted | MessageStatus::Persisted) => false,
    }
}

/// The stable class of a code.
pub(crate) fn class(code: Code) -> FailureClass {
    match code {
        Code::MessageSizeTooLarge | Code::MessageBatchTooLarge | Code::InvalidMessageSize => {
            FailureClass::RecordTooLarge
        }
        Code::InvalidRecord | Code::InvalidDifferentRecord => FailureClass::RecordRefused,
        Code::TopicAuthorizationFailed
        | Code::ClusterAuthorizationFailed
        | Code::GroupAuthorizationFailed
        | Code::TransactionalIdAuthorizationFailed => FailureClass::Unauthorized,
        Code::Authentication
        | Code::SaslAuthenticationFailed
        | Code::UnsupportedSASLMechanism
        | Code::IllegalSASLState => FailureClass::AuthenticationFailed,
        Code::SSL => FailureClass::TlsFailed,
        Code::UnknownTopicOrPartition
        | Code::UnknownTopic
        | Code::UnknownPartition
        | Code::UnknownTopicId => FailureClass::DestinationMissing,
        Code::InvalidTopic | Code::InvalidTimestamp | Code::UnsupportedForMessageFormat => {
            FailureClass::DestinationChanged
        }
        Code::MessageTimedOut
        | Code::RequestTimedOut
        | Code::OperationTimedOut
        | Code::TimedOutQueue => FailureClass::DeadlineExceeded,
        Code::PurgeQueue
        | Code::PurgeInflight
        | Code::BrokerDestroy
        | Code::Fatal
        | Code::Fenced
        | Code::ProducerFenced
        | Code::GaplessGuarantee
        | Code::OutOfOrderSequenceNumber
        | Code::InvalidProducerEpoch
        | Code::UnknownProducerId => FailureClass::ClientClosed,
        Code::QueueFull
        | Code::PolicyViolation
        | Code::ThrottlingQuotaExceeded
        | Code::BrokerTransportFailure
        | Code::NetworkException
        | Code::AllBrokersDown
        | Code::Resolve
        | Code::BrokerNotAvailable
        | Code::ReplicaNotAvailable
        | Code::LeaderNotAvailable
        | Code::NotLeaderForPartition
        | Code::NotEnoughReplicas
        | Code::NotEnoughReplicasAfterAppend
        | Code::ISRInsufficient
        | Code::KafkaStorageError
        | Code::FencedLeaderEpoch
        | Code::UnknownLeaderEpoch => FailureClass::BrokerUnavailable,
        _ => FailureClass::Unknown,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ffi::every_error_code;

    #[test]
    fn unlisted_codes_are_indeterminate() {
        let certain = |phase| {
            let mut codes: Vec<String> = every_error_code()
                .into_iter()
                .filter(|code| failure(*code, phase, None).certainty == Certainty::NotAccepted)
                .map(|code| format!("{code:?}"))
                .collect();
            codes.sort();
            codes.join(" ")
        };
        assert_eq!(
            certain(Phase::Send),
            "Fatal MessageSizeTooLarge QueueFull TopicAuthorizationFailed UnknownPartition"
        );
        assert_eq!(
            certain(Phase::Delivery(MessageStatus::NotPersisted)),
            "ClusterAuthorizationFailed InvalidDifferentRecord InvalidMessageSize InvalidRecord \
             InvalidRequiredAcks InvalidTimestamp MessageBatchTooLarge MessageSizeTooLarge \
             PolicyViolation TopicAuthorizationFailed UnsupportedForMessageFormat"
        );

        for status in [MessageStatus::PossiblyPersisted, MessageStatus::Persisted] {
            assert_eq!(certain(Phase::Delivery(status)), "");
        }
    }

    #[test]
    fn an_interrupted_handshake_is_not_a_rejection() {
        let refused = provider_refusal(Code::SSL, "certificate verify failed").expect("refused");
        assert_eq!(refused.class, FailureClass::TlsFailed);
        assert_eq!(provider_refusal(Code::SSL, "unexpected eof while reading"), None);
        assert_eq!(provider_refusal(Code::AllBrokersDown, "1/1 brokers are down"), None);
    }
}
