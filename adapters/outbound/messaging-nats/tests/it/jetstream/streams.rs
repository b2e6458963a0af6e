//! The JetStream adapter rejects a stream whose settings can lose events, notices a recreated
//! stream, and reads one subject back as if it were a topic. `S0/s0` names stream `S0` and subject
//! `s0`, to which `publish` sends. `event(id, 0)` is an event without padding, whose ordering key
//! comes from the first character of its id.

use super::{binding, connect, event, lane, publish, settings, start};
use application_core::history::ports::topic_reader::{
    ReadFrom, TopicDescriber as _, TopicReadError, TopicReader as _,
};
use application_core::jobs::ports::TopicInspector as _;
use domain_core::failure::{Failure, FailureClass};
use outbound_messaging_nats::jetstream::{Binding, Probe, StreamReader};
use serde_json::{Value, json};
use std::sync::Arc;
use std::time::Duration;
use testkit::nats::{Nats, versions};
use testkit::stream::Stream;

const HOUR_NANOS: u64 = 3_600_000_000_000;

/// Checks a new stream against a binding, and returns the warning.
async fn probe_new_stream(
    nats: &Nats,
    binding: &Binding,
    config: Value,
) -> Result<Option<String>, Failure> {
    let (stream, destination) = (Stream(nats, "S0"), lane(0).destination);
    stream.create("s0", config);
    let bindings = [(destination.clone(), binding.clone())].into();
    let probe = Probe::run(&connect(nats).await, &bindings).await;
    stream.delete();
    Ok(probe.stream(&destination)?.warning.clone())
}

#[tokio::test(flavor = "multi_thread")]
async fn rejects_streams_that_can_drop_acknowledged_messages() {
    for version in versions() {
        let (nats, plain) = (Nats::start(version, 1), binding(0));
        assert_eq!(probe_new_stream(&nats, &plain, json!({})).await, Ok(None));

        // A binding states what a destination needs of its stream. The plain one needs messages of
        // 10,000 bytes. This one needs more than a single server with default limits offers.
        let strict = Binding {
            message_bytes: 2 << 20,
            minimum_retention: Some(Duration::from_hours(2)),
            minimum_replicas: Some(3),
            ..binding(0)
        };

        for (binding, config, expected) in [
            (&plain, json!({"subjects": ["s0.>"]}), "subjects do not include s0"),
            (&plain, json!({"storage": "memory"}), "storage is memory"),
            (&plain, json!({"retention": "interest"}), "retention is interest"),
            (&plain, json!({"retention": "workqueue"}), "retention is workqueue"),
            (&plain, json!({"no_ack": true}), "no_ack"),
            (&plain, json!({"max_msgs_per_subject": 1}), "max_msgs_per_subject"),
            (&plain, json!({"subject_transform": {"src": "s0", "dest": "t"}}), "subject_transform"),
            (&plain, json!({"max_msg_size": 9_999}), "max_msg_size is 9999"),
            (&strict, json!({}), "max_payload is 1048576"),
            (&strict, json!({}), "num_replicas is 1"),
            (&strict, json!({"max_age": HOUR_NANOS}), "max_age is 3600s"),
        ] {
            let failure = probe_new_stream(&nats, binding, config).await.unwrap_err();
            assert_eq!(failure.class, FailureClass::DestinationChanged);
            assert!(failure.reason.contains(expected), "{failure}");
        }

        // A limit that deletes old messages only causes a warning, which starts with its name.
        for (config, expected) in [
            (json!({"max_age": HOUR_NANOS}), Some("max_age")),
            (json!({"max_msgs": 10}), Some("max_msgs")),
            (json!({"max_msgs": 10, "discard": "new"}), None),
        ] {
            let warning = probe_new_stream(&nats, &plain, config).await.unwrap();
            assert_eq!(warning.as_deref().and_then(|text| text.split(' ').next()), expected);
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn only_recreation_changes_a_streams_identity() {
    for version in versions() {
        let nats = Nats::start(version, 1);
        let stream = Stream(&nats, "S0");
        stream.create("s0", json!({}));
        let broker = start(&nats, Arc::default()).await;
        let first = broker.identify("S0/s0").await.unwrap();
        stream.update(json!({"max_msgs": 5}));
        assert_eq!(broker.identify("S0/s0").await.unwrap(), first);

        stream.delete();
        assert_eq!(broker.identify("S0/s0").await, None);
        stream.create("s0", json!({}));
        assert!(first.change_to(&broker.identify("S0/s0").await.unwrap()).is_some());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn reads_one_subject_of_a_stream_with_gaps() {
    for version in versions() {
        let nats = Nats::start(version, 1);
        let stream = Stream(&nats, "S0");
        stream.create("s0", json!({"subjects": ["s0", "other"]}));
        let (broker, mut sequences) = (start(&nats, Arc::default()).await, Vec::new());

        // Another subject's messages and one deleted message leave gaps in the sequences. The
        // middle round exceeds the reader's batch of 1,000 records.
        for (round, count) in [1, 1_100, 3].into_iter().enumerate() {
            let events: Vec<_> =
                (0..count).map(|n| event(&format!("{}-{round}-{n}", n % 10), 0)).collect();
            sequences.extend(publish(&broker, &events).await.offsets);
            for _ in 0..40 {
                nats.request("other", "").unwrap();
            }
        }

        sequences.sort_unstable();
        assert_eq!(sequences.len(), 1_104);
        nats.answer("STREAM.MSG.DELETE.S0", &json!({"seq": sequences.remove(500)}));

        let reader = StreamReader::new(settings(&nats));
        let read = async |from| {
            let (mut cursor, mut records) = (reader.read("S0/s0", from).await.unwrap(), Vec::new());
            while let Some(batch) = cursor.next_batch().await.unwrap() {
                records.extend(batch);
            }
            records
        };
        let all = read(ReadFrom::Beginning).await;
        assert_eq!(Vec::from_iter(all.iter().map(|one| one.offset)), sequences);

        // A record has its event's key and stored JSON document.
        let first = event("0-0-0", 0);
        assert_eq!(all[0].key.as_deref(), Some(first.key.as_bytes()));
        assert_eq!(all[0].value, Some(first.envelope));

        // Read from the first message of the last round, by offset and by time, and then from an
        // hour later. Its index is 1,100: the earlier rounds sent 1,101, of which one was deleted.
        assert_eq!(read(ReadFrom::Offsets([(0, sequences[1_100])].into())).await, all[1_100..]);
        let time = all[1_100].timestamp;
        let since = all.iter().position(|one| one.timestamp >= time).unwrap();
        assert_eq!(read(ReadFrom::Time(time.unwrap())).await, all[since..]);
        assert!(read(ReadFrom::Time(time.unwrap() + 3_600_000)).await.is_empty());

        let missing = reader.describe("S1/s1").await;
        assert_eq!(missing, Err(TopicReadError::Missing("S1/s1".to_owned())));
    }
}
