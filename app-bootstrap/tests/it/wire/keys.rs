//! With `key = "aggregate-id"`, the record key decides an event's partition and order, even across
//! aggregate types. That still holds when `rebind` reassigns pending events to added partitions.

use super::{REASON, add_contract, configure, read, sql, wait_for, wait_until_delivered};
use crate::app::{PARTITIONS, TestApp};
use crate::inbox::topics::fixture::grow;
use sqlx::Executor as _;

/// An order and an appointment both have the id `7`, and therefore the same record key. Each may
/// use sequence 1 once, but the appointment's event is parked until the order's failed event is
/// skipped.
#[tokio::test(flavor = "multi_thread")]
async fn aggregates_that_share_a_key_share_its_order_but_not_their_sequences() {
    let app = TestApp::migrated().await;
    configure(&app, "format = \"payload\"\nkey = \"aggregate-id\"");
    add_contract(&app, "clinic.booked", "");
    app.prepare();

    // The order's payload is invalid. The appointment has the same id and sequence.
    sql(&app, "SELECT countersign.append('shop.order.placed', '7', '{}', 1, event_id => 'order')")
        .await;
    let appointment = "SELECT countersign.append('clinic.booked', '7', '{}', 1)";
    sql(&app, appointment).await;
    let duplicate = app.connect().await.execute(appointment).await.unwrap_err();
    assert_eq!(duplicate.as_database_error().unwrap().constraint(), Some("outbox_event_order"));

    let _relay = app.serve();
    wait_for(&app, "(SELECT count(*) = 2 FROM countersign.outbox_parked)").await;
    app.run(&[&["events", "skip", "order"][..], &REASON].concat());
    let record = read(&app, &app.topic, 1).remove(0);
    assert_eq!(record.header("event-type"), Some("clinic.booked"));

    record.assert_placed_by("7", PARTITIONS);
}

#[tokio::test(flavor = "multi_thread")]
async fn rebind_and_resend_follow_the_sent_key_to_added_partitions() {
    let app = TestApp::migrated().await;
    configure(&app, "format = \"payload\"\nkey = \"aggregate-id\"");
    add_contract(&app, "clinic.booked", "");
    app.prepare();

    // The partitioner, murmur2, hashes four bytes at a time, so the keys have every length modulo
    // four.
    let appends = "SELECT countersign.append('clinic.booked', repeat('é', n / 2) || repeat('k', n % 2), '{}', event_id => 'e-' || n) \
                     FROM generate_series(1, 40) AS n";
    sql(&app, appends).await;
    let partitions = 11;
    grow(&app, partitions).await;
    sql(&app, "SELECT countersign.rebind('shop-events', 100)").await;

    let _relay = app.serve();
    wait_until_delivered(&app).await;
    sql(&app, "SELECT countersign.resend(array_agg(position)) FROM countersign.outbox_event").await;

    // Each of the 40 events was sent twice.
    for record in read(&app, &app.topic, 80) {
        record.assert_placed_by(record.key.as_ref().unwrap(), partitions.try_into().unwrap());
    }
}
