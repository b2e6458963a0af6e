//! Decodes the golden envelopes and rejects invalid ones. Each golden vector has the arguments of
//! an append, and the envelope, hash, key and partition that they must produce.

use contracts::decode;
use domain_core::envelope::Envelope;
use domain_core::hashing::{PartitionKey, envelope_sha256};
use domain_core::identity::SYSTEM_SCOPE;
use domain_core::lane::partition_of;
use serde_json::Value;

fn golden() -> Vec<Value> {
    let text = include_str!("../../../../../shared-contract/golden/valid.json");
    let golden: Value = serde_json::from_str(text).expect("JSON");
    golden["vectors"].as_array().expect("vectors").clone()
}

#[test]
fn every_golden_envelope_is_read_and_keeps_its_payload() {
    let vectors = golden();
    assert!(vectors.len() > 20);
    for vector in vectors {
        let document = vector["envelope"].as_str().expect("a text");
        let event = decode(document.as_bytes())
            .unwrap_or_else(|error| panic!("{}: {error}", vector["name"]));
        let given = &vector["append"];
        assert_eq!(
            event.payload,
            given["payload"].as_str().expect("a text").trim_matches(['\r', '\n', '\t', ' '])
        );
        assert_eq!(event.event_id.as_str(), given["event_id"]);
        assert_eq!(event.aggregate.id().as_str(), given["aggregate_id"]);
        assert_eq!(event.order.sequence().value(), given["sequence"]);
    }
}

#[test]
fn the_encoder_in_rust_makes_the_golden_bytes() {
    for vector in golden() {
        let (name, given) = (&vector["name"], &vector["append"]);
        let text = |name: &str| given[name].as_str();
        let document = vector["envelope"].as_str().expect("a text");
        let stored = Envelope::read(document).expect("laid out as written");
        let event_id = text("event_id").expect("an event");
        let envelope = Envelope {
            event_id,
            aggregate_id: text("aggregate_id").expect("an aggregate").into(),
            sequence: given["sequence"].as_i64().expect("a sequence"),
            correlation_id: text("correlation_id").unwrap_or(event_id),
            causation_id: text("causation_id"),
            tenant_id: text("tenant_id"),
            payload: text("payload").expect("a payload"),
            // These come from the contract, or have another form in the arguments.
            ..stored
        };
        assert_eq!(envelope.write(), document, "{name}");

        let hash = envelope_sha256(document.as_bytes());
        assert_eq!(hash.to_hex(), vector["envelope_sha256"], "{name}");
        let key = PartitionKey::derive(
            envelope.tenant_id.unwrap_or(SYSTEM_SCOPE),
            envelope.destination,
            envelope.aggregate_type,
            &envelope.aggregate_id,
        );
        assert_eq!(key.as_str(), vector["key"], "{name}");

        // The partition counts for which the vectors were generated.
        let partitions = if envelope.destination == "shop-events" { 12 } else { 7 };
        assert_eq!(partition_of(key.as_bytes(), partitions), vector["partition"], "{name}");
    }
}

#[test]
fn names_each_invalid_member() {
    let document = golden()[0]["envelope"].as_str().expect("a text").to_owned();
    // Each case replaces some text of a valid envelope, and gives a part of the expected error.
    for (from, to, place) in [
        ("\"eventId\":\"019f", "\"eventId\":\" 019f", "/eventId"),
        ("\"eventId\":\"019f2d1c-7a6b-7c11-9d55-3f0e8a1b2c3d\"", "\"eventId\":null", "/eventId"),
        ("\"eventId\":", "\"eventid\":", "/eventid"),
        ("\"eventId\":", "\"event\u{200b}Id\":", "/eventId"),
        ("\"envelopeVersion\":1", "\"envelopeVersion\":2", "/envelopeVersion"),
        ("\"envelopeVersion\":1", "\"envelopeVersion\":\"1\"", "/envelopeVersion"),
        ("application/json", "text/json", "/contentType"),
        ("\"contractId\":\"shop.order.placed\"", "\"contractId\":\"shop\"", "/contractId"),
        ("\"payloadVersion\":1", "\"payloadVersion\":0", "/payloadVersion"),
        ("\"payloadVersion\":1", "\"payloadVersion\":2147483648", "/payloadVersion"),
        ("shop-events", "Shop-events", "/logicalDestination"),
        ("\"sequence\":17", "\"sequence\":-1", "/aggregate/sequence"),
        ("\"sequence\":17", "\"sequence\":-0", "/aggregate/sequence"),
        ("\"sequence\":17", "\"sequence\":17.0", "/aggregate/sequence"),
        ("\"sequence\":17", "\"sequence\":1e2", "/aggregate/sequence"),
        ("\"sequence\":17", "\"sequence\":\"17\"", "/aggregate/sequence"),
        ("\"sequence\":17", "\"sequence\":9007199254740993", "/aggregate/sequence"),
        ("\"sequence\":17", "\"sequence\":18446744073709551616", "/aggregate/sequence"),
        ("\"eventIndex\":0", "\"eventIndex\":2147483648", "/aggregate/eventIndex"),
        ("\"eventIndex\":0", "\"eventIndex\":0,\"more\":0", "/aggregate/more"),
        ("\"type\":\"order\",", "", "/aggregate/type"),
        ("\"id\":\"order-1\"", "\"id\":\"e\u{301}\"", "/aggregate/id"),
        ("\"id\":\"order-1\"", "\"id\":\"a\u{200b}\"", "/aggregate/id"),
        ("30.123Z\",\"cor", "30.123456Z\",\"cor", "/occurredAt"),
        ("30.123Z\",\"cor", "30.123+00:00\",\"cor", "/occurredAt"),
        ("30.123Z\",\"cor", "60.123Z\",\"cor", "/occurredAt"),
        ("\"occurredAt\":\"2026-07-28", "\"occurredAt\":\"2026-02-30", "/occurredAt"),
        ("\"occurredAt\":\"2026", "\"occurredAt\":\"0000", "/occurredAt"),
        ("\"occurredAt\":\"2026", "\"occurredAt\":\"+026", "/occurredAt"),
        ("\"correlationId\":\"019f", "\"correlationId\":\"019f ", "/correlationId"),
        ("\"contentType\"", "\"causationId\":null,\"contentType\"", "/causationId"),
        ("\"contentType\"", "\"tenantId\":\"System\",\"contentType\"", "/tenantId"),
        ("\"payload\":{", "\"payload\":[{", "not strict JSON"),
        ("\"payload\":", "\"payload\":{},\"payload\":", "twice"),
        ("\"quantity\":2", "\"quantity\":2,\"quantit\\u0079\":2", "twice"),
        ("{\"envelopeVersion\"", "[{\"envelopeVersion\"", "not strict JSON"),
        ("tea", "\\ud83d", "not strict JSON"),
        ("tea", "\\u0000", "U+0000"),
    ] {
        let changed = document.replacen(from, to, 1);
        assert_ne!(changed, document, "{from}");
        let refusal = decode(changed.as_bytes()).expect_err(to).to_string();
        assert!(refusal.contains(place), "{to}: {refusal}");
    }

    for (whole, rule) in
        [("[]", "object"), ("null", "object"), ("{}", "/payload"), ("{\"payload\":[]}", "/payload")]
    {
        let refusal = decode(whole.as_bytes()).expect_err(whole).to_string();
        assert!(refusal.contains(rule), "{refusal}");
    }

    for cut in 0..document.len() {
        assert!(decode(&document.as_bytes()[..cut]).is_err(), "cut at {cut}");
    }
}

#[test]
fn reports_all_errors_without_values() {
    let document = br#"{"payload":{},"eventId":"hunter 2","aggregate":{"id":" hunter2"},"tenantId":"hunter 2"}"#;
    let refusal = decode(document).expect_err("nearly nothing is right").0;
    // Seven members are missing at the top level and three in the aggregate; three are invalid.
    assert_eq!(refusal.len(), 13, "{refusal:#?}");
    assert!(!refusal.concat().contains("hunter"));
}
