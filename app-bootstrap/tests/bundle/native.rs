//! Every NATS server version must accept, unchanged, each stream and consumer configuration that
//! the offline `bundle check` accepts. Each case changes a valid configuration, and says whether
//! the checker should accept it.

use crate::plant::Plant;
use crate::server::{Nats, versions};
use outbound_contract_asyncapi::Options;
use serde_json::{Value, json};

use Verdict::{Accepted, Rejected};

/// What the checker should say about a configuration.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Verdict {
    Accepted,
    Rejected,
}

/// The streams and consumers of one contract, and whether the checker should accept them.
struct Case {
    name: &'static str,
    streams: Vec<Value>,
    /// Each consumer's stream name and configuration.
    consumers: Vec<(&'static str, Value)>,
    accepted: bool,
}

/// The configuration with the fields of `changes` replaced or added.
fn with(mut config: Value, changes: &Value) -> Value {
    for (field, value) in changes.as_object().unwrap() {
        config[field] = value.clone();
    }
    config
}

/// A valid stream `A`, with changes. JetStream's durations are in nanoseconds: it keeps messages
/// for an hour, and detects duplicates for a minute.
fn stream(changes: Value) -> Value {
    let config = json!({"name": "A", "subjects": ["a.*"], "retention": "limits", "storage": "file",
        "num_replicas": 1, "max_age": 3_600_000_000_000_u64, "max_msgs": 100, "max_bytes": 1_000_000,
        "discard": "new", "duplicate_window": 60_000_000_000_u64});
    with(config, &changes)
}

/// A valid consumer `c` of stream `A`, with changes. Its `ack_wait` is 30 seconds.
fn consumer(changes: Value) -> Value {
    let config = json!({"durable_name": "c", "filter_subject": "a.b", "ack_policy": "explicit",
        "deliver_policy": "all", "ack_wait": 30_000_000_000_u64, "max_deliver": 5, "max_ack_pending": 10,
        "replay_policy": "instant"});
    with(config, &changes)
}

/// A case with one stream for each item of `changes`, and no consumer.
fn streams(name: &'static str, verdict: Verdict, changes: impl IntoIterator<Item = Value>) -> Case {
    Case {
        name,
        streams: changes.into_iter().map(stream).collect(),
        consumers: Vec::new(),
        accepted: verdict == Accepted,
    }
}

/// A case with one stream, which has `stream_changes`, and one consumer of it for each item of
/// `changes`. `json!({})` changes nothing.
fn consumers(
    name: &'static str,
    verdict: Verdict,
    stream_changes: Value,
    changes: impl IntoIterator<Item = Value>,
) -> Case {
    let consumers = changes.into_iter().map(|changes| ("A", consumer(changes))).collect();
    Case { name, streams: vec![stream(stream_changes)], consumers, accepted: verdict == Accepted }
}

/// The boundary values are the server's: `duplicate_window` and `max_age` are at least 100 ms, the
/// window may not exceed the age, and a name has at most 255 bytes.
fn cases() -> Vec<Case> {
    let work_queue = || json!({"retention": "workqueue"});
    let name_of_length = |length| "n".repeat(length);

    vec![
        streams("as it is", Accepted, [json!({})]),
        streams("in memory, evicting", Accepted, [json!({"storage": "memory", "discard": "old"})]),
        streams("interest", Accepted, [json!({"retention": "interest"})]),
        streams("largest numbers", Accepted, [json!({"max_msgs": i64::MAX, "max_age": i64::MAX})]),
        streams("smallest numbers", Accepted, [json!({"max_msgs": 1, "max_bytes": 1})]),
        streams("no messages", Rejected, [json!({"max_msgs": 0})]),
        streams("unlimited messages", Rejected, [json!({"max_msgs": -1})]),
        streams("no age", Rejected, [json!({"max_age": 0})]),
        streams(
            "shortest window",
            Accepted,
            [json!({"duplicate_window": 100_000_000, "max_age": 100_000_000})],
        ),
        streams("shorter window", Rejected, [json!({"duplicate_window": 99_999_999})]),
        streams("no window", Rejected, [json!({"duplicate_window": 0})]),
        streams(
            "shorter age",
            Rejected,
            [json!({"duplicate_window": 99_999_999, "max_age": 99_999_999})],
        ),
        streams("window above age", Rejected, [json!({"duplicate_window": 3_600_000_000_001_u64})]),
        streams("two replicas", Rejected, [json!({"num_replicas": 2})]),
        streams("a float", Rejected, [json!({"max_bytes": 1e9})]),
        streams("a replica as float", Rejected, [json!({"num_replicas": 1.0})]),
        streams("a name with a dot", Rejected, [json!({"name": "A.B"})]),
        streams("a name with a space", Rejected, [json!({"name": "A B"})]),
        streams("a name with a slash", Rejected, [json!({"name": "A/B"})]),
        streams("a long name", Accepted, [json!({"name": name_of_length(128)})]),
        streams("a name too long", Rejected, [json!({"name": name_of_length(256)})]),
        streams("everything", Rejected, [json!({"subjects": [">"]})]),
        streams("a first wildcard", Rejected, [json!({"subjects": ["*.b"]})]),
        streams("the server's subjects", Rejected, [json!({"subjects": ["$JS.API.>"]})]),
        streams("an inbox", Accepted, [json!({"subjects": ["_INBOX.a.>"]})]),
        streams("an empty token", Rejected, [json!({"subjects": ["a..b"]})]),
        streams("an inner >", Rejected, [json!({"subjects": ["a.>.b"]})]),
        streams("a subject twice", Rejected, [json!({"subjects": ["a.b", "a.b"]})]),
        streams("subjects that overlap", Rejected, [json!({"subjects": ["a.*", "a.b"]})]),
        streams("subjects that do not", Accepted, [json!({"subjects": ["a.*", "a.b.>"]})]),
        streams(
            "streams that overlap",
            Rejected,
            [json!({}), json!({"name": "B", "subjects": ["*.b", "a.>"]})],
        ),
        streams(
            "streams that do not",
            Accepted,
            [json!({}), json!({"name": "B", "subjects": ["b.*"]})],
        ),
        streams("a native field more", Rejected, [json!({"max_msgs_per_subject": 1})]),
        streams("unknown retention", Rejected, [json!({"retention": "forever"})]),
        consumers("as it is", Accepted, json!({}), [json!({})]),
        consumers(
            "largest numbers",
            Accepted,
            json!({}),
            [json!({"ack_wait": i64::MAX, "max_deliver": i64::MAX, "max_ack_pending": i64::MAX})],
        ),
        consumers(
            "smallest numbers",
            Accepted,
            json!({}),
            [json!({"ack_wait": 1, "max_deliver": 1, "max_ack_pending": 1})],
        ),
        consumers("default by zero", Rejected, json!({}), [json!({"ack_wait": 0})]),
        consumers("unlimited by zero", Rejected, json!({}), [json!({"max_deliver": 0})]),
        consumers("pending by zero", Rejected, json!({}), [json!({"max_ack_pending": 0})]),
        consumers("a float", Rejected, json!({}), [json!({"max_deliver": 5.0})]),
        consumers("no acknowledgement", Rejected, json!({}), [json!({"ack_policy": "none"})]),
        consumers("a name with a dot", Rejected, json!({}), [json!({"durable_name": "c.d"})]),
        consumers("a name with a wildcard", Rejected, json!({}), [json!({"durable_name": "c*"})]),
        consumers(
            "a name too long",
            Rejected,
            json!({}),
            [json!({"durable_name": name_of_length(256)})],
        ),
        consumers("the whole stream", Accepted, json!({}), [json!({"filter_subject": "a.*"})]),
        consumers("the stream's one subject", Accepted, json!({"subjects": ["a.b"]}), [json!({})]),
        consumers("outside the stream", Rejected, json!({}), [json!({"filter_subject": "b.b"})]),
        consumers("more than the stream", Rejected, json!({}), [json!({"filter_subject": "a.>"})]),
        consumers(
            "two of the same",
            Accepted,
            json!({}),
            [json!({}), json!({"durable_name": "d"})],
        ),
        consumers("new messages", Accepted, json!({}), [json!({"deliver_policy": "new"})]),
        consumers(
            "new messages by interest",
            Accepted,
            json!({"retention": "interest"}),
            [json!({"deliver_policy": "new"})],
        ),
        consumers(
            "work queue",
            Accepted,
            work_queue(),
            [json!({}), json!({"durable_name": "d", "filter_subject": "a.c"})],
        ),
        consumers(
            "work queue, new messages",
            Rejected,
            work_queue(),
            [json!({"deliver_policy": "new"})],
        ),
        consumers(
            "work queue, overlapping",
            Rejected,
            work_queue(),
            [json!({}), json!({"durable_name": "d", "filter_subject": "a.*"})],
        ),
        consumers(
            "work queue, the same",
            Rejected,
            work_queue(),
            [json!({}), json!({"durable_name": "d"})],
        ),
        consumers(
            "one name, two filters",
            Rejected,
            json!({}),
            [json!({}), json!({"filter_subject": "a.c"})],
        ),
    ]
}

/// Whether the checker accepts the case. A rejection must have only `NATIVE_*` codes.
fn checker_accepts(case: &Case) -> bool {
    let plant = Plant::new();
    let resource_id = |number: usize| format!("s{number}");
    // `authority` says that the contract owns the resource. Every consumer reads the first stream.
    let owned = |config: &Value| json!({"authority": "contract", "config": config});
    let streams = case.streams.iter().enumerate();
    let streams: serde_json::Map<_, _> =
        streams.map(|(number, config)| (resource_id(number), owned(config))).collect();

    let consumers = case.consumers.iter().enumerate();
    let consumers: serde_json::Map<_, _> = consumers
        .map(|(number, (_, config))| {
            (resource_id(number), with(owned(config), &json!({"stream": "s0"})))
        })
        .collect();

    // The case becomes one more contract in a copy of the valid example bundle.
    let text = json!({"asyncapi": "3.1.0", "id": "urn:a", "info": {"title": "A", "version": "1.0.0"},
        "x-nats-contract": {"version": "0.2.0-draft",
            "deployment": {"binding": "here", "minimumServerVersion": "2.11.0"},
            "channels": {}, "operations": {}, "streams": streams, "consumers": consumers}});
    plant.edit(&["apart/asyncapi.yaml", &text.to_string()]);
    plant.lock().unwrap();

    match plant.check(&Options::default()) {
        Ok(_) => true,
        Err(findings) => {
            let is_native_code = |code: &str| code.starts_with("NATIVE_");
            assert!(
                findings.iter().all(|one| is_native_code(one.code.as_str())),
                "{}: {findings:#?}",
                case.name
            );
            false
        }
    }
}

/// Whether the server creates every stream and consumer without changing a field.
fn server_accepts(nats: &Nats, case: &Case) -> bool {
    let server_confirms = |subject: &str, name: &Value, body: &Value, config: &Value| {
        let name = name.as_str().unwrap();
        // The name is a token of the request's subject, so the server would not respond to these.
        if name.contains(['.', ' ']) {
            return false;
        }
        let answer = nats.answer(&format!("{subject}.{name}"), body);
        let mut fields = config.as_object().unwrap().iter();
        fields.all(|(field, value)| answer["config"].get(field) == Some(value))
    };

    let mut accepted = true;
    for config in &case.streams {
        accepted &= server_confirms("STREAM.CREATE", &config["name"], config, config);
    }

    for (stream, config) in &case.consumers {
        let subject = format!("CONSUMER.DURABLE.CREATE.{stream}");
        let body = json!({"stream_name": stream, "config": config, "action": "create"});
        accepted &= server_confirms(&subject, &config["durable_name"], &body, config);
    }

    // The next case uses the same names.
    for config in &case.streams {
        server_confirms("STREAM.DELETE", &config["name"], &json!({}), config);
    }
    accepted
}

#[test]
fn servers_accept_every_configuration_that_the_checker_accepts() {
    let cases = cases();
    let mut mismatches = Vec::new();
    let verdicts: Vec<bool> = cases.iter().map(checker_accepts).collect();
    for version in versions() {
        let nodes = 1;
        let nats = Nats::start(version, nodes);
        for (case, accepted) in cases.iter().zip(&verdicts) {
            // On a busy machine, a retried request can conflict with its own first attempt.
            let served = (0..3).any(|_| server_accepts(&nats, case));
            if *accepted != case.accepted || (*accepted && !served) {
                mismatches.push(format!(
                    "{} on {}: checked {accepted}, served {served}",
                    case.name, version.0
                ));
            }
        }
    }
    assert!(mismatches.is_empty(), "{}", mismatches.join("\n"));
}
