//! Kafka clusters with special listeners, and the tools that administer them.

pub mod acls;
pub mod brokers;
pub mod gateway;
pub mod kafka_process;
mod severing;
pub mod topic;

/// The settings of a test's own client. `brokers` is a comma-separated list.
pub(crate) fn client_config(brokers: &str) -> rdkafka::ClientConfig {
    // As in the product, so that the process does not free OpenSSL at exit, under running clients.
    openssl::init();

    let mut config = rdkafka::ClientConfig::new();
    config.set("bootstrap.servers", brokers);
    config
}
