//! The relay's view of the contracts that are published in a store.
//!
//! A published version never changes, so it is cached for good.
//! Its schema is compiled when the first payload is validated.

use crate::Contract;
use application_core::relay::ports::{Contracts, PublishedContract};
use application_core::store::StoreError;
use application_core::wire::InvalidPayload;
use futures_util::future::BoxFuture;
use shared_contract::findings::Findings;
use shared_contract::json;
use shared_contract::schema::Schema;
use std::collections::HashMap;
use std::sync::{Arc, OnceLock, PoisonError, RwLock};
use std::time::Duration;

impl From<&Contract> for PublishedContract {
    fn from(contract: &Contract) -> Self {
        Self {
            name: contract.id.to_string(),
            version: contract.version.value(),
            destination: contract.destination.to_string(),
            aggregate: contract.aggregate.to_string(),
            ordered: contract.ordered,
            requeue_horizon: contract.requeue_horizon,
            sensitivity: contract.sensitivity.as_str().to_owned(),
            schema: contract.schema.clone(),
        }
    }
}

/// Loads all published contracts.
pub type Source =
    Box<dyn Fn() -> BoxFuture<'static, Result<Vec<PublishedContract>, StoreError>> + Send + Sync>;

/// The published contracts.
pub struct Published {
    source: Source,
    /// By version and name, so that the relay looks one up without building a key.
    known: RwLock<HashMap<u32, HashMap<String, Arc<Known>>>>,
}

/// One cached contract version.
struct Known {
    /// How long after its append an event may be sent again.
    requeue_horizon: Duration,
    schema: String,
    compiled: OnceLock<Result<Schema, Findings>>,
}

impl Published {
    /// Starts empty. The relay refreshes it when it meets an unknown contract.
    pub fn new(source: Source) -> Self {
        Self { source, known: RwLock::default() }
    }

    /// Reads the contracts from a store's catalog.
    pub fn from_catalog(catalog: Arc<dyn application_core::relay::ports::Catalog>) -> Self {
        Self::new(Box::new(move || {
            let catalog = Arc::clone(&catalog);
            Box::pin(async move { catalog.contracts().await })
        }))
    }

    fn known(&self, contract_id: &str, version: u32) -> Option<Arc<Known>> {
        let known = self.known.read().unwrap_or_else(PoisonError::into_inner);
        known.get(&version)?.get(contract_id).cloned()
    }
}

#[async_trait::async_trait]
impl Contracts for Published {
    fn requeue_horizon(&self, contract_id: &str, version: u32) -> Option<Duration> {
        let known = self.known(contract_id, version)?;
        Some(known.requeue_horizon)
    }

    fn check(&self, contract_id: &str, version: u32, payload: &str) -> Result<(), InvalidPayload> {
        let known = self.known(contract_id, version).ok_or_else(|| {
            "this contract version is not published; run `countersign contracts publish`".to_owned()
        })?;
        let payload = json::read(payload.as_bytes(), json::MAXIMUM_DEPTH)
            .map_err(|error| error.to_string())?;
        let compiled = known.compiled.get_or_init(|| Schema::compile(&known.schema));
        let schema = compiled.as_ref().map_err(ToString::to_string)?;
        Ok(schema.check(&payload).map_err(|findings| findings.to_string())?)
    }

    async fn refresh(&self) -> Result<(), StoreError> {
        let published = (self.source)().await?;
        let mut known = self.known.write().unwrap_or_else(PoisonError::into_inner);
        for contract in published {
            let by_name = known.entry(contract.version).or_default();
            by_name.entry(contract.name).or_insert_with(|| {
                Arc::new(Known {
                    requeue_horizon: contract.requeue_horizon,
                    schema: contract.schema,
                    compiled: OnceLock::new(),
                })
            });
        }
        Ok(())
    }
}

impl std::fmt::Debug for Published {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Published")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::FutureExt;

    #[test]
    fn loads_contracts_on_refresh_and_validates_payloads() {
        let source = || {
            let contract = PublishedContract {
                name: "shop.order.placed".to_owned(),
                version: 1,
                destination: "shop-events".to_owned(),
                aggregate: "order".to_owned(),
                ordered: true,
                sensitivity: "internal".to_owned(),
                requeue_horizon: Duration::from_secs(60),
                schema:
                    r#"{"properties":{"total":{"type":"string"}},"additionalProperties":false}"#
                        .to_owned(),
            };
            async { Ok(vec![contract]) }.boxed()
        };
        let published = Published::new(Box::new(source));
        assert_eq!(published.requeue_horizon("shop.order.placed", 1), None);

        published.refresh().now_or_never().expect("at once").expect("refreshed");
        let horizon = published.requeue_horizon("shop.order.placed", 1).expect("known");
        assert_eq!(horizon, Duration::from_secs(60));
        assert_eq!(published.requeue_horizon("shop.order.placed", 2), None);

        let check = |payload| published.check("shop.order.placed", 1, payload);
        assert_eq!(check(r#"{"total":"1"}"#), Ok(()));
        for (payload, named) in [
            (r#"{"nonsense":"x"}"#, "nonsense"),
            (r#"{"total":"1","total":"1"}"#, "twice"),
            (r#"{"total":7}"#, "/total"),
        ] {
            let refusal = check(payload).expect_err(payload);
            assert!(refusal.0.contains(named), "{refusal}");
        }
    }
}
