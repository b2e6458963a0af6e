//! Background jobs run in every `serve` process, whatever else its profile enables.

use crate::EXIT_REJECTED;
use crate::app::{TestApp, eventually};

#[tokio::test(flavor = "multi_thread")]
async fn finishes_a_bulk_action_without_an_operator_endpoint() {
    let app = TestApp::ready().await;
    let mut database = app.connect().await;

    // The empty payloads violate the schema, so all 60 events fail.
    let invalid = "SELECT countersign.append('shop.order.placed', 'order-' || n, '{}') FROM generate_series(1, 60) n";
    sqlx::query(invalid).execute(&mut database).await.unwrap();

    let _relay = app.serve();
    eventually("all events have failed", async || {
        (app.run(&["--json", "events", "list"]).lines().count() == 60).then_some(())
    })
    .await;

    // A bulk skip needs a second operator, so this only saves its preview.
    let select =
        "events skip --all --key many --no-input --reference INC-1 --reason test --approval CHG-1";
    let preview = app.output(&select.split(' ').collect::<Vec<_>>());
    assert_eq!(preview.status.code(), Some(EXIT_REJECTED), "{preview:?}");

    // As if `bulk apply` had been killed right after starting the approved action.
    let start = "UPDATE countersign.outbox_bulk SET state = 'RUNNING', approver = 'bob', approval = 'bob', operator = 'ada', \
                 permission = 'outbox:disposition', reason_code = 'TEST', reason = 'test', reference = 'INC-1', \
                 paced_to = clock_timestamp()";
    sqlx::query(start).execute(&mut database).await.unwrap();
    eventually("serve has skipped them", async || {
        let applied = sqlx::query_scalar::<_, i64>("SELECT applied FROM countersign.outbox_bulk");
        (applied.fetch_one(&mut database).await.unwrap() == 60).then_some(())
    })
    .await;
}
