//! The connection settings shared by all Kafka clients.
//!
//! Invariant: raw client properties cannot be configured, so no setting can weaken TLS verification
//! or acknowledgements. Every property that a guarantee depends on is set explicitly, even if it
//! equals the default.

use crate::security::Security;
use domain_core::failure::{Certainty, Failure, FailureClass};
use rdkafka::config::{ClientConfig, RDKafkaLogLevel};
use rdkafka::error::KafkaError;
use std::time::Duration;

/// How to connect to a Kafka cluster.
#[derive(Debug, Clone)]
pub struct Connection {
    /// The bootstrap brokers, as `host:port`.
    pub brokers: Vec<String>,
    /// Encryption and authentication.
    pub security: Security,
    /// The request timeout. A connection that is unresponsive for longer is replaced.
    pub timeout: Duration,
}

impl Connection {
    /// The default for `timeout`.
    pub const TIMEOUT: Duration = Duration::from_secs(10);

    /// A connection without encryption or authentication, for local development.
    pub fn plaintext(brokers: &[&str]) -> Self {
        Self {
            brokers: brokers.iter().map(ToString::to_string).collect(),
            security: Security::Plaintext,
            timeout: Self::TIMEOUT,
        }
    }

    /// Validates the settings, and returns a message for each problem.
    pub fn findings(&self) -> Vec<String> {
        let mut findings = Vec::new();
        if self.brokers.is_empty() {
            findings.push("brokers: at least one `host:port` is required".to_owned());
        }

        for (index, broker) in self.brokers.iter().enumerate() {
            if !is_address(broker) {
                let entry = index + 1;
                findings.push(format!(
                    "brokers, entry {entry}: expected `host:port` with a port between 1 and 65535"
                ));
            }
        }

        if !(Duration::from_secs(1)..=Duration::from_mins(2)).contains(&self.timeout) {
            findings.push(format!("timeout is {:?}; it must be between 1s and 2m", self.timeout));
        }
        findings
    }

    /// Whether both have the same brokers, timeout and login, so that they can share a client.
    #[doc(hidden)]
    pub fn is_same(&self, other: &Self) -> bool {
        let one = client_config(self);
        let two = client_config(other);
        // The map masks secrets, so only its keys are used.
        let mut keys = one.config_map().into_keys().chain(two.config_map().into_keys());
        keys.all(|key| one.get(key) == two.get(key))
            && self.security.has_same_tokens(&other.security)
    }
}

/// The base librdkafka settings: client id, brokers, security and timeouts.
pub fn client_config(connection: &Connection) -> ClientConfig {
    // If librdkafka initialized OpenSSL, the process would free that at exit, under running clients.
    openssl::init();

    let timeout = connection.timeout.as_millis().to_string();
    let setup = connection.timeout.min(Duration::from_secs(5)).as_millis();
    let mut config = ClientConfig::new();
    config
        .set_log_level(RDKafkaLogLevel::Warning)
        .set("client.id", "countersign")
        .set("bootstrap.servers", connection.brokers.join(","))
        .set("socket.timeout.ms", timeout)
        .set("socket.connection.setup.timeout.ms", setup.to_string())
        .set("socket.keepalive.enable", "true")
        .set("socket.nagle.disable", "true")
        .set("reconnect.backoff.ms", "100")
        .set("reconnect.backoff.max.ms", "2000")
        .set("allow.auto.create.topics", "false")
        .set("enable.metrics.push", "false");
    connection.security.configure(&mut config);
    config
}

fn is_address(text: &str) -> bool {
    let Some((host, port)) = text.rsplit_once(':') else {
        return false;
    };
    let plain = |byte: u8| {
        byte.is_ascii_alphanumeric() || matches!(byte, b'.' | b'-' | b'_' | b'[' | b']' | b':')
    };
    !host.is_empty()
        && host.bytes().all(plain)
        && port.bytes().all(|byte| byte.is_ascii_digit())
        && port.parse::<u16>().is_ok_and(|port| port > 0)
}

/// Describes a failure to create a client.
/// Omits the rejected value that librdkafka quotes, which may be a secret.
pub fn creation_failure(error: &KafkaError) -> Failure {
    let reason = match error {
        KafkaError::ClientConfig(_, _, name, _) => {
            format!("the Kafka client rejected the value of its setting {name}")
        }
        KafkaError::ClientCreation(words) => format!("cannot create the Kafka client: {words}"),
        _ => "cannot create the Kafka client".to_owned(),
    };
    Failure::new(Certainty::NotAccepted, FailureClass::Unknown, reason)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reports_all_problems_at_once() {
        let brokers = ["kafka-1:9093", "kafka-2", "[::1]:9092", "a b:1", "h:0"];
        let connection = Connection {
            brokers: brokers.map(str::to_owned).to_vec(),
            security: Security::Plaintext,
            timeout: Duration::from_millis(3),
        };
        let findings = connection.findings();
        assert_eq!(findings.len(), 4, "{findings:?}");

        for (finding, what) in findings.iter().zip(["entry 2", "entry 4", "entry 5", "timeout"]) {
            assert!(finding.contains(what), "{finding}");
        }
    }
}
