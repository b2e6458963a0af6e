//! When the relay takes over another producer's topic, each key must stay in its partition.
//! `preflight` detects that producer's partitioner and names the matching setting. A default
//! that does not fit fails the first publication.

use super::{
    PAYLOAD, REASON, add_contract, assert_fails, configure, read, sql, wait_until_delivered,
};
use crate::app::{LIMIT, TestApp};
use crate::relay::append_rules::run_as;
use domain_core::lane::Partitioner;
use futures_util::future::join_all;
use rdkafka::producer::{FutureProducer, FutureRecord};
use std::collections::BTreeMap;

/// Writes one record for each of `keys` keys, with one of librdkafka's partitioners. Returns each
/// key's partition. The keys have characters of every UTF-8 length.
async fn fill(app: &TestApp, topic: &str, partitioner: &str, keys: u32) -> BTreeMap<String, i32> {
    let mut config = rdkafka::ClientConfig::new();
    let producer: FutureProducer = config
        .set("bootstrap.servers", &app.brokers)
        .set("partitioner", partitioner)
        .create()
        .unwrap();

    let send = async |number: u32| {
        let key = format!("{}{number}", ["order-", "ä", "주문", "🦀"][number as usize % 4]);
        let sent =
            producer.send(FutureRecord::to(topic).key(&key).payload(PAYLOAD), LIMIT).await.unwrap();
        (key, sent.partition)
    };
    join_all((0..keys).map(send)).await.into_iter().collect()
}

/// Fills a topic with librdkafka's partitioner `theirs`, follows the advice until the relay uses
/// `ours`, and asserts that no key changes its partition.
async fn assert_takes_over_from(theirs: &str, ours: Partitioner) {
    let app = TestApp::migrated().await;
    let topic = format!("{}.seven", app.topic);
    app.create_topic(&topic, 7).await;
    app.edit(&app.topic, &topic);

    let partitions = fill(&app, &topic, theirs, 1_000).await;
    let setting = format!("partitioner = \"{}\"", ours.as_str());
    let (_, preflight) = run_as(&app, "relay", &["preflight"]);
    for advice in ["shop-events.format", "key = \"aggregate-id\"", &setting] {
        assert!(preflight.contains(advice), "{preflight}");
    }

    add_contract(&app, "clinic.booked", "");
    let publish = || run_as(&app, "operator", &["contracts", "publish"]);

    // Each attempt to publish fails with the next missing setting.
    for (advice, remedy) in [
        ("shop-events.format", "format = \"payload\""),
        ("key = \"aggregate-id\"", "key = \"aggregate-id\""),
        (&setting, &setting),
    ] {
        let (succeeded, output) = publish();
        assert!(!succeeded && output.contains(advice), "{output}");
        configure(&app, remedy);
    }
    assert!(matches!(publish(), (true, output) if !output.contains("warning")));

    // Append one event for each of the other producer's keys.
    let append = "SELECT countersign.append('clinic.booked', key, '{}', event_id => 'e-' || n) FROM unnest($1) WITH ORDINALITY AS k (key, n)";
    sqlx::query(append)
        .bind(Vec::from_iter(partitions.keys().cloned()))
        .execute(&mut app.connect().await)
        .await
        .unwrap();

    // Requeued events must keep their partitions too.
    for action in ["hold", "requeue"] {
        app.run(
            &[&["events", action, "e-1", "e-2", "e-3", "e-4", "e-5", "e-6"][..], &REASON[..4]]
                .concat(),
        );
    }

    let _relay = app.serve();
    wait_until_delivered(&app).await;
    sql(&app, "SELECT countersign.resend(array_agg(position)) FROM countersign.outbox_event").await;

    // Each of the 1,000 keys has the other producer's record, the relay's and the resent one.
    for record in read(&app, &topic, 3_000) {
        let key = record.key.unwrap();
        assert_eq!(record.partition, partitions[&key], "{key}");
        assert_eq!(record.partition, ours.partition_of(key.as_bytes(), 7), "{key}");
    }

    // The partitioner cannot go back to its default now.
    app.edit(&setting, "");
    assert_fails(&app, &["contracts", "publish"], "while the destination has stored events");
}

#[tokio::test(flavor = "multi_thread")]
async fn crc32_keeps_the_partitions_of_librdkafka() {
    assert_takes_over_from("consistent_random", Partitioner::Crc32).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn fnv1a_keeps_the_partitions_of_librdkafka() {
    assert_takes_over_from("fnv1a", Partitioner::Fnv1a).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_explicit_setting_that_does_not_fit_is_only_a_warning() {
    let app = TestApp::migrated().await;
    fill(&app, &app.topic, "consistent_random", 60).await;
    configure(&app, "format = 'payload'\nkey = 'aggregate-id'\npartitioner = 'murmur2'");
    let (succeeded, output) = run_as(&app, "operator", &["contracts", "publish"]);
    assert!(succeeded && output.contains("partitioner = \"crc32\""), "{output}");
}

/// To *adopt* an application's own outbox table is to have the relay publish its rows. As in
/// Debezium's outbox router, `aggregatetype` selects the topic and `aggregateid` is the key.
#[tokio::test(flavor = "multi_thread")]
async fn an_adopted_table_keeps_its_partitioner() {
    let app = TestApp::ready().await;
    let topic = format!("{}.rows", app.topic);
    app.create_topic(&topic, 7).await;

    let partitions = fill(&app, &topic, "consistent_random", 40).await;
    sql(&app, "CREATE TABLE outbox (id uuid PRIMARY KEY, aggregatetype text NOT NULL, aggregateid text NOT NULL, payload jsonb)").await;
    app.run(&[
        "adopt",
        "plan",
        "outbox",
        "--set",
        "route.topic.replacement=${routedByValue}",
        "--topic",
        &topic,
        "--partitioner",
        "crc32",
    ]);

    let _relay = app.serve();
    app.run(&[&["adopt", "apply", "outbox"][..], &REASON].concat());
    let insert = sqlx::query("INSERT INTO outbox SELECT gen_random_uuid(), $1, unnest($2), '{}'");
    insert
        .bind(&topic)
        .bind(Vec::from_iter(partitions.keys().cloned()))
        .execute(&mut app.connect().await)
        .await
        .unwrap();

    // Each of the 40 keys has the other producer's record and the relay's.
    for record in read(&app, &topic, 80) {
        assert_eq!(record.partition, partitions[&record.key.unwrap()]);
    }
}
