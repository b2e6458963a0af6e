//! The two destinations and three contracts that a store has before each conformance test.

use application_core::relay::ports::Contracts;
use application_core::store::StoreError;
use application_core::wire::InvalidPayload;
use std::time::Duration;

/// Each destination's name and partition count. A store with a single queue ignores the counts.
pub const DESTINATIONS: [(&str, i32); 2] = [("customer-events", 7), ("shop-events", 12)];

/// The requeue horizon of every contract here: how long after its append an event may be resent.
pub const HORIZON: Duration = Duration::from_secs(7 * 24 * 3600);

/// The sensitivity class of every contract here.
pub const SENSITIVITY: &str = "internal";

/// The database user that appends to the in-memory store.
pub const LOGIN: &str = "shop";

/// A published contract.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Contract {
    /// Its name.
    pub id: &'static str,
    /// Its version.
    pub version: u32,
    /// The destination of its events.
    pub destination: &'static str,
    /// The kind of aggregate.
    pub aggregate_type: &'static str,
    /// Whether the events of one aggregate are kept in order.
    pub ordered: bool,
    /// The payload's schema.
    pub schema: &'static str,
}

/// Every published contract.
pub const CONTRACTS: [Contract; 3] = [
    Contract {
        id: "shop.customer.tagged",
        version: 1,
        destination: "customer-events",
        aggregate_type: "customer",
        ordered: false,
        schema: r#"{"type":"object"}"#,
    },
    Contract {
        id: "shop.order.placed",
        version: 1,
        destination: "shop-events",
        aggregate_type: "order",
        ordered: true,
        schema: r#"{"type":"object"}"#,
    },
    Contract {
        id: "shop.order.placed",
        version: 2,
        destination: "shop-events",
        aggregate_type: "order",
        ordered: true,
        schema: r#"{"type":"object","required":["total"]}"#,
    },
];

/// The contract of a name and version, if it is published here.
pub fn contract(id: &str, version: u32) -> Option<&'static Contract> {
    CONTRACTS.iter().find(|contract| (contract.id, contract.version) == (id, version))
}

/// The relay's view of [`CONTRACTS`]. Payloads are not validated.
#[derive(Debug, Clone, Copy)]
pub struct FixtureContracts;

#[async_trait::async_trait]
impl Contracts for FixtureContracts {
    fn requeue_horizon(&self, contract_id: &str, version: u32) -> Option<Duration> {
        contract(contract_id, version).map(|_| HORIZON)
    }

    fn check(&self, _: &str, _: u32, _: &str) -> Result<(), InvalidPayload> {
        Ok(())
    }

    async fn refresh(&self) -> Result<(), StoreError> {
        Ok(())
    }
}
