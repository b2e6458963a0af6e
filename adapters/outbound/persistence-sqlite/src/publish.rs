//! Publishes the contracts and destinations that appends are checked against.

use crate::SqliteStore;
use crate::errors::Fault;
use crate::store::commit;
use application_core::relay::ports::{Catalog, Publication, PublishedContract};
use application_core::store::StoreError;
use application_core::wire::Formats;
use domain_core::hashing::Sha256Digest;
use domain_core::identity::TenantMode;
use shared_contract::schema::identity;
use sqlx::Row as _;
use sqlx::sqlite::SqliteRow;
use std::time::Duration;

#[async_trait::async_trait]
impl Catalog for SqliteStore {
    async fn publish(
        &self,
        publication: &Publication,
        formats: &Formats,
    ) -> Result<(), StoreError> {
        if let Some(setting) = formats.first_non_default() {
            let what = format!(
                "{setting}, but this store supports only the envelope format with the hash key and no tombstones; \
                 remove the setting or use PostgreSQL"
            );
            return Err(StoreError::Refused { what, unready: false });
        }

        let limits = |name: &str| {
            let found =
                publication.destinations.iter().find(|destination| destination.name == name)?;
            Some((found.maximum_payload_bytes.unsigned_abs(), found.tenants))
        };
        self.publish_with(&publication.contracts, limits).await
    }

    async fn contracts(&self) -> Result<Vec<PublishedContract>, StoreError> {
        SqliteStore::contracts(self).await
    }
}

impl SqliteStore {
    /// Publishes contracts and their destinations, with an envelope size limit and a tenant mode.
    /// It is idempotent.
    ///
    /// # Errors
    /// [`StoreError::Refused`] if a published contract would change. Nothing is published then.
    pub async fn publish(
        &self,
        contracts: &[PublishedContract],
        maximum_envelope_bytes: u32,
        tenants: TenantMode,
    ) -> Result<(), StoreError> {
        self.publish_with(contracts, |_| Some((maximum_envelope_bytes, tenants))).await
    }

    /// `limits` gives a destination's envelope size limit and tenant mode.
    async fn publish_with(
        &self,
        contracts: &[PublishedContract],
        limits: impl Fn(&str) -> Option<(u32, TenantMode)>,
    ) -> Result<(), StoreError> {
        let mut tx = self.begin().await?;
        for contract in contracts {
            let (maximum_envelope_bytes, tenants) =
                limits(&contract.destination).ok_or_else(|| {
                    Fault::refused(format!(
                        "contract {} names the unknown destination {}; publish them together",
                        contract.name, contract.destination
                    ))
                })?;

            // A reformatted schema is the same contract, and keeps its published text.
            let published = "SELECT schema FROM outbox_contract WHERE contract_id = $1 AND payload_version = $2";
            let published =
                sqlx::query_scalar(published).bind(&contract.name).bind(contract.version);
            let published: Option<String> =
                published.fetch_optional(&mut *tx).await.map_err(Fault::from)?;

            let has_same_identity = |text: &&String| {
                identity(text).is_some_and(|hash| Some(hash) == identity(&contract.schema))
            };

            let schema = published.as_ref().filter(has_same_identity).unwrap_or(&contract.schema);
            let publish = sqlx::query(include_str!("sql/publish.sql"))
                .bind(&contract.name)
                .bind(contract.version)
                .bind(&contract.destination)
                .bind(&contract.aggregate)
                .bind(contract.ordered)
                .bind(contract.requeue_horizon.as_secs().cast_signed() * 1_000_000)
                .bind(&contract.sensitivity)
                .bind(Sha256Digest::of(schema.replace("\r\n", "\n").as_bytes()).to_hex())
                .bind(schema)
                .bind(maximum_envelope_bytes)
                .bind(tenants.as_str());

            // The statement returns no row if the version exists with other content.
            if publish.fetch_optional(&mut *tx).await.map_err(Fault::from)?.is_none() {
                let what =
                    "already published with different content; publish the change as a new version";
                return Err(Fault::refused(format!(
                    "{} version {}: {what}",
                    contract.name, contract.version
                ))
                .into());
            }
        }
        Ok(commit(tx).await?)
    }

    /// Every published contract.
    pub async fn contracts(&self) -> Result<Vec<PublishedContract>, StoreError> {
        let contracts = sqlx::query("SELECT * FROM outbox_contract").fetch_all(self.reads());
        let contracts = contracts.await.map_err(Fault::from)?;

        let contract = |row: &SqliteRow| {
            Ok(PublishedContract {
                name: row.try_get("contract_id")?,
                version: row.try_get("payload_version")?,
                destination: row.try_get("destination")?,
                aggregate: row.try_get("aggregate_type")?,
                ordered: row.try_get("ordered")?,
                requeue_horizon: Duration::from_micros(
                    row.try_get::<i64, _>("requeue_horizon")?.unsigned_abs(),
                ),
                sensitivity: row.try_get("sensitivity")?,
                schema: row.try_get("schema")?,
            })
        };
        let contracts: Result<_, sqlx::Error> = contracts.iter().map(contract).collect();
        Ok(contracts.map_err(Fault::from)?)
    }
}
