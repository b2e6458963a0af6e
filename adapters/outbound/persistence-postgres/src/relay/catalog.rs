//! The catalog of contracts and destinations that appends are checked against. Changing a binding's
//! topic or partition count raises its `binding_revision`.

use crate::PostgresStore;
use crate::errors::Fault;
use crate::store::{Statement, Tx};
use application_core::operator::ports::rows::Row as _;
use application_core::relay::ports::{Catalog, Destination, Publication, PublishedContract};
use application_core::store::StoreError;
use application_core::wire::{DestinationFormat, DestinationOptions, Format, Formats, KeySource};
use domain_core::identity::TenantMode;
use domain_core::lane::Partitioner;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::time::Duration;

pub(crate) const PUBLISH_CONTRACT: &str = "SELECT countersign.publish_contract_as($1, $2, $3, $4, $5, $6 * interval '1 second', $7, $8, $9, $10)";

/// Rejects added partitions while a subscription is paused. New events wait until the consumers
/// have read the earlier ones (the *handover*), so a paused one would stop the destination for all
/// of them.
async fn require_unpaused(tx: &mut Tx, destination: &str) -> Result<(), Fault> {
    let paused = sqlx::query(include_str!("sql/paused_readers.sql")).bind(destination);
    match tx.scalar::<Option<String>>(paused).await? {
        None => Ok(()),
        Some(names) => Err(Fault::Refused(format!(
            "{destination} cannot use its new partitions while these subscriptions are paused: {names}. Nothing was \
             published; run `countersign subscriptions unpause` first"
        ))),
    }
}

/// Binds a contract to a statement whose parameters are those of [`PUBLISH_CONTRACT`].
pub(crate) fn with_contract<'q>(
    sql: &'static str,
    contract: &'q PublishedContract,
    formats: &'q Formats,
) -> Statement<'q> {
    let format = formats.contracts.get(&(contract.name.clone(), contract.version));
    sqlx::query(sql)
        .bind(&contract.name)
        .bind(contract.version.cast_signed())
        .bind(&contract.destination)
        .bind(&contract.aggregate)
        .bind(contract.ordered)
        .bind(contract.requeue_horizon.as_secs_f64())
        .bind(&contract.sensitivity)
        .bind(&contract.schema)
        .bind(format.and_then(|options| options.event_type.as_deref()))
        .bind(format.is_some_and(|options| options.tombstone))
}

/// The argument `options` of `publish_binding`.
fn options_json(options: &DestinationOptions) -> Value {
    json!({
        "partitioner": options.partitioner.as_str(),
        "headers": options.headers,
        "normalizesRequestIds": options.normalizes_request_ids,
    })
}

#[async_trait::async_trait]
impl Catalog for PostgresStore {
    async fn publish(
        &self,
        publication: &Publication,
        formats: &Formats,
    ) -> Result<(), StoreError> {
        self.publish_catalog(publication, formats, &BTreeMap::new()).await
    }

    async fn contracts(&self) -> Result<Vec<PublishedContract>, StoreError> {
        PostgresStore::contracts(self).await
    }
}

impl PostgresStore {
    /// [`Catalog::publish`], which also sets the options of the destinations that have an
    /// entry in `options`.
    ///
    /// # Errors
    /// [`StoreError::Refused`] for a change that is not allowed. Nothing is published then.
    #[doc(hidden)]
    pub(crate) async fn publish_catalog(
        &self,
        publication: &Publication,
        formats: &Formats,
        options: &BTreeMap<String, DestinationOptions>,
    ) -> Result<(), StoreError> {
        let Publication { destinations, contracts, handover_groups: groups, wait } = publication;
        self.run_for(*wait, async |mut tx| {
            for destination in destinations {
                let before = "SELECT topic, partitions FROM countersign.outbox_destination \
                              WHERE destination = $1";
                let before = sqlx::query(before).bind(&destination.name);
                let before: Option<(String, i32)> = tx.optional(before).await?;

                let format = formats.destinations.get(&destination.name);
                let publish = sqlx::query(
                    "SELECT countersign.publish_binding($1, $2, $3, $4, $5, $6, $7, \
                     $8::text::jsonb, $9)",
                )
                .bind(&destination.name)
                .bind(&destination.topic)
                .bind(destination.partitions)
                .bind(destination.maximum_payload_bytes)
                .bind(destination.tenants.as_str())
                .bind(format.map(|options| options.format.as_str()))
                .bind(format.map(|options| options.key.as_str()))
                .bind(options.get(&destination.name).map_or(json!({}), options_json).to_string())
                .bind(self.capability_level());
                tx.execute(publish).await?;

                // A pin fixes the registry schema with which a contract version is encoded.
                for pin in
                    options.get(&destination.name).into_iter().flat_map(|options| &options.new_pins)
                {
                    super::pins::insert(&mut tx, &destination.name, pin).await?;
                }

                // If partitions were added, this inserts a handover: new events then wait until
                // these consumer groups have read the old partitions.
                if let Some((topic, partitions)) = before {
                    let handover = sqlx::query(include_str!("sql/begin_handover.sql"))
                        .bind(&destination.name)
                        .bind(topic)
                        .bind(partitions)
                        .bind(groups.get(&destination.name).cloned().unwrap_or_default());
                    if tx.execute(handover).await? > 0 {
                        require_unpaused(&mut tx, &destination.name).await?;
                    }
                }
            }

            for contract in contracts {
                tx.execute(with_contract(PUBLISH_CONTRACT, contract, formats)).await?;
            }
            tx.commit().await
        })
        .await
    }

    /// [`Catalog::publish`] without consumer groups to wait for.
    ///
    /// # Errors
    /// [`StoreError::Refused`] for a change to a published contract, or to a binding that still has
    /// pending events. Nothing is published then.
    pub async fn publish(
        &self,
        destinations: &[Destination],
        contracts: &[PublishedContract],
        wait: Duration,
    ) -> Result<(), StoreError> {
        let publication = Publication {
            destinations: destinations.to_vec(),
            contracts: contracts.to_vec(),
            handover_groups: BTreeMap::new(),
            wait,
        };
        Catalog::publish(self, &publication, &Formats::default()).await
    }

    /// Every published contract.
    pub async fn contracts(&self) -> Result<Vec<PublishedContract>, StoreError> {
        let query = "SELECT contract_id, payload_version, destination, aggregate_type, ordered, \
                            extract(epoch FROM requeue_horizon)::float8 \
                            AS requeue_horizon, sensitivity, schema \
                       FROM countersign.outbox_contract";
        let rows = self.run_query(|| sqlx::query(query)).await?;

        Ok(rows.each(|row| {
            Ok(PublishedContract {
                name: row.get("contract_id")?,
                version: row.get::<i32>("payload_version")?.unsigned_abs(),
                destination: row.get("destination")?,
                aggregate: row.get("aggregate_type")?,
                ordered: row.get("ordered")?,
                requeue_horizon: Duration::from_secs_f64(row.get("requeue_horizon")?),
                sensitivity: row.get("sensitivity")?,
                schema: row.get("schema")?,
            })
        })?)
    }

    /// Every destination as it is bound now.
    pub async fn destinations(&self) -> Result<Vec<Destination>, StoreError> {
        let query = "SELECT destination, topic, partitions, maximum_payload_bytes, tenants \
                       FROM countersign.outbox_destination";
        let rows = self.run_query(|| sqlx::query(query)).await?;

        Ok(rows.each(|row| {
            Ok(Destination {
                name: row.get("destination")?,
                topic: row.get("topic")?,
                partitions: row.get("partitions")?,
                maximum_payload_bytes: row.get("maximum_payload_bytes")?,
                tenants: row.variant("tenants", TenantMode::from_name)?,
            })
        })?)
    }

    /// The published format and key of each destination.
    pub async fn destination_formats(
        &self,
    ) -> Result<BTreeMap<String, DestinationFormat>, StoreError> {
        let query = "SELECT destination, format, key_source FROM countersign.outbox_destination";
        let formats = self.run_query(|| sqlx::query(query)).await?.each(|row| {
            let format = DestinationFormat {
                format: row.variant("format", Format::from_name)?,
                // The `record` format has no key setting.
                key: KeySource::from_name(row.get("key_source")?).unwrap_or_default(),
            };
            Ok((row.get("destination")?, format))
        })?;
        Ok(BTreeMap::from_iter(formats))
    }

    /// The published options of each destination.
    #[doc(hidden)]
    pub async fn destination_options(
        &self,
    ) -> Result<BTreeMap<String, DestinationOptions>, StoreError> {
        let query = "SELECT destination, partitioner, coalesce(headers, '{}')::text, \
                     normalizes_request_ids \
                       FROM countersign.outbox_destination LEFT \
                       JOIN countersign.outbox_header_set ON revision = header_revision";

        let rows = self.run_query(|| sqlx::query(query)).await?;
        let entry = |(name, partitioner, headers, normalizes)| {
            let options = DestinationOptions {
                partitioner: Partitioner::from_name(partitioner).unwrap_or_default(),
                headers: super::formats::declarations(headers)?,
                normalizes_request_ids: normalizes,
                ..DestinationOptions::default()
            };
            Ok((name, options))
        };
        rows.all()?.into_iter().map(entry).collect()
    }

    /// The destinations that have sent events under their current binding, each with its topic.
    #[doc(hidden)]
    pub async fn written_topics(&self) -> Result<BTreeMap<String, String>, StoreError> {
        let query = "SELECT destination, topic FROM countersign.outbox_destination \
                     WHERE countersign.has_batches(destination, binding_revision)";
        let rows = self.run_query(|| sqlx::query(query)).await?;
        Ok(BTreeMap::from_iter(rows.all()?))
    }

    /// The destinations that may have sent an event to their topic since it was last created.
    pub async fn destinations_in_use(&self) -> Result<Vec<String>, StoreError> {
        let query = "SELECT destination FROM countersign.outbox_destination WHERE countersign.has_used_topic(destination)";
        Ok(self.run_query(|| sqlx::query(query)).await?.scalars()?)
    }

    /// The current binding revision of each published destination.
    pub async fn binding_revisions(&self) -> Result<BTreeMap<String, i32>, StoreError> {
        let query = "SELECT destination, binding_revision FROM countersign.outbox_destination";
        let rows = self.run_query(|| sqlx::query(query)).await?;
        Ok(BTreeMap::from_iter(rows.all()?))
    }
}
