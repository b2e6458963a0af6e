//! The JetStream adapter must pass the conformance suite that every broker of the relay passes, on
//! real NATS servers. `conformance::broker!` generates one test per case.

use super::{lane, start};
use application_core::relay::ports::RelayBroker;
use conformance::suite::{Arrived, BrokerCase, BrokerSubject};
use domain_core::hashing::envelope_sha256;
use domain_core::lane::Lane;
use outbound_messaging_nats::jetstream::JetStream;
use serde_json::json;
use std::sync::Arc;
use testkit::nats::{Nats, versions};
use testkit::stream::Stream;

const MAX_MESSAGE_BYTES: usize = 20_000;

/// The adapter under test, with its server. Its lane N sends to subject `sN` of stream `SN`.
struct BrokerUnderTest {
    nats: Nats,
    broker: JetStream,
}

#[async_trait::async_trait]
impl BrokerSubject for BrokerUnderTest {
    fn broker(&self) -> &dyn RelayBroker {
        &self.broker
    }

    fn lanes(&self) -> [Lane; 2] {
        [0, 1].map(lane)
    }

    fn refused_payload(&self) -> String {
        format!(r#"{{"text":"{}"}}"#, "x".repeat(MAX_MESSAGE_BYTES))
    }

    async fn log(&self, lane: &Lane) -> Vec<Arrived> {
        let messages = Stream(&self.nats, &format!("S{}", lane.number)).messages();
        // The suite indexes the log by offset, but stream sequences start at 1. So a copy of the
        // first message fills index 0, which is harmless because the suite ignores repetitions.
        let by_sequence = messages.first().into_iter().chain(&messages);
        by_sequence
            .map(|message| Arrived {
                event_id: message.headers["id"].clone(),
                key: message.headers["ordering-key"].clone(),
                sha256: *envelope_sha256(&message.body).as_bytes(),
            })
            .collect()
    }
}

/// Runs one case of the suite on a new server of each version.
fn run(_case_name: &str, case: BrokerCase) {
    for version in versions() {
        let nats = Nats::start(version, 1);
        for (name, subject) in [("S0", "s0"), ("S1", "s1")] {
            Stream(&nats, name).create(subject, json!({"max_msg_size": MAX_MESSAGE_BYTES}));
        }
        tokio::runtime::Runtime::new().unwrap().block_on(async {
            let broker = start(&nats, Arc::default()).await;
            case(&BrokerUnderTest { nats, broker }).await;
        });
    }
}

conformance::broker!(run);
