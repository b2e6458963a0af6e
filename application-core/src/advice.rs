//! The next step for each class of delivery failure.

use domain_core::failure::{Cause, Failure, FailureClass};
use domain_core::topic::{LogTopic, StreamSubject};

pub(crate) const QUOTA_ADVICE: &str = "Delivery continues at the rate the quota allows. Raise the principal's quota or set `kafka.compression`.";

/// The advice for an invalid payload in a database that `countersign dev` has marked, where a
/// schema can be edited.
pub const DEVELOPMENT_PAYLOAD_ADVICE: &str = "The payload does not match the contract's schema. Skip the event, or edit the \
    schema while `countersign dev` runs and requeue the event.";

/// The kind of broker whose tools the advice names.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum BrokerKind {
    /// Apache Kafka.
    #[default]
    Kafka,
    /// NATS JetStream.
    JetStream,
    /// A log in the outbox's own database.
    PostgreSql,
}

impl BrokerKind {
    /// The broker that a destination's topic name belongs to.
    pub fn of_topic(topic: &str) -> Self {
        if LogTopic::parse(topic).is_some() {
            Self::PostgreSql
        } else if StreamSubject::parse(topic).is_some() {
            Self::JetStream
        } else {
            Self::Kafka
        }
    }

    /// The broker's name in messages.
    pub fn name(self) -> &'static str {
        match self {
            Self::Kafka => "Kafka",
            Self::JetStream => "JetStream",
            Self::PostgreSql => "PostgreSQL",
        }
    }

    /// Like [`advice`], for this broker, and also recognizes throttling and failed connections.
    pub fn advice(self, failure: &Failure) -> &'static str {
        let is_diagnosed = failure.cause == Some(Cause::Connection);
        match failure.class {
            _ if failure.is_throttled() => QUOTA_ADVICE,
            _ if failure.cause == Some(Cause::RegistryRule) => {
                "Disable the rule, and delivery resumes within a minute. If the events may be sent \
                 without it, list it in `registry.ignored-rules` and restart the relays."
            }
            // The reason already names the failed connection step and its remedy, so the advice
            // neither repeats that nor promises that delivery resumes by itself.
            FailureClass::AuthenticationFailed | FailureClass::TlsFailed if is_diagnosed => {
                "Changed secrets are reloaded automatically."
            }
            _ if is_diagnosed => "Events stay in the outbox until a connection succeeds.",
            class if self != Self::JetStream => advice(class),
            FailureClass::DestinationMissing => {
                "Create the stream with `nats stream add`, or correct its name in the profile. Delivery then resumes automatically."
            }
            FailureClass::DestinationChanged => {
                "Correct the stream with `nats stream edit`, or match `destinations.*` in the profile to it. Delivery then resumes automatically."
            }
            FailureClass::Unauthorized => {
                "Add the subject to the user's publish permissions. Delivery then resumes automatically."
            }
            FailureClass::BrokerUnavailable => {
                "Check that NATS is reachable, and the stream's leader and limits with `nats stream info`. Delivery resumes automatically."
            }
            class => advice(class),
        }
    }
}

/// Tells an operator what to do, and whether delivery resumes automatically.
pub fn advice(class: FailureClass) -> &'static str {
    match class {
        FailureClass::BrokerUnavailable | FailureClass::DeadlineExceeded => {
            "Check that the brokers are running and reachable from this host. Delivery resumes automatically."
        }
        FailureClass::DestinationMissing => {
            "Create the topic, or correct its name in the profile. Delivery then resumes automatically."
        }
        FailureClass::DestinationChanged => {
            "Give the topic the setting or partition count that the error names: `kafka-configs.sh --alter --topic TOPIC \
             --add-config NAME=VALUE` changes a setting. To keep its current ones, match `destinations.*` in the \
             profile to them and run `countersign contracts publish`; events that are then too large will fail."
        }
        FailureClass::Unauthorized => {
            "Grant the principal Describe and DescribeConfigs on the topic, and Write to produce or Read to consume. Delivery then resumes automatically."
        }
        FailureClass::AuthenticationFailed | FailureClass::TlsFailed => {
            "Check the mechanism, credentials, client certificate and CA in the profile. Changed secrets are reloaded automatically."
        }
        FailureClass::EvidenceRefused => {
            "Ask the cluster's owner for a new signed `kafka.evidence` file. Delivery then resumes automatically."
        }
        FailureClass::ClientClosed | FailureClass::Unknown => {
            "The relay retries automatically. If the error persists, check the broker logs."
        }
        FailureClass::InvalidContract => {
            "Publish the contract with `countersign contracts publish`, then requeue the event."
        }
        FailureClass::InvalidPayload => {
            "The payload does not match the contract's schema, so requeuing cannot help. Fix the application. Then publish \
             a version that accepts the payloads and run `countersign bulk compensate`, or append a corrected event with \
             this event's id as its `causation_id` and run `countersign events compensate`."
        }
        FailureClass::RecordRefused => {
            "The broker rejected only this record. Fix the cause and requeue the event, or skip it."
        }
        FailureClass::RecordTooLarge => {
            "Raise the topic's `max.message.bytes` (a stream's `max_msg_size` and its server's \
             `max_payload`) and the profile's `destinations.*.record-bytes`, \
             run `countersign contracts publish`, wait ten seconds, then requeue the event."
        }
        FailureClass::RecordIntegrity => {
            "The stored event no longer matches its hash. Find out what modified the database before resolving it."
        }
        FailureClass::TooOld => {
            "Requeue the event before its contract's requeue horizon ends. After that, `countersign bulk compensate` with \
             `--failure TOO_OLD` re-appends the events that were never sent; check the others with their consumers."
        }
        FailureClass::DestinationMismatch => {
            "The broker acknowledged the record for another topic or partition. Check whether the topic was recreated."
        }
    }
}
