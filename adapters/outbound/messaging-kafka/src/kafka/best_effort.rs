//! Sends a best-effort record straight to Kafka, without the outbox. It uses the producer that puts
//! each record in its own batch, so that a rejected record does not fail its neighbours.

use super::{Kafka, closed};
use crate::configuration::Role;
use crate::producer::formatted_record;
use application_core::relay::best_effort::BestEffortBroker;
use application_core::wire::WireRecord;
use domain_core::failure::{Certainty, Failure};
use domain_core::identity::LogicalDestinationId;
use domain_core::lane::Partitioner;
use library_kafka::names_record;
use std::sync::atomic::Ordering;

#[async_trait::async_trait]
impl BestEffortBroker for Kafka {
    async fn send_once(
        &self,
        destination: &LogicalDestinationId,
        record: &WireRecord,
    ) -> Result<i64, Failure> {
        let parts = &self.parts;
        // Keeps that producer running from now on, even while no outbox event needs it.
        parts.keep_isolated.store(true, Ordering::Relaxed);

        // A known outage fails at once instead of after the deadline.
        let prepared = parts
            .cluster
            .topic_ready(destination)
            .and_then(|()| Ok((parts.topic(destination)?, parts.producer(Role::Isolated)?)));
        let (topic, producer) =
            prepared.map_err(|failure| Failure { certainty: Certainty::NotAccepted, ..failure })?;

        // librdkafka chooses the partition, unless the topic has another partitioner than its
        // default one and the record has a key.
        let placeholder_partition = 0;
        let mut sent = formatted_record(&topic, placeholder_partition, record);
        sent.partition = None;
        let partitioner = parts.setup().options.partitioners.get(&topic).copied();
        if let Some((partitioner, key)) = partitioner
            .filter(|partitioner| *partitioner != Partitioner::default())
            .zip(record.key.as_ref())
        {
            // `topics` has the partition count of each destination.
            let partitions = self.topics().remove(destination).ok_or_else(closed)?;
            sent.partition = Some(partitioner.partition_of(key, partitions));
        }

        let outcome = parts.send_one(&producer, sent).await?;
        match (outcome.offsets.first(), outcome.record_error) {
            (Some(offset), _) => Ok(*offset),
            (None, Some(record_error)) => {
                // A rejected timestamp is the record's fault if the record supplied it.
                let record_error = record_error.blame_timestamp([record]);
                let is_caused_by_record = names_record(record_error.code);
                if !is_caused_by_record {
                    // Closing the producer stops its own retries of the record.
                    parts.retire(&producer);
                    parts.cluster.request_probe(None);
                }
                Err(record_error.failure)
            }
            (None, None) => Err(closed()),
        }
    }
}
