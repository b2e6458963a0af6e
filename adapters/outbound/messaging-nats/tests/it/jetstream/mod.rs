//! Fixtures for the tests of the relay's JetStream adapter, which publish batches of outbox events
//! to real NATS servers.

mod sending;
mod streams;
mod suite;
mod topologies;

use application_core::relay::ports::{
    Batch, DeliveryGeneration, DeliveryGenerations, OutboxEvent, PublishResult, RelayBroker as _,
};
use application_core::store::StoreError;
use domain_core::envelope::Envelope;
use domain_core::hashing::{PartitionKey, envelope_sha256};
use domain_core::lane::Lane;
use outbound_messaging_nats::jetstream::{Binding, JetStream};
use outbound_messaging_nats::{Connection, Settings};
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use testkit::nats::Nats;

/// A stand-in for the database, which reports the same delivery generation for every event. A
/// generation identifies a deliberate resend, and is `None` for a first delivery.
#[derive(Default)]
struct Generations(Mutex<Option<DeliveryGeneration>>);

#[async_trait::async_trait]
impl DeliveryGenerations for Generations {
    async fn generations(
        &self,
        positions: &[i64],
    ) -> Result<BTreeMap<i64, DeliveryGeneration>, StoreError> {
        let generation = *self.0.lock().unwrap();
        let of = |position: &i64| Some((*position, generation?));
        Ok(positions.iter().filter_map(of).collect())
    }
}

/// Lane N belongs to destination `dN`, which is bound to stream `SN` and subject `sN`.
fn lane(number: i32) -> Lane {
    Lane { number, destination: format!("d{number}").parse().unwrap(), partition: 0 }
}

fn binding(number: i32) -> Binding {
    Binding {
        stream: format!("S{number}"),
        subject: format!("s{number}"),
        message_bytes: 10_000,
        ..Binding::default()
    }
}

fn settings(nats: &Nats) -> Settings {
    Settings { servers: nats.urls(), ..Settings::default() }
}

async fn connect(nats: &Nats) -> Connection {
    Connection::open(&settings(nats)).await.unwrap()
}

/// A broker for lanes 0 and 1.
async fn start(nats: &Nats, generations: Arc<Generations>) -> JetStream {
    let bindings = [0, 1].map(|number| (lane(number).destination, binding(number)));
    JetStream::start(connect(nats).await, bindings.into(), generations).await
}

/// An event whose payload is enlarged by `padding` bytes. Its aggregate, within which events keep
/// their order, is the first letter of its id.
fn event(id: &str, padding: usize) -> OutboxEvent {
    let envelope = Envelope {
        event_id: id,
        contract_id: "shop.order.placed",
        payload_version: 1,
        destination: "d0",
        aggregate_type: "order",
        aggregate_id: id[..1].into(),
        sequence: 1,
        index: 0,
        occurred_at: "2026-07-28T05:10:30.123Z",
        correlation_id: id,
        causation_id: None,
        tenant_id: None,
        payload: &format!(r#"{{"text":"{}"}}"#, "x".repeat(padding)),
    };
    let envelope = envelope.write().into_bytes();

    let key = PartitionKey::derive("system", "d0", "order", &id[..1]);
    OutboxEvent {
        position: 1,
        event_id: id.to_owned(),
        key: key.as_str().to_owned(),
        envelope_sha256: *envelope_sha256(&envelope).as_bytes(),
        envelope,
        traceparent: None,
        tracestate: None,
    }
}

/// Publishes the events as one batch of lane 0.
async fn publish(broker: &JetStream, events: &[OutboxEvent]) -> PublishResult {
    let batch = Batch {
        records: Default::default(),
        lane: lane(0),
        batch_id: [0; 16],
        follows: None,
        alone: false,
        events: Arc::new(events.to_vec()),
    };
    broker.publish(batch).await
}
