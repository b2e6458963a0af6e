//! A record that cannot be applied is held or dead-lettered, and never lost. A held record blocks
//! only its own key.
//!
//! `fixture.order("a", 2)` sends the event `a-2`, the second of the key `a`, and `mark_bad` makes
//! the handler fail for an event. `await_applied` takes the total number of applied events.

use crate::fixture::{ConsumerFixture, LIMIT, document, eventually};
use application_core::operator::ports::{Hold, OperatorAction, Refusal, ResumeRequest};
use domain_core::inbox::{Resume, TroubleClass};
use rdkafka::config::ClientConfig;
use rdkafka::consumer::{BaseConsumer, Consumer as _};
use rdkafka::message::{Headers as _, Message as _};
use rdkafka::topic_partition_list::{Offset, TopicPartitionList};
use shared_contract::header;
use std::collections::BTreeSet;

/// A poison record blocks only its key, across restarts, until an operator resolves it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn holds_a_poisoned_key_until_an_operator_acts() {
    let fixture = ConsumerFixture::new().await;
    fixture.mark_bad("a-2").await;
    for sequence in 1..=4 {
        for aggregate in ["a", "b", "c"] {
            fixture.order(aggregate, sequence);
        }
    }

    fixture.flush();
    let first = fixture.consume(fixture.configuration());
    // `a-1`, and four events each of `b` and `c`.
    fixture.await_applied(9).await;
    fixture.await_caught_up().await;
    first.stop().await;

    // The hold survives a restart, and new records are stored behind it.
    let restarted = fixture.consume(fixture.configuration());
    restarted.await_partitions(4).await;

    // Two rebalances move every partition to another member.
    let second = fixture.consume(fixture.configuration());
    second.await_partitions(2).await;
    restarted.stop().await;
    fixture.order("a", 5);
    fixture.order("b", 5);
    fixture.flush();
    fixture.await_applied(10).await;
    fixture.await_caught_up().await;

    let holds = fixture.holds().await;
    assert_eq!(holds.len(), 1);
    // `a-3` to `a-5` are blocked behind `a-2`.
    assert_eq!((holds[0].failure.class, holds[0].behind), (TroubleClass::HandlerFailed, 3));

    // Retried before the fix, the record is held again.
    fixture.resume(&holds[0], Resume::Retry).await;
    let again = eventually("held again", async || {
        let newer = |hold: &Hold| !hold.released && hold.row_version > holds[0].row_version;
        fixture.holds().await.into_iter().find(newer)
    })
    .await;

    // An action that names the earlier hold's version is refused.
    let stale = OperatorAction::Resume(ResumeRequest {
        record: again.record.clone(),
        row_version: holds[0].row_version,
        how: Resume::Skip,
    });
    let (operator, command_id) = ("ada", "stale");
    let skipped = fixture.perform(operator, command_id, &stale).await;
    assert_eq!(skipped, Err(Refusal::HeldAgain(again.row_version)));

    // After the fix, a retry applies `a-2` and the three events behind it.
    fixture.clear_bad().await;
    fixture.resume(&again, Resume::Retry).await;
    fixture.await_applied(14).await;
    fixture.assert_order().await;
    second.stop().await;
}

/// Each kind of invalid record is held with its own class, and an approved skip unblocks its key.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn classifies_each_kind_of_poison_record() {
    let fixture = ConsumerFixture::new().await;
    let good = r#"{"total":1}"#;
    fixture.order("known", 1);
    fixture.flush();
    let consumer = fixture.consume(fixture.configuration());
    fixture.await_applied(1).await;

    // `document` takes the key, the sequence, the payload version and the payload. The records are
    // not JSON, of an unknown version, against the schema, and a used id with another payload.
    let poison = [
        ("torn", b"\xff{".to_vec(), TroubleClass::Unreadable),
        ("later", document("later", 1, 9, good).into(), TroubleClass::UnknownContract),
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
        fixture.send(key, value);
        fixture.order(key, 2);
    }

    fixture.flush();
    fixture.await_holds(poison.len()).await;
    fixture.await_caught_up().await;
    let found: BTreeSet<_> = fixture.holds().await.iter().map(|hold| hold.failure.class).collect();
    assert_eq!(found, poison.iter().map(|(_, _, class)| *class).collect());

    for hold in fixture.holds().await {
        fixture.resume(&hold, Resume::Skip).await;
    }

    // `known-1`, and the valid event that followed each of the four poison records.
    fixture.await_applied(5).await;
    consumer.stop().await;
    assert!(fixture.holds().await.is_empty());
}

/// Other producers can send headers that are not valid database text, and keys too large for an
/// index.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn holds_records_with_binary_headers_or_huge_keys() {
    let fixture = ConsumerFixture::new().await;
    // 8,000 pseudo-random bytes, which PostgreSQL cannot compress to fit an index entry.
    let key: Vec<u8> =
        (0_u32..2_000).flat_map(|n| n.wrapping_mul(2_654_435_761).to_le_bytes()).collect();
    // Each record has a malformed value, and this key, header name and header value.
    fixture.send_malformed(&key, "id", b"a\0b");
    fixture.send_malformed(&key, "traceparent", b"\0");
    fixture.send_malformed(b"k", "id", &key);
    fixture.order("a", 1);
    fixture.flush();

    let consumer = fixture.consume(fixture.configuration());
    fixture.await_applied(1).await;
    fixture.await_caught_up().await;
    assert_eq!(fixture.holds().await.len(), 3);

    // Skipping a record also skips its duplicates.
    while let Some(hold) = fixture.holds().await.first() {
        fixture.resume(hold, Resume::Skip).await;
    }
    consumer.stop().await;
}

/// A failed record goes to the dead-letter topic, with the same id however often it is sent.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn dead_letter_id_is_stable() {
    let fixture = ConsumerFixture::new().await;
    let dead_letter_topic = format!("{}.dead", fixture.topic);
    fixture.create_topic(&dead_letter_topic, 1).await;
    fixture.mark_bad("a-1").await;
    fixture.order("a", 1);
    fixture.order("a", 2);
    fixture.flush();

    let mut configuration = fixture.configuration();
    configuration.dead_letter_topic = Some(dead_letter_topic.clone());
    let first = fixture.consume(configuration.clone());
    fixture.await_applied(1).await;
    fixture.await_caught_up().await;
    first.stop().await;

    // Simulate a crash right after the dead letter's acknowledgement: remove the row that records
    // it, and use a new group, which has no committed offset.
    sqlx::query("DELETE FROM countersign.inbox_decision").execute(&fixture.pool).await.unwrap();
    configuration.group = Some(format!("{}-again", fixture.topic));
    let second = fixture.consume(configuration);
    eventually("the same letter", async || {
        (second.status.progress().dead_letters == 1).then_some(())
    })
    .await;
    second.stop().await;
    assert!(fixture.holds().await.is_empty());

    let [original, repeated] = first_two_dead_letters(&fixture, &dead_letter_topic).await;
    assert_eq!(original, repeated, "one identity, and the same bytes");
    // These are the bytes that `fixture.order("a", 1)` sent.
    assert_eq!(original.value, document("a", 1, 2, r#"{"total":1.5}"#).as_bytes());
}

/// If the dead-letter topic is unavailable, the record is held rather than lost.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn holds_a_record_if_the_dead_letter_topic_is_missing() {
    let fixture = ConsumerFixture::new().await;
    fixture.send("a", b"torn");
    fixture.order("a", 2);
    fixture.flush();
    let mut configuration = fixture.configuration();
    configuration.dead_letter_topic = Some(format!("{}.missing", fixture.topic));
    configuration.connection.timeout = std::time::Duration::from_secs(1);

    let consumer = fixture.consume(configuration);
    consumer.await_problem("dead-letter topic").await;
    fixture.await_holds(1).await;
    consumer.stop().await;
}

/// If retention has deleted the next offset, the partition stalls and reports an incident instead
/// of skipping ahead.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn deleted_offsets_stall_the_partition_and_raise_an_incident() {
    let fixture = ConsumerFixture::new().await;
    fixture.order("a", 1);
    fixture.flush();

    let first = fixture.consume(fixture.configuration());
    fixture.await_applied(1).await;
    fixture.await_caught_up().await;
    first.stop().await;
    for sequence in 2..=9 {
        fixture.order("a", sequence);
    }

    fixture.flush();

    // Delete all but the last two of the unread records, as retention would.
    let offsets = fixture.committed_and_end_offsets().await;
    let (partition, (_, end)) = offsets.into_iter().find(|(_, (next, end))| next < end).unwrap();
    fixture.kafka().delete_before(partition, end - 2).await;
    let second = fixture.consume(fixture.configuration());
    second.await_problem("consumption is stalled").await;

    let incidents = second.status.topic_incidents();
    let codes: Vec<_> = incidents.iter().map(|incident| incident.code).collect();
    assert_eq!(codes, ["LOG_TRUNCATED"]);
    assert_eq!(fixture.count().await, 1);

    second.stop().await;
}

#[derive(Debug, PartialEq)]
struct DeadLetter {
    id: Vec<u8>,
    value: Vec<u8>,
}

async fn first_two_dead_letters(fixture: &ConsumerFixture, topic: &str) -> [DeadLetter; 2] {
    let mut config = ClientConfig::new();
    config.set("bootstrap.servers", &fixture.brokers).set("group.id", topic);
    let consumer: BaseConsumer = config.create().unwrap();
    let mut all = TopicPartitionList::new();
    all.add_partition_offset(topic, 0, Offset::Beginning).unwrap();
    consumer.assign(&all).unwrap();

    let read = move || {
        [(); 2].map(|()| {
            let letter = consumer.poll(LIMIT).unwrap().unwrap();
            let headers = letter.headers().unwrap();
            let id = headers.iter().find(|found| found.key == header::DEAD_LETTER_ID);
            DeadLetter {
                id: id.unwrap().value.unwrap().to_vec(),
                value: letter.payload().unwrap().to_vec(),
            }
        })
    };
    tokio::task::spawn_blocking(read).await.unwrap()
}
