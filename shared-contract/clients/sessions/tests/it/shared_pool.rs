//! A shutdown can cancel a command anywhere. The application's pool must stay usable.
//!
//! One service (`Shop`) only saves commands. A second one runs them on the pool under test. The
//! command `place` inserts an order and appends its event.

use crate::client::Client;
use crate::database::SessionDatabase;
use crate::shop::{Shop, orders};
use countersign_sessions::Service;
use std::future::pending;
use testkit::cancellation::at_each_message;

#[tokio::test]
async fn a_cancelled_command_leaves_the_pool_clean() {
    let database = SessionDatabase::create().await;
    let admitting = Shop::idle(&database.name, |actor| actor).await;

    // `at_each_message` runs the closure repeatedly, and drops it at a later database message each
    // time. It asserts that the pool stays usable, and returns the number of cancellations.
    let cancelled = at_each_message(&database.owner.connect_options(), async |pool, attempt| {
        // Recovering the earlier attempts would add messages to this one.
        database.execute("DELETE FROM countersign.command_pending").await;
        let id = format!("c{attempt}");
        let mut client = Client::connect(admitting.server.address()).await;
        let no_fault = "";
        client.start(&id, "place", no_fault).await;

        let service = Service::with_pool(pool).actor(orders(pool)).build().unwrap();
        tokio::select! {
            () = service.run(pending()) => unreachable!("the service was not asked to stop"),
            outcome = client.outcome(&id) => assert_eq!(outcome["status"], "completed"),
        }
    })
    .await;
    // Guards against a helper that cancels nothing.
    assert!(cancelled >= 12, "{cancelled}");

    // Each completed command has its order and its event, and no cancelled one left either.
    let outcomes = database.count("countersign.command_update WHERE kind = 'COMPLETED'").await;
    assert_eq!(database.orders_and_events().await, (outcomes, outcomes));
    database.remove().await;
}
