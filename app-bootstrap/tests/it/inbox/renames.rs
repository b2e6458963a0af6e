//! A subscription keeps its consumer group when the database's name in its URL changes. A restored
//! dump under another name takes a group of that name, and resumes at its checkpoints.
//!
//! A checkpoint is the offset that the database has stored for a partition. An event's sequence is
//! here its number in the outbox, from 1. `append(&app, prefix, n, k)` appends `n` events that
//! cycle through `k` aggregates, named `prefix-0`, `prefix-1` and so on.

use super::copies::{logical_copy, restore_dump};
use super::rust_consumer::{Revenue, configuration};
use super::topics::fixture::{
    audit_details, await_row_count, await_subscription, grow, query_column, run_audited,
};
use crate::app::{TestApp, eventually};
use crate::history::verify::use_least_privilege;
use crate::receiver::{Receiver, append};
use crate::wire::sql;
use countersign_consumer::Configuration;
use serde_json::json;
use std::sync::Arc;
use std::time::Duration;
use testkit::postgres;

/// Renames the database as an administrator does, and corrects the app's URL.
async fn rename(app: &mut TestApp, name: &str) {
    let server = postgres::server();
    let (_, former) = app.url.rsplit_once('/').unwrap();
    for statement in [
        format!("ALTER DATABASE {former} ALLOW_CONNECTIONS false"),
        format!(
            "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE datname = '{former}'"
        ),
        format!("ALTER DATABASE {former} RENAME TO {name}"),
        format!("ALTER DATABASE {name} ALLOW_CONNECTIONS true"),
    ] {
        postgres::execute(&server, &statement).await;
    }

    app.url = postgres::url(&server, name);
}

/// Renames the database, and corrects the URLs that [`use_least_privilege`] wrote in the profile.
async fn rename_in_profile(app: &mut TestApp) {
    let name = format!("{}_renamed", app.topic);
    rename(app, &name).await;
    app.edit(&format!("/{}\"", app.topic), &format!("/{name}\""));
}

/// Gives the database the name under which the app drops it.
async fn undo_rename(app: &mut TestApp) {
    rename(app, &app.topic.clone()).await;
}

/// Subscribes a receiver that rejects the event with sequence 1, which becomes a dead letter.
async fn subscribe(app: &TestApp) -> Arc<Receiver> {
    let dead_letters = format!("{}.dead", app.topic);
    app.create_topic(&dead_letters, 1).await;

    let receiver = Receiver::start(Duration::ZERO);
    receiver.answer_by_sequence(|sequence| if sequence == 1 { "422 Rejected" } else { "200 OK" });
    receiver.subscribe(app, "billing", &format!("dead-letter-topic = '{dead_letters}'"));
    receiver
}

/// Appends events to one order, waits until the subscription has finished `total` records, and
/// returns its group.
async fn deliver(app: &TestApp, events: usize, total: usize) -> String {
    append(app, "order", events, 1).await;
    await_row_count(app, &format!("inbox_partition WHERE next_offset = {total}"), 1).await;
    await_row_count(app, "inbox_hold", 0).await;
    query_column(app, "SELECT group_id FROM countersign.inbox_subscription").await.remove(0)
}

/// Deletes the subscription's memory of its dead letters, as it does itself some seconds after
/// Kafka has committed its offsets. Only those offsets then keep it from posting one again.
async fn forget_dead_letters(app: &TestApp) {
    sql(app, "DELETE FROM countersign.inbox_decision").await;
}

fn accepted_sequences(receiver: &Receiver) -> Vec<u64> {
    let requests = receiver.requests();
    requests.iter().filter(|request| request.accepted).map(|request| request.sequence).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_renamed_database_keeps_its_group() {
    let mut app = TestApp::ready().await;
    use_least_privilege(&app).await;
    let receiver = subscribe(&app).await;
    let serving = app.serve_fast();
    let group = deliver(&app, 3, 3).await;
    serving.stop().await;
    forget_dead_letters(&app).await;

    rename_in_profile(&mut app).await;
    receiver.answer(|_, _| "200 OK");
    let serving = app.serve_fast();
    let renamed_group = deliver(&app, 1, 4).await;

    assert_eq!(accepted_sequences(&receiver), [2, 3, 4]);
    assert_eq!(renamed_group, group);

    // After partitions are added, a handover waits until the subscription's group has read the old
    // ones. It would never end if it waited for a group under the new name.
    grow(&app, 7).await;
    await_row_count(&app, "outbox_handover", 0).await;

    serving.stop().await;
    undo_rename(&mut app).await;
}

/// The subscription's secret changes too, so that the reload replaces its consumer.
#[tokio::test(flavor = "multi_thread")]
async fn a_reloaded_url_keeps_the_group_and_each_webhook_arrives_once_in_order() {
    let mut app = TestApp::ready().await;
    use_least_privilege(&app).await;
    let receiver = subscribe(&app).await;
    let serving = app.serve_fast();
    let group = deliver(&app, 3, 3).await;
    forget_dead_letters(&app).await;
    receiver.answer(|_, _| "200 OK");

    rename_in_profile(&mut app).await;
    append(&app, "during", 60, 20).await;

    // Change the start of the signing secret.
    app.edit("MfKQ9r8G", "AAAA9r8G");
    serving.signal("-HUP");
    eventually("the new consumer has joined", async || {
        (serving.log().matches("partitions assigned").count() >= 2).then_some(())
    })
    .await;

    append(&app, "order", 1, 1).await;
    append(&app, "during", 40, 20).await;

    // All 104 events except the dead letter.
    receiver.accepts(103).await;
    let listed = await_subscription(&app, json!({"lag": 0})).await;

    receiver.assert_each_once_in_order();
    assert_eq!(accepted_sequences(&receiver).len(), 103);
    assert_eq!(listed["group"], group);

    serving.stop().await;
    undo_rename(&mut app).await;
}

/// The second restore finds the commits that the first one left in the copy's group.
#[tokio::test(flavor = "multi_thread")]
async fn a_restored_dump_takes_a_group_of_its_name_and_resumes_at_its_checkpoints() {
    let original = TestApp::ready().await;
    subscribe(&original).await;
    let serving = original.serve_fast();
    let former = deliver(&original, 3, 3).await;
    forget_dead_letters(&original).await;
    let copy = logical_copy(&original).await;
    deliver(&original, 1, 4).await;
    serving.stop().await;

    // Point the copy at the original's topic. Each app's database is named like its own topic.
    copy.edit(&format!("\"{}\"", copy.topic), &format!("\"{}\"", original.topic));
    let receiver = Receiver::start(Duration::ZERO);
    receiver.subscribe(&copy, "billing", "");
    let group = former.replace(&original.topic, &copy.topic);

    // A copy delivers nothing until it is claimed. It then posts only event 4, which followed the
    // dump.
    run_audited(&copy, "outbox claim --approval CHG-1");
    let serving = copy.serve_fast();
    await_row_count(&copy, "inbox_partition WHERE next_offset = 4", 1).await;
    serving.stop().await;
    assert_eq!(accepted_sequences(&receiver), [4]);
    assert_eq!(audit_details(&copy, "group_changed").await, [json!({"from": former, "to": group})]);

    // The original delivers events 5 and 6, and a newer dump replaces the copy.
    let serving = original.serve_fast();
    deliver(&original, 2, 6).await;
    serving.stop().await;
    sql(&copy, "DROP SCHEMA countersign CASCADE").await;
    restore_dump(&original, &copy);
    run_audited(&copy, "outbox claim --approval CHG-1");

    // Without its inbox rows, a record that is read again would be posted again.
    sql(&copy, "DELETE FROM countersign.inbox_consumption").await;
    let _serving = copy.serve_fast();
    assert_eq!(deliver(&copy, 1, 7).await, group);
    assert_eq!(accepted_sequences(&receiver), [4, 7]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rust_consumer_keeps_its_default_group_unless_it_names_one() {
    let mut app = TestApp::ready().await;
    let group_after_start = async |app: &TestApp, group: Option<&str>| {
        let group = group.map(str::to_owned);
        let consumer = Revenue::start(app, Configuration { group, ..configuration(app) });
        consumer.await_all_partitions().await;
        consumer.stop().await;
        query_column(app, "SELECT group_id FROM countersign.inbox_subscription").await.remove(0)
    };
    let default = format!("{}.revenue", app.topic);
    assert_eq!(group_after_start(&app, None).await, default);

    let name = format!("{}_renamed", app.topic);
    rename(&mut app, &name).await;
    assert_eq!(group_after_start(&app, None).await, default);

    // This one is spelled like a default.
    let explicit = format!("{name}.revenue");
    assert_eq!(group_after_start(&app, Some(&explicit)).await, explicit);
    undo_rename(&mut app).await;
}
