//! Order and partitioning when the record key is the aggregate id.

use super::{REASON, add_contract, configure, read, sql, wait_for, wait_until_delivered};
use crate::inbox::topics::fixture::grow;
use crate::scene::{PARTITIONS, Scene};
use sqlx::Executor as _;

#[tokio::test(flavor = "multi_thread")]
async fn aggregates_that_share_a_key_share_its_order_but_not_their_sequences() {
    let scene = Scene::migrated().await;
    configure(&scene, "format = \"payload\"\nkey = \"aggregate-id\"");
    add_contract(&scene, "clinic.booked", "");
    scene.prepare();
    // The order's payload is invalid. The appointment has the same id and sequence.
    sql(
        &scene,
        "SELECT countersign.append('shop.order.placed', '7', '{}', 1, event_id => 'order')",
    )
    .await;
    let appointment = "SELECT countersign.append('clinic.booked', '7', '{}', 1)";
    sql(&scene, appointment).await;
    let duplicate = scene
        .connect()
        .await
        .execute(appointment)
        .await
        .unwrap_err();
    assert_eq!(
        duplicate.as_database_error().unwrap().constraint(),
        Some("outbox_event_order")
    );

    let _relay = scene.serve();
    wait_for(
        &scene,
        "(SELECT count(*) = 2 FROM countersign.outbox_parked)",
    )
    .await;
    scene.run(&[&["events", "skip", "order"][..], &REASON].concat());
    let record = read(&scene, &scene.topic, 1).remove(0);
    assert_eq!(record.header("event-type"), Some("clinic.booked"));
    record.assert_placed_by("7", PARTITIONS);
}

#[tokio::test(flavor = "multi_thread")]
async fn rebind_and_resend_follow_the_sent_key_to_added_partitions() {
    let scene = Scene::migrated().await;
    configure(&scene, "format = \"payload\"\nkey = \"aggregate-id\"");
    add_contract(&scene, "clinic.booked", "");
    scene.prepare();
    // Keys of every length modulo four.
    let appends = "SELECT countersign.append('clinic.booked', repeat('é', n / 2) || repeat('k', n % 2), '{}', event_id => 'e-' || n) \
                     FROM generate_series(1, 40) AS n";
    sql(&scene, appends).await;
    grow(&scene, 11).await;
    sql(&scene, "SELECT countersign.rebind('shop-events', 100)").await;
    let _relay = scene.serve();
    wait_until_delivered(&scene).await;
    sql(
        &scene,
        "SELECT countersign.resend(array_agg(position)) FROM countersign.outbox_event",
    )
    .await;
    for record in read(&scene, &scene.topic, 80) {
        record.assert_placed_by(record.key.as_ref().unwrap(), 11);
    }
}
