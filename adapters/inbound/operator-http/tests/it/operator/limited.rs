//! A role that is limited to some destinations or tenants counts only the failed events that it can
//! list.

use super::database::with_database;
use crate::harness::{BASE, call, get};
use application_core::operator::{Principal, Reach};
use domain_core::permission::Permission;

#[tokio::test]
async fn the_status_has_only_the_failed_events_that_the_role_can_see() {
    with_database(async |database| {
        database.fail_event("e-1").await;
        let of_destination = |name: &str| {
            database.principal(Principal {
                destinations: Reach::Only([name.parse().unwrap()].into()),
                ..Principal::owner("grace".parse().unwrap())
            })
        };

        // The event is on hold for `shop-events`, and has no tenant, for which `system` stands.
        // `TROUBLE` is the problem code for failed events, and `/standing` is the outbox's status.
        for (router, failed) in [
            (of_destination("shop-events"), 1),
            (of_destination("customer-events"), 0),
            (database.role(&[Permission::Read], Some("system")), 1),
            (database.role(&[Permission::Read], Some("acme")), 0),
        ] {
            let (_, status) = call(&router, get(&format!("{BASE}/status"))).await;
            assert_eq!(status["problems"].to_string().contains("TROUBLE"), failed == 1, "{status}");
            let destinations = status["destinations"].as_array().unwrap().iter();
            assert_eq!(destinations.map(|it| it["failed"].as_u64().unwrap()).sum::<u64>(), failed);

            let (_, outbox) = call(&router, get(&format!("{BASE}/standing"))).await;
            assert_eq!([&outbox["held"], &outbox["aggregates"]], [failed; 2], "{outbox}");
        }
    })
    .await;
}
