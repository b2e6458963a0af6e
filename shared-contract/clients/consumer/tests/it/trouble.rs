//! Records that cannot be applied.

use crate::scene::{LIMIT, Scene, document, eventually};
use application_core::operator::ports::{Hold, OperatorAction, Refusal, ResumeRequest};
use domain_core::inbox::{Resume, TroubleClass};
use rdkafka::config::ClientConfig;
use rdkafka::consumer::{BaseConsumer, Consumer as _};
use rdkafka::message::{Headers as _, Message as _};
use rdkafka::topic_partition_list::{Offset, TopicPartitionList};
use shared_contract::header;
use std::collections::BTreeSet;

/// A bad record holds its key alone, through restarts, until an operator decides.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_poisoned_key_is_held_until_an_operator_acts() {
    let scene = Scene::new().await;
    scene.mark_bad("a-2").await;
    for sequence in 1..=4 {
        for aggregate in ["a", "b", "c"] {
            scene.order(aggregate, sequence);
        }
    }
    scene.flush();
    let first = scene.consume(scene.configuration());
    scene.applied(9).await;
    scene.caught_up().await;
    first.stop().await;
    // Restarted, it is as it was, and what comes goes behind.
    let restarted = scene.consume(scene.configuration());
    restarted.owns(4).await;
    // Two rebalances move every partition to another member.
    let second = scene.consume(scene.configuration());
    second.owns(2).await;
    restarted.stop().await;
    scene.order("a", 5);
    scene.order("b", 5);
    scene.flush();
    scene.applied(10).await;
    scene.caught_up().await;
    let holds = scene.holds().await;
    assert_eq!(holds.len(), 1);
    assert_eq!(
        (holds[0].trouble.class, holds[0].behind),
        (TroubleClass::HandlerFailed, 3)
    );
    // Tried too early, it is held again.
    scene.resume(&holds[0], Resume::Retry).await;
    let again = eventually("held again", async || {
        let newer = |hold: &Hold| !hold.released && hold.row_version > holds[0].row_version;
        scene.holds().await.into_iter().find(newer)
    })
    .await;
    let stale = OperatorAction::Resume(ResumeRequest {
        record: again.record.clone(),
        row_version: holds[0].row_version,
        how: Resume::Skip,
    });
    let skipped = scene.perform("ada", "stale", &stale).await;
    assert_eq!(skipped, Err(Refusal::HeldAnew(again.row_version)));
    scene.mend().await;
    scene.resume(&again, Resume::Retry).await;
    scene.applied(14).await;
    scene.assert_order().await;
    second.stop().await;
}

/// Whatever is wrong with a record, it is held with its reason, and an approved skip leaves a gap.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_kind_of_poison_has_its_class() {
    let scene = Scene::new().await;
    let good = r#"{"total":1}"#;
    scene.order("known", 1);
    scene.flush();
    let consumer = scene.consume(scene.configuration());
    scene.applied(1).await;
    let poison = [
        ("torn", b"\xff{".to_vec(), TroubleClass::Unreadable),
        (
            "later",
            document("later", 1, 9, good).into(),
            TroubleClass::UnknownContract,
        ),
        (
            "schema",
            document("schema", 1, 2, r#"{"total":"x"}"#).into(),
            TroubleClass::InvalidPayload,
        ),
        (
            "known",
            document("known", 1, 2, r#"{"total":7}"#).into(),
            TroubleClass::IdentityCollision,
        ),
    ];
    for (key, value, _) in &poison {
        scene.send(key, value);
        scene.order(key, 2);
    }
    scene.flush();
    scene.held(poison.len()).await;
    scene.caught_up().await;
    let found: BTreeSet<_> = scene
        .holds()
        .await
        .iter()
        .map(|hold| hold.trouble.class)
        .collect();
    assert_eq!(found, poison.iter().map(|(_, _, class)| *class).collect());
    for hold in scene.holds().await {
        scene.resume(&hold, Resume::Skip).await;
    }
    scene.applied(5).await;
    consumer.stop().await;
    assert!(scene.holds().await.is_empty());
}

/// Bytes that no database takes as a text, and a key that no index takes, come from others' producers.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_foreign_record_is_held_like_any_other() {
    let scene = Scene::new().await;
    let key: Vec<u8> = (0_u32..2_000)
        .flat_map(|n| n.wrapping_mul(2_654_435_761).to_le_bytes())
        .collect();
    scene.foreign(&key, "id", b"a\0b");
    scene.foreign(&key, "traceparent", b"\0");
    scene.foreign(b"k", "id", &key);
    scene.order("a", 1);
    scene.flush();
    let consumer = scene.consume(scene.configuration());
    scene.applied(1).await;
    scene.caught_up().await;
    assert_eq!(scene.holds().await.len(), 3);
    // Equal records of one key go together.
    while let Some(hold) = scene.holds().await.first() {
        scene.resume(hold, Resume::Skip).await;
    }
    consumer.stop().await;
}

/// Where order does not matter a bad record goes to the dead-letter topic, under one identity however often.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_dead_letter_has_one_identity() {
    let scene = Scene::new().await;
    let letters = format!("{}.dead", scene.topic);
    scene.create_topic(&letters, 1).await;
    scene.mark_bad("a-1").await;
    scene.order("a", 1);
    scene.order("a", 2);
    scene.flush();
    let mut configuration = scene.configuration();
    configuration.dead_letter_topic = Some(letters.clone());
    let first = scene.consume(configuration.clone());
    scene.applied(1).await;
    scene.caught_up().await;
    first.stop().await;
    // As after a crash between the acknowledgement and the offset.
    configuration.group = Some(format!("{}-again", scene.topic));
    let second = scene.consume(configuration);
    eventually("the same letter", async || {
        (second.standing.progress().dead_letters == 1).then_some(())
    })
    .await;
    second.stop().await;
    assert!(scene.holds().await.is_empty());
    let [first, second] = two_letters(&scene, &letters).await;
    assert_eq!(first, second, "one identity, and the same bytes");
    assert_eq!(first.1, document("a", 1, 2, r#"{"total":1.5}"#).as_bytes());
}

/// A dead-letter topic that cannot be written to costs no record: it is held instead.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn without_its_dead_letter_topic_a_record_is_held() {
    let scene = Scene::new().await;
    scene.send("a", b"torn");
    scene.order("a", 2);
    scene.flush();
    let mut configuration = scene.configuration();
    configuration.dead_letter_topic = Some(format!("{}.missing", scene.topic));
    configuration.connection.timeout = std::time::Duration::from_secs(1);
    let consumer = scene.consume(configuration);
    consumer.says("dead-letter topic").await;
    scene.held(1).await;
    consumer.stop().await;
}

/// Where the topic has lost what comes next, nobody guesses: the partition stands still and says so.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lost_offsets_are_an_incident() {
    let scene = Scene::new().await;
    scene.order("a", 1);
    scene.flush();
    let first = scene.consume(scene.configuration());
    scene.applied(1).await;
    scene.caught_up().await;
    first.stop().await;
    for sequence in 2..=9 {
        scene.order("a", sequence);
    }
    scene.flush();
    let lag = scene.lag().await;
    let (partition, (_, end)) = lag.into_iter().find(|(_, (next, end))| next < end).unwrap();
    scene.kafka().delete_before(partition, end - 2).await;
    let second = scene.consume(scene.configuration());
    second.says("stands still").await;
    let reason = second.standing.stall_reasons().remove(0);
    assert!(reason.starts_with("consumption is stalled"), "{reason}");
    let incidents = second.standing.topic_incidents();
    let codes: Vec<_> = incidents.iter().map(|incident| incident.code).collect();
    assert_eq!(codes, ["LOG_TRUNCATED"]);
    assert_eq!(scene.count().await, 1);
    second.stop().await;
}

/// Identity and bytes of two records that lie in a topic of one partition.
async fn two_letters(scene: &Scene, topic: &str) -> [(Vec<u8>, Vec<u8>); 2] {
    let mut config = ClientConfig::new();
    config
        .set("bootstrap.servers", &scene.brokers)
        .set("group.id", topic);
    let consumer: BaseConsumer = config.create().unwrap();
    let mut all = TopicPartitionList::new();
    all.add_partition_offset(topic, 0, Offset::Beginning)
        .unwrap();
    consumer.assign(&all).unwrap();
    let read = move || {
        [(); 2].map(|()| {
            let letter = consumer.poll(LIMIT).unwrap().unwrap();
            let headers = letter.headers().unwrap();
            let id = headers
                .iter()
                .find(|found| found.key == header::DEAD_LETTER_ID);
            (
                id.unwrap().value.unwrap().to_vec(),
                letter.payload().unwrap().to_vec(),
            )
        })
    };
    tokio::task::spawn_blocking(read).await.unwrap()
}
