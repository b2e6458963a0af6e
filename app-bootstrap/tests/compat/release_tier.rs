//! The last release's binary and clients must keep working on the current schema, as in a rolling
//! upgrade, and its client suites must pass with the current libraries.

use crate::app::{TestApp, eventually};
use crate::postgres::{column, execute, wait_for_sql_value};
use crate::release::released_binary;
use std::collections::BTreeMap;

/// One test per language, which runs the release's client suite with a function of `clients`.
macro_rules! client_suites {
    ($module:ident, $run:ident) => {
        mod $module {
            client_suites!($run; python_client_passes = "python", typescript_client_passes = "typescript",
                           java_client_passes = "java", go_client_passes = "go");
        }
    };
    ($run:ident; $($name:ident = $language:literal),+) => {
        $(#[test]
        fn $name() {
            crate::clients::$run(&crate::release::last_release(), $language);
        })+
    };
}

client_suites!(current_libraries, run_suite);
client_suites!(unchanged_libraries, run_unchanged_suite);

/// Many more than the topic has partitions, so that both relays have events to send.
const AGGREGATES: u64 = 60;

#[tokio::test(flavor = "multi_thread")]
async fn released_binary_relays_beside_the_current_one() {
    let (released, mut app) = (released_binary(), TestApp::new().await);
    app.binary = Some(released.clone());
    app.run(&["migrate"]);
    app.run(&["contracts", "publish"]);
    let mut old = Some(app.serve());

    // Each round appends one event to every aggregate, with the round's number as its `total`.
    let mut rounds = 0;
    let mut append_round = async |app: &TestApp| {
        rounds += 1;
        let append = format!(
            r#"SELECT countersign.append('shop.order.placed', 'order-' || n, '{{"customer": "Ada", "total": "{rounds}", "lines": []}}')
                 FROM generate_series(1, {AGGREGATES}) n"#
        );
        execute(app, &append).await;
    };

    let wait_until_drained = async |app: &TestApp| {
        wait_for_sql_value(app, "SELECT count(*)::text FROM countersign.outbox_waiting", "0").await
    };
    append_round(&app).await;
    wait_until_drained(&app).await;

    // The schema changes under the running release, and the current relay takes a share of its
    // lanes, which are the parts of the outbox that go to one partition each.
    append_round(&app).await;
    app.binary = None;
    app.run(&["migrate"]);
    app.run(&["contracts", "publish"]);

    let current = app.serve();

    // Both relays must send, as `outbox_window` shows with a row for each batch. Then the old one
    // stops while events are pending.
    for restarted in [false, true] {
        let since = column(&app, "SELECT now()::text").await.remove(0);
        let senders = format!(
            "SELECT count(DISTINCT w.worker)::text FROM countersign.outbox_worker w
               JOIN countersign.outbox_window b ON b.worker = w.number AND b.written_at > '{since}'"
        );
        eventually("both relays send a batch", async || {
            append_round(&app).await;
            (column(&app, &senders).await == ["2"]).then_some(())
        })
        .await;

        append_round(&app).await;
        assert_eq!(old.take().unwrap().stop().await, Some(0));

        // A release must also start on the current schema, as after a rollback.
        if !restarted {
            app.binary = Some(released.clone());
            old = Some(app.serve());
        }
    }

    append_round(&app).await;
    wait_until_drained(&app).await;
    assert_eq!(current.stop().await, Some(0));

    assert_each_round_once_in_order(&app, rounds).await;
}

/// Asserts that the topic has each aggregate's events of the rounds 1 to `rounds`, in that order.
async fn assert_each_round_once_in_order(app: &TestApp, rounds: u64) {
    let mut delivered = BTreeMap::<_, Vec<u64>>::new();
    for event in app.records(usize::try_from(rounds * AGGREGATES).unwrap()).await {
        let round = event["payload"]["total"].as_str().unwrap().parse().unwrap();
        delivered.entry(event["aggregate"]["id"].to_string()).or_default().push(round);
    }
    assert_eq!(delivered.len() as u64, AGGREGATES);

    for (aggregate, order) in delivered {
        assert_eq!(order, Vec::from_iter(1..=rounds), "{aggregate}");
    }
}
