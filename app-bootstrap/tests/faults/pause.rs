//! An aggregate's events stay in order when an operator pauses and unpauses it while more keep
//! arriving.

use crate::account::find_violations;
use crate::app::{TestApp, eventually};
use crate::chaos::UNSENT;
use crate::evidence::{committed_events, query_number, topic_records};
use crate::writers::{prepare, write};

/// Counts the events that are set aside behind a pause.
const PARKED: &str = "SELECT count(*) FROM countersign.outbox_parked";

#[tokio::test(flavor = "multi_thread")]
async fn resuming_an_aggregate_under_load_keeps_its_order() {
    let app = TestApp::ready().await;
    prepare(&app).await;
    let _relays = [app.serve(), app.serve()];
    let mut connection = app.connect().await;
    write(&mut connection, 1).await;

    // Every write of one event goes to the same aggregate, whose key is read here.
    let key = sqlx::query_scalar("SELECT partition_key_text FROM countersign.outbox_event");
    let key: String = key.fetch_one(&mut connection).await.unwrap();
    let (stop, mut stopped) = tokio::sync::oneshot::channel();
    let writer = tokio::spawn(async move {
        while stopped.try_recv().is_err() {
            write(&mut connection, 1).await;
            crate::pass(std::time::Duration::from_millis(1)).await;
        }
    });

    let until = async |query, number_is: fn(i64) -> bool| {
        eventually(query, async || number_is(query_number(&app, query).await).then_some(())).await;
    };

    let operate =
        |action| app.run(&["aggregates", action, &key, "--reference=INC-1", "--reason=a test"]);
    for _ in 0..2 {
        operate("pause");
        // More parked events than one release batch.
        until(PARKED, |parked| parked > 300).await;
        operate("unpause");
        until(PARKED, |parked| parked == 0).await;
    }

    stop.send(()).unwrap();
    writer.await.unwrap();
    until(UNSENT, |unsent| unsent == 0).await;
    assert_eq!(find_violations(&committed_events(&app).await, &topic_records(&app).await), [""; 0]);
}
