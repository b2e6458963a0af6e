//! Produces the records that consumers read in the outage tests, as another team's producer would.
//! It bypasses the proxy that injects the outage.

use super::site::{Dependency, Site};
use crate::app::{LIMIT, PARTITIONS};
use rdkafka::ClientConfig;
use rdkafka::producer::{FutureProducer, FutureRecord};
use serde_json::json;

/// Where a consumer finds each record's id.
pub(super) const ID: &str = "json:/item";

pub(super) struct Records {
    producer: FutureProducer,
    pub(super) sent: usize,
}

impl Records {
    pub(super) fn new(site: &Site) -> Self {
        let mut config = ClientConfig::new();
        config.set("bootstrap.servers", &site.app.brokers);
        Self { producer: config.create().unwrap(), sent: 0 }
    }

    /// Sends a record to each partition.
    pub(super) async fn send(&mut self, site: &Site) {
        // Consumers cache schemas, so only a new id makes them call the registry.
        let schema_id = u32::try_from(self.sent + 1).unwrap();

        for partition in 0..PARTITIONS {
            self.sent += 1;
            let item = format!("item-{}", self.sent);
            let value = if site.dependency == Dependency::Registry {
                avro(schema_id, &item)
            } else {
                json!({ "item": item }).to_string().into_bytes()
            };

            let record =
                FutureRecord::to(&site.app.topic).partition(partition).key(&item).payload(&value);
            self.producer.send(record, LIMIT).await.unwrap();
        }
    }
}

/// Confluent's prefix (a zero byte and the schema id), and an Avro record of one short string.
/// Avro writes the string's length doubled.
fn avro(schema_id: u32, item: &str) -> Vec<u8> {
    let mut value = vec![0];
    value.extend(schema_id.to_be_bytes());
    value.push(u8::try_from(2 * item.len()).unwrap());
    value.extend(item.bytes());
    value
}
