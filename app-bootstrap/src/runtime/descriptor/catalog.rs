//! Reads the part of `countersign describe` that comes from the database: hashes of the contracts,
//! the revision of each destination's binding to its topic, and the authority.

use crate::release::evidence::digest;
use application_core::operator::ports::OperatorView as _;
use application_core::relay::ports::PublishedContract;
use application_core::store::StoreError;
use application_core::watchdog::Liveness;
use outbound_persistence_postgres::PostgresStore;
use serde::Serialize;
use serde_json::{Value, json};
use std::collections::BTreeMap;

/// Every field is null until the database has answered once.
#[derive(Debug, Clone, Default, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Catalog {
    contract_catalog_hash: Option<String>,
    schema_set_hash: Option<String>,
    destination_binding_revisions: Option<BTreeMap<String, i32>>,
    /// The outbox's random ID, which reveals neither host nor database name.
    transaction_resource_id: Option<String>,
    publication_epoch: Option<i64>,
    dispatch_authority: Option<&'static str>,
}

impl Catalog {
    pub(super) async fn read(store: &PostgresStore, job: &Liveness) -> Result<Self, StoreError> {
        // Only the epoch is needed, so the store may stop counting events at the first.
        let count_limit = 1;
        let epoch = job.call(store.outbox(count_limit)).await?.epoch;
        let contracts = job.call(store.contracts()).await?;
        Ok(Self {
            contract_catalog_hash: Some(hash(&contracts, definition)),
            schema_set_hash: Some(hash(&contracts, schema)),
            destination_binding_revisions: Some(job.call(store.binding_revisions()).await?),
            transaction_resource_id: Some(job.call(store.store_id()).await?),
            publication_epoch: Some(epoch.number),
            dispatch_authority: Some(epoch.authority.as_str()),
        })
    }
}

/// Hashes one aspect of each contract, regardless of row order.
fn hash(contracts: &[PublishedContract], aspect: fn(&PublishedContract) -> Value) -> String {
    let line = |contract| aspect(contract).to_string();
    let mut lines: Vec<_> = contracts.iter().map(line).collect();
    lines.sort();
    digest(lines.join("\n").as_bytes())
}

fn schema(contract: &PublishedContract) -> Value {
    json!([contract.name, contract.version, contract.schema])
}

fn definition(contract: &PublishedContract) -> Value {
    json!([
        schema(contract),
        contract.destination,
        contract.aggregate,
        contract.ordered,
        contract.requeue_horizon.as_secs(),
        contract.sensitivity,
    ])
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    #[test]
    fn hashes_follow_content_and_ignore_row_order() {
        let mut contracts = [1, 2].map(|version| PublishedContract {
            name: "shop.order.placed".into(),
            version,
            destination: "shop-events".into(),
            aggregate: "order".into(),
            ordered: true,
            requeue_horizon: Duration::from_secs(60),
            sensitivity: "internal".into(),
            schema: "{}".into(),
        });
        let (catalog, schemas) = (hash(&contracts, definition), hash(&contracts, schema));
        contracts.reverse();
        assert_eq!(hash(&contracts, definition), catalog);

        contracts[0].requeue_horizon *= 2;
        assert_ne!(hash(&contracts, definition), catalog);
        assert_eq!(hash(&contracts, schema), schemas);

        contracts[0].schema = "true".into();
        assert_ne!(hash(&contracts, schema), schemas);
    }
}
