//! The conformance case for the [`Catalog`] port, which publishes contracts and destinations.

use application_core::relay::ports::{Catalog, Destination, Publication, PublishedContract};
use application_core::store::StoreError;
use application_core::wire::Formats;
use domain_core::identity::TenantMode;
use std::time::Duration;

/// Publishing is idempotent and atomic, and never changes a published version.
///
/// # Panics
/// If the catalog breaks one of these rules.
pub async fn publishes_atomically(catalog: &dyn Catalog) {
    let contract = |version| PublishedContract {
        name: "library.book.lent".to_owned(),
        version,
        destination: "library-events".to_owned(),
        aggregate: "book".to_owned(),
        ordered: true,
        requeue_horizon: Duration::from_hours(24),
        sensitivity: "internal".to_owned(),
        schema: r#"{"type":"object"}"#.to_owned(),
    };

    let mut publication = Publication {
        destinations: vec![Destination {
            name: "library-events".to_owned(),
            topic: "library.events".to_owned(),
            partitions: 3,
            maximum_payload_bytes: 10_000,
            tenants: TenantMode::Optional,
        }],
        contracts: vec![contract(1)],
        wait: Duration::from_secs(10),
        ..Publication::default()
    };

    // Publishing the same content again succeeds.
    for _ in 0..2 {
        catalog.publish(&publication, &Formats::default()).await.expect("published");
    }

    // An invalid contract fails the whole publication, so the valid version 2 is never stored.
    let changed = PublishedContract { schema: "{}".to_owned(), ..contract(1) };
    let misdirected = PublishedContract { destination: "nowhere".to_owned(), ..contract(3) };
    for invalid in [changed, misdirected] {
        publication.contracts = vec![contract(2), invalid];
        let result = catalog.publish(&publication, &Formats::default()).await;
        assert!(matches!(result, Err(StoreError::Refused { .. })), "{result:?}");
    }

    let mut published = catalog.contracts().await.expect("the contracts");
    published.retain(|one| one.name == "library.book.lent");
    assert_eq!(published, [contract(1)]);
}
