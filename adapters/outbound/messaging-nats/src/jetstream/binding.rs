//! Checks that a JetStream stream's settings are safe for the destination that is bound to it.
//!
//! Invariant: a stream is rejected if it can drop an acknowledged message for any reason but its
//! size and age limits. A low limit is a warning, unless the profile sets a minimum.

use super::api::{StreamConfig, rejected};
use domain_core::failure::{Failure, FailureClass};
use domain_core::identity::LogicalDestinationId;
use domain_core::topic::StreamSubject;
use nats_core::subject::Pattern;
use std::collections::BTreeMap;
use std::time::Duration;

/// A stream limit below these values causes a warning. They are the same as for a Kafka topic.
const ADVISED_AGE: Duration = Duration::from_hours(24);
const ADVISED_BYTES: i64 = 1 << 30;
/// About as many small events as fit into [`ADVISED_BYTES`].
const ADVISED_MESSAGES: i64 = 1_000_000;

/// The binding of each destination.
pub type Bindings = BTreeMap<LogicalDestinationId, Binding>;

/// A destination's stream and subject, and the minimums that the stream must meet.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Binding {
    /// The stream's name.
    pub stream: String,
    /// The subject of every event, without wildcards.
    pub subject: String,
    /// The message size, with headers, that the server and the stream must accept.
    pub message_bytes: usize,
    /// The lowest acceptable `max_age`.
    pub minimum_retention: Option<Duration>,
    /// The lowest acceptable `num_replicas`.
    pub minimum_replicas: Option<u64>,
    /// Without a minimum, fewer replicas are a warning.
    pub advised_replicas: u64,
}

impl Binding {
    /// The name under which the outbox stores the stream and subject.
    pub fn topic(&self) -> String {
        let stream = self.stream.as_str();
        let subject = self.subject.as_str();
        StreamSubject { stream, subject }.to_string()
    }

    /// Returns the largest message that the stream accepts, or every requirement that it does not
    /// meet.
    pub(super) fn check(
        &self,
        config: &StreamConfig,
        max_payload: usize,
    ) -> Result<usize, Failure> {
        let mut problems = Vec::new();
        // The closure resolves placeholders such as `{peer}`, and this subject has none.
        let is_captured = Pattern::parse(&self.subject, |_| None)
            .is_ok_and(|subject| subject.missed_by(&config.subjects).is_none());
        if !is_captured {
            problems.push(format!("its subjects do not include {}", self.subject));
        }

        for (name, actual, required) in
            [("storage", &config.storage, "file"), ("retention", &config.retention, "limits")]
        {
            if actual != required {
                problems.push(format!("{name} is {actual}, but must be {required}"));
            }
        }

        // Each of these settings can prevent an acknowledgement, store a message under another
        // subject, or lose an acknowledged message.
        for (name, is_set) in [
            ("no_ack", config.no_ack),
            ("sealed", config.sealed),
            ("subject_transform", config.subject_transform.is_some()),
            ("max_msgs_per_subject", config.max_msgs_per_subject > 0),
            ("persist_mode async", config.persist_mode == "async"),
        ] {
            problems.extend(is_set.then(|| format!("{name} must not be set")));
        }

        // A limit that is not positive means no limit.
        let max_msg_size = usize::try_from(config.max_msg_size)
            .ok()
            .filter(|size| *size > 0)
            .unwrap_or(usize::MAX);

        for (name, limit) in
            [("max_msg_size", max_msg_size), ("the server's max_payload", max_payload)]
        {
            if limit < self.message_bytes {
                let minimum = self.message_bytes;
                problems.push(format!(
                    "{name} is {limit}, but must be at least {minimum} (record-bytes)"
                ));
            }
        }

        if let Some((age, minimum)) = max_age(config).zip(self.minimum_retention)
            && age < minimum
        {
            problems.push(format!(
                "max_age is {age:?}, but must be at least {minimum:?} (minimum-retention)"
            ));
        }

        let replicas = config.num_replicas;
        if let Some(minimum) = self.minimum_replicas.filter(|minimum| replicas < *minimum) {
            problems.push(format!(
                "num_replicas is {replicas}, but must be at least {minimum} (minimum-replication-factor)"
            ));
        }

        if problems.is_empty() {
            return Ok(max_msg_size.min(max_payload));
        }

        let reason = format!("stream {}: {}", self.stream, problems.join("; "));
        Err(rejected(FailureClass::DestinationChanged, reason))
    }

    /// Describes settings that risk losing delivered messages.
    /// An explicit minimum in the profile silences its warning.
    pub(super) fn warning(&self, config: &StreamConfig) -> Option<String> {
        let mut warnings = Vec::new();
        if let Some(age) = max_age(config).filter(|age| *age < ADVISED_AGE)
            && self.minimum_retention.is_none()
        {
            warnings.push(format!(
                "max_age is {age:?}, so messages can be deleted unread in less than a day"
            ));
        }

        for (name, limit, advised) in [
            ("max_bytes", config.max_bytes, ADVISED_BYTES),
            ("max_msgs", config.max_msgs, ADVISED_MESSAGES),
        ] {
            if config.discard == "old" && (1..advised).contains(&limit) {
                warnings.push(format!(
                    "{name} is {limit} and discard is old, so a small backlog can be deleted unread"
                ));
            }
        }

        let replicas = config.num_replicas;
        let advised = self.advised_replicas;
        if self.minimum_replicas.is_none() && replicas < advised {
            warnings.push(format!(
                "num_replicas is {replicas}, so a server failure can lose messages or stop delivery; {advised} is advised"
            ));
        }
        (!warnings.is_empty()).then(|| warnings.join("; "))
    }
}

fn max_age(config: &StreamConfig) -> Option<Duration> {
    (config.max_age > 0).then(|| Duration::from_nanos(config.max_age.unsigned_abs()))
}
