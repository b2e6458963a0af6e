//! Decoding Protobuf's `Any`. Each body starts with its message index.

use crate::codec::Codec;
use application_core::wire::{Encoder as _, RegistrySchema, SchemaType};
use prost_reflect::prost::encoding::bytes;
use serde_json::{Value, json};

fn codec() -> Codec {
    let text = "syntax = 'proto3'; import 'google/protobuf/any.proto'; import 'google/protobuf/duration.proto';
        message A {
            google.protobuf.Any one = 1; repeated google.protobuf.Any list = 2; map<int32, A> map = 3; float weight = 4;
        }";
    Codec::compile(&RegistrySchema::new(SchemaType::Protobuf, text.to_owned())).unwrap()
}

/// The encoding of a length-delimited field.
fn field(number: u32, content: &[u8]) -> Vec<u8> {
    let mut encoded = Vec::new();
    bytes::encode(number, &content.to_vec(), &mut encoded);
    encoded
}

/// An `A` whose first field packs this message.
fn packing(url: &str, message: &[u8]) -> Vec<u8> {
    field(1, &[field(1, url.as_bytes()), field(2, message)].concat())
}

/// Decodes an `A`, after prepending its message index, which is the byte 0.
fn decode(message: &[u8]) -> Result<Value, String> {
    codec()
        .decode(&[&[0], message].concat())
        .map(|json| json.parse().unwrap())
        .map_err(|error| error.to_string())
}

#[test]
fn a_known_type_has_the_standard_mapping_in_every_position() {
    let url = |name| format!("type.googleapis.com/{name}");
    let duration = json!({"@type": url("google.protobuf.Duration"), "value": "90s"});
    let payload = json!({
        "one": {"@type": url("A"), "one": duration, "list": [], "map": {}, "weight": 0.1},
        "list": [duration, {"@type": url("google.protobuf.Any"), "value": duration}],
        "map": {"-1": {"list": [], "map": {}, "weight": 0.0}, "2": {"list": [duration], "map": {}, "weight": 0.0}},
        "weight": 0.0,
    });

    let mut body = Vec::new();
    codec().encode(&payload.to_string(), &mut body).unwrap();
    assert_eq!(decode(&body[1..]), Ok(payload));
}

#[test]
fn keeps_an_unknown_type_and_rejects_a_corrupt_known_one() {
    let nested = decode(&packing("x/A", &packing("x/Unknown", b"\xff"))).unwrap();
    assert_eq!(nested["one"]["one"], json!({"@type": "x/Unknown", "value": "/w=="}));
    assert_eq!(decode(&field(1, b"")).unwrap()["one"], json!({}));
    assert!(decode(&packing("x/A", b"\xff")).is_err());
}

#[test]
fn the_depth_limit_spans_nested_values() {
    let nest = |levels| decode(&(0..levels).fold(Vec::new(), |inner, _| packing("x/A", &inner)));
    // Each level is two messages, an `A` and an `Any`, so 32 reach the limit of 64.
    assert!(nest(31).is_ok());
    for levels in [32, 5_000] {
        assert_eq!(nest(levels).unwrap_err(), "it nests more than 64 levels");
    }
}

/// A receiver's inbox compares the bytes of a redelivered body.
#[test]
fn a_map_always_decodes_to_the_same_bytes() {
    let empty = json!({"list": [], "map": {}, "weight": 0.1});
    let map: Value = (0..20).map(|key| (key.to_string(), empty.clone())).collect();
    let plain = json!({"list": [], "map": map, "weight": 0.0});
    let mut packed = plain.clone();
    packed["@type"] = "type.googleapis.com/A".into();
    for payload in [plain, json!({"list": [packed], "map": {}, "weight": 0.0})] {
        let mut body = Vec::new();
        codec().encode(&payload.to_string(), &mut body).unwrap();
        assert_eq!(codec().decode(&body).unwrap(), codec().decode(&body).unwrap());
        assert_eq!(decode(&body[1..]), Ok(payload));
    }
}
