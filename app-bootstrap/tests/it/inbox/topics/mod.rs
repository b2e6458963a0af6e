//! A subscription reads a recreated topic from its start, and stops at a truncated log until an
//! operator intervenes. When partitions are added, the relay waits until the consumer groups have
//! read the old ones; this handover keeps each key's order.
//!
//! `app.append(0..5)` appends one event to each of the aggregates `order-0` to `order-4`. With
//! `repeat_n(1, n)` it appends `n` events to `order-1`. `billing.receives(n)` waits for `n` events
//! in total.

mod operation;
mod order;
mod recovery;

use crate::EXIT_REJECTED;
use crate::app::{LIMIT, Serving, TestApp, eventually};
use fixture::{
    Billing, REASON, RELAY_ONLY, audit_details, await_row_count, await_subscription, grow,
    query_column, recreate, run_audited,
};
use rdkafka::admin::AdminOptions;
use rdkafka::consumer::{BaseConsumer, CommitMode, Consumer as _};
use rdkafka::message::{Headers as _, Message as _};
use rdkafka::producer::{BaseProducer, BaseRecord, Producer as _};
use rdkafka::{ClientConfig, Offset, TopicPartitionList};
use serde_json::json;
use std::iter::repeat_n;
pub(crate) use testkit::service::billing as fixture;

/// A published destination. The product runs with its documented roles, not as the superuser.
async fn app(partitions: i32) -> TestApp {
    let app = TestApp::migrated().await;
    recreate(&app, partitions).await;
    app.prepare();

    let name = &app.topic;
    let users = format!(
        "CREATE ROLE {name}_relay LOGIN PASSWORD 'test' IN ROLE countersign_relay, countersign_consumer;
         CREATE ROLE {name}_operator LOGIN PASSWORD 'test' IN ROLE countersign_operator"
    );
    sqlx::raw_sql(sqlx::AssertSqlSafe(users)).execute(&mut app.connect().await).await.unwrap();

    let (_, server) = app.url.split_once('@').unwrap();
    app.edit("secret://env/DATABASE_URL", &format!("postgres://{name}_relay:test@{server}"));
    app.edit(
        "[kafka]",
        &format!("[operators]\ndatabase = \"postgres://{name}_operator:test@{server}\"\n\n[kafka]"),
    );
    app
}

fn client(app: &TestApp) -> ClientConfig {
    ClientConfig::new().set("bootstrap.servers", &app.brokers).clone()
}

fn offset_list(app: &TestApp, offset: i64) -> TopicPartitionList {
    let mut list = TopicPartitionList::new();
    list.add_partition_offset(&app.topic, 0, Offset::Offset(offset)).unwrap();
    list
}

/// Commits in partition 0 from outside the group, as Kafka's tools do.
async fn commit(app: &TestApp, group: &str, next: i64) {
    let tool: BaseConsumer = client(app).set("group.id", group).create().unwrap();
    eventually("the commit", async || tool.commit(&offset_list(app, next), CommitMode::Sync).ok())
        .await;
}

/// Delivers 5 events, then stops the subscription and relays 10 more.
/// Returns the relay and the group.
async fn fall_behind(app: &TestApp, billing: &Billing) -> (Serving, String) {
    let serving = app.serve();
    app.append(0..5).await;
    billing.receives(5).await;
    await_row_count(app, "inbox_partition WHERE next_offset = 5", 1).await;
    await_row_count(app, "outbox_topic", 1).await;
    serving.stop().await;
    let relay = app.serve_profile(RELAY_ONLY);
    app.append(5..15).await;
    await_row_count(app, "outbox_waiting", 0).await;
    (relay, await_subscription(app, json!({})).await["group"].as_str().unwrap().to_owned())
}

#[tokio::test(flavor = "multi_thread")]
async fn reads_a_recreated_topic_from_its_start() {
    let app = app(1).await;
    let billing = Billing::subscribe(&app, "").await;
    let serving = app.serve();
    app.append(repeat_n(1, 20)).await;
    billing.receives(20).await;
    let old = await_subscription(&app, json!({"state": "ACTIVE", "lag": 0})).await;

    // First the new log grows past the consumer's position, then it stays short of it.
    for (events, total) in [(50, 70), (3, 73)] {
        await_row_count(&app, "outbox_waiting", 0).await;
        recreate(&app, 1).await;
        app.append(repeat_n(1, events)).await;
        billing.receives(total).await;
    }

    billing.assert_order();
    let new = await_subscription(&app, json!({"state": "ACTIVE", "lag": 0})).await;
    let audit = audit_details(&app, "topic_recreated").await;
    assert_eq!(audit.len(), 2);
    assert_eq!(audit[0]["oldTopicId"], old["topicId"]);
    assert_eq!(audit[1]["topicId"], new["topicId"]);
    assert_ne!(old["topicId"], new["topicId"]);

    serving.logged("code=\"TOPIC_RECREATED\" subscription=\"billing\"").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn keeps_held_records_when_a_recreated_topic_reuses_their_offsets() {
    let app = app(1).await;
    let billing = Billing::subscribe(&app, "").await;
    billing.respond(|_| 422);
    let serving = app.serve();
    app.append(repeat_n(1, 5)).await;
    let old = await_subscription(&app, json!({"held": 1, "stored": 5, "lag": 5})).await;
    serving.stop().await;

    recreate(&app, 1).await;
    let _serving = app.serve();
    app.append(repeat_n(1, 8)).await;
    await_subscription(&app, json!({"held": 1, "stored": 13, "lag": 13})).await;
    let origins = "SELECT original_topic_id FROM countersign.inbox_hold WHERE original_offset < 5";
    assert_eq!(query_column(&app, origins).await, [old["topicId"].as_str().unwrap(); 5]);

    billing.respond(|_| 200);
    let held = app.run(&["inbox", "list"]);
    let (record, _) = held.split_once(' ').unwrap();
    let attempts = run_audited(&app, &format!("inbox attempts {record}"));
    assert!(attempts.contains("  422  ") && attempts.contains("billing body"), "{attempts}");

    run_audited(&app, &format!("inbox retry {record}"));
    billing.receives(13).await;
    billing.assert_order();
    await_row_count(&app, "inbox_hold", 0).await;
}

/// Ten unread events are lost with the old topic, and the database gives them to the subscription.
/// The group's offset 5 belongs to the old topic, so the subscription must ignore it and deliver all
/// eight events of the new one.
#[tokio::test(flavor = "multi_thread")]
async fn gets_events_lost_with_a_topic_and_ignores_a_stale_commit() {
    let app = app(1).await;
    let billing = Billing::subscribe(&app, "").await;
    let (_relay, group) = fall_behind(&app, &billing).await;
    recreate(&app, 1).await;
    await_row_count(&app, "outbox_fence", 1).await;
    run_audited(&app, "outbox unpause --destination shop-events");
    app.append(15..23).await;
    await_row_count(&app, "outbox_waiting", 0).await;
    commit(&app, &group, 5).await;

    let _serving = app.serve_fast();
    billing.receives(23).await;
}

/// Both invalid records have the same content and offset 0, but in different topics of one name, so
/// their dead letters need different ids. The replay is cancelled because its offsets refer to the
/// old topic.
#[tokio::test(flavor = "multi_thread")]
async fn recreation_cancels_replays_and_changes_dead_letter_ids() {
    let app = app(1).await;
    let letters = format!("{}.dead", app.topic);
    app.create_topic(&letters, 1).await;
    Billing::subscribe(&app, &format!("dead-letter-topic = \"{letters}\"")).await;

    let _serving = app.serve();
    let reader = crate::app::consumer(&app.brokers, &letters, 1);
    let dead_letter_id = async || {
        let producer: BaseProducer = client(&app).create().unwrap();
        producer.send(BaseRecord::to(&app.topic).key("k").payload("not an event")).unwrap();
        producer.flush(LIMIT).unwrap();
        let letter = eventually("a dead letter", async || {
            Some(reader.poll(std::time::Duration::ZERO)?.ok()?.detach())
        })
        .await;
        let id = letter.headers().unwrap().iter().find(|header| header.key == "dead-letter-id");
        id.unwrap().value.unwrap().to_vec()
    };
    let first = dead_letter_id().await;
    run_audited(&app, &format!("replay count billing --topic {}", app.topic));
    await_row_count(&app, "inbox_replay WHERE matched = 1 AND topic_id IS NOT NULL", 1).await;

    recreate(&app, 1).await;
    assert_ne!(dead_letter_id().await, first);
    assert!(app.run(&["replay", "list"]).contains("CANCELLED"));
}

/// The subscription is at offset 5 when the records before 12 are deleted. Its consumer group is
/// deleted too, so only the checkpoint in the database reveals the gap. A reset accepts the loss
/// and delivers the remaining three records.
#[tokio::test(flavor = "multi_thread")]
async fn stops_at_a_truncated_log_until_reset_even_if_the_commit_expired() {
    let app = app(1).await;
    let billing = Billing::subscribe(&app, "").await;
    let (_relay, group) = fall_behind(&app, &billing).await;
    let reset = [&["subscriptions", "reset", "billing"][..], &REASON].concat();
    assert_eq!(app.output(&reset).status.code(), Some(EXIT_REJECTED), "nothing is stopped yet");

    app.kafka().delete_before(0, 12).await;
    let (admin, options) = (app.admin(), AdminOptions::new());
    eventually("the group is deleted", async || {
        admin.delete_groups(&[&group], &options).await.ok()?.remove(0).ok()
    })
    .await;

    let serving = app.serve();
    await_subscription(&app, json!({"state": "LOG_TRUNCATED", "lag": 10})).await;
    serving.logged("LOG_TRUNCATED").await;
    assert_eq!(billing.ids().len(), 5);

    app.run(&reset);
    billing.receives(8).await;
    await_subscription(&app, json!({"state": "ACTIVE", "lag": 0})).await;
    assert_eq!(
        audit_details(&app, "reset_subscription").await[0]["topics"][0]["truncated"][0]["nextOffset"],
        5
    );
}

/// The group's offset is set to 17 in a log of 15 records, which looks like a log that lost its
/// end. The subscription must stay stopped when the log grows to 20, because it would otherwise
/// skip records. Moving the offset back to 5 resumes it.
#[tokio::test(flavor = "multi_thread")]
async fn stays_stopped_when_a_short_log_regrows_and_audits_a_moved_offset() {
    let app = app(1).await;
    let billing = Billing::subscribe(&app, "").await;
    let (_relay, group) = fall_behind(&app, &billing).await;
    commit(&app, &group, 17).await;
    let serving = app.serve();
    await_row_count(&app, "inbox_partition WHERE truncated AND next_offset = 17", 1).await;
    serving.stop().await;

    app.append(15..20).await;
    let serving = app.serve();
    await_subscription(&app, json!({"state": "LOG_TRUNCATED", "lag": 3})).await;
    serving.stop().await;
    assert_eq!(billing.ids().len(), 5);

    commit(&app, &group, 5).await;
    let _serving = app.serve();
    billing.receives(20).await;
    assert_eq!(
        audit_details(&app, "offset_moved").await,
        [json!({"topic": app.topic, "partition": 0, "from": 17, "to": 5})]
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn keeps_order_when_partitions_are_added() {
    let app = app(2).await;
    let billing = Billing::subscribe(&app, "").await;
    let relay = app.serve_profile(RELAY_ONLY);
    app.append((0..20).cycle().take(100)).await;
    grow(&app, 6).await;
    app.append((0..20).cycle().take(100)).await;
    relay.logged("HANDOVER_WAITS").await;

    // The second hundred stay pending until the subscription has read the first.
    await_row_count(&app, "outbox_waiting", 100).await;

    let _serving = app.serve();
    billing.receives(200).await;
    // A running subscription finds the partitions long before librdkafka's default refresh of 300
    // seconds.
    grow(&app, 12).await;
    app.append(0..20).await;
    billing.receives(220).await;
    billing.assert_order();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_deploy_ignores_added_partitions_and_their_use_is_refused_while_an_unlisted_group_lags() {
    let app = app(1).await;
    let _relay = app.serve();
    // Runs `contracts publish`, and asserts how many partitions the destination then uses. Returns
    // whether it succeeded, and its messages.
    let publish_expecting_partitions = async |arguments: &[&str], partitions: &str| {
        let output = app.output(&[&["contracts", "publish"], arguments].concat());
        let bound = "SELECT partitions::text FROM countersign.outbox_destination";
        assert_eq!(fixture::query_column(&app, bound).await, [partitions]);
        (output.status.success(), String::from_utf8(output.stderr).unwrap())
    };

    // Nothing has been sent, so no key can move.
    app.kafka().grow(2).await;
    let (succeeded, _) = publish_expecting_partitions(&[], "2").await;
    assert!(succeeded);

    // A consumer group that the profile does not list has read only one record.
    app.append(0..20).await;
    await_row_count(&app, "outbox_waiting", 0).await;
    commit(&app, &app.topic, 1).await;

    app.kafka().grow(3).await;
    let (succeeded, notice) = publish_expecting_partitions(&[], "2").await;
    assert!(succeeded && notice.contains("only 2 of the 3 partitions"), "{notice}");
    assert!(notice.contains("Other producers now place the same keys differently"), "{notice}");

    let (succeeded, refusal) = publish_expecting_partitions(&["--use-added-partitions"], "2").await;
    assert!(!succeeded && refusal.contains(&format!("old ones: {}.", app.topic)), "{refusal}");

    // Delivery does not wait for the group.
    let options = ["--use-added-partitions", "--ignore-lagging-groups"];
    let (succeeded, _) = publish_expecting_partitions(&options, "3").await;
    assert!(succeeded);
    app.append(0..20).await;
    await_row_count(&app, "outbox_waiting", 0).await;
}

/// `consumer-groups` names a group outside Countersign that handovers must wait for. Partitions are
/// added twice, which splits the events into runs of four, three and two. The group's commit
/// releases the second run, and `force-handover` releases the third.
#[tokio::test(flavor = "multi_thread")]
async fn waits_for_a_declared_group_until_it_commits_or_the_handover_is_forced() {
    let app = app(1).await;
    app.edit(
        "[destinations.shop-events]",
        &format!("[destinations.shop-events]\nconsumer-groups = [\"{}\"]", app.topic),
    );

    let _relay = app.serve();
    let waits_for = async |text: &str| {
        eventually(text, async || {
            app.described().first()?["reasons"].to_string().contains(text).then_some(())
        })
        .await;
    };
    app.append(0..4).await;

    // If nothing had been sent yet, publishing would move these events to the new partitions.
    await_row_count(&app, "outbox_waiting", 0).await;
    grow(&app, 2).await;
    app.append(0..3).await;
    grow(&app, 3).await;
    app.append(0..2).await;
    waits_for("has 4 records left").await;
    await_row_count(&app, "outbox_waiting", 5).await;

    commit(&app, &app.topic, 4).await;
    waits_for("has 3 records left").await;
    await_row_count(&app, "outbox_waiting", 2).await;

    run_audited(&app, "subscriptions force-handover shop-events");
    await_row_count(&app, "outbox_waiting", 0).await;
    assert_eq!(
        audit_details(&app, "force_handover").await[0]["handovers"][0]["groups"],
        json!([app.topic])
    );
}
