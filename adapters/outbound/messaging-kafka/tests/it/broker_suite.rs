//! Runs on Kafka the conformance suite that every broker adapter must pass. It publishes on two
//! *lanes*, each of which goes to one partition.

use crate::shared_topic::{LOW_LIMIT, SharedTopic, lane};
use application_core::relay::ports::RelayBroker;
use conformance::suite::{Arrived, BrokerCase, BrokerSubject};
use domain_core::lane::Lane;
use outbound_messaging_kafka::Kafka;

struct Subject {
    topic: SharedTopic,
    kafka: Kafka,
}

#[async_trait::async_trait]
impl BrokerSubject for Subject {
    fn broker(&self) -> &dyn RelayBroker {
        &self.kafka
    }

    fn lanes(&self) -> [Lane; 2] {
        [0, 1].map(lane)
    }

    /// A payload that exceeds the topic's `max.message.bytes`.
    fn refused_payload(&self) -> String {
        format!(r#"{{"text":"{}"}}"#, "x".repeat(LOW_LIMIT as usize))
    }

    /// The events that have arrived in a lane's partition, in order.
    async fn log(&self, lane: &Lane) -> Vec<Arrived> {
        self.topic.records(lane.partition)
    }
}

/// Runs one case on a new topic. The macro below defines a test for each case.
fn run(_name: &str, case: BrokerCase) {
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    runtime.block_on(async {
        let (topic, kafka) = SharedTopic::with_low_limit().await;
        case(&Subject { topic, kafka }).await;
    });
}

conformance::broker!(run);
