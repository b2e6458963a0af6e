//! The codecs must handle the unusual schemas that Confluent's serializers and Kafka Connect
//! register. Bodies are written in hexadecimal.
//!
//! A `Case` is a compiled schema with its *contract*, the JSON Schema that is derived from it, and
//! a generated example payload.

use super::{Case, bytes};
use crate::{read_avro, read_protobuf};
use application_core::wire::{RegistrySchema, SchemaType};
use serde_json::{Value, json};

fn avro(schema: &Value) -> Case {
    Case::of(RegistrySchema::new(SchemaType::Avro, schema.to_string()))
}

/// An Avro record with this one field, named `v`.
fn record(field: &Value) -> Value {
    let mut field = field.clone();
    field["name"] = "v".into();
    json!({"type": "record", "name": "Row", "fields": [field]})
}

fn decimal(precision: &Value, scale: &Value) -> Value {
    json!({"type": "bytes", "logicalType": "decimal", "precision": precision, "scale": scale})
}

fn protobuf(text: &str) -> Case {
    let text = format!("syntax = 'proto3'; {text}");
    Case::of(RegistrySchema::new(SchemaType::Protobuf, text))
}

#[test]
fn a_decimal_has_its_value_with_any_spelling_of_its_scale() {
    // `027b` is one byte with the unscaled value 123. `inexact` does not fit the scale.
    for (scale, value, inexact) in [
        (json!(-2), "12300", "12301"),
        (json!("-2"), "12300", "123"),
        (json!("2"), "1.23", "1.234"),
        (json!(2.0), "1.23", "1.234"),
    ] {
        let case = avro(&record(&json!({"type": decimal(&json!(5), &scale)})));
        assert_eq!(case.decode(&bytes("027b")), Ok(json!({"v": value})));
        assert_eq!(case.encode(&json!({"v": value})), Ok(bytes("027b")));
        assert_eq!(case.encode(&json!({"v": "0"})), Ok(bytes("0200")));
        case.encode(&json!({"v": inexact})).unwrap_err();
        case.encode(&case.example).unwrap();
    }
}

#[test]
fn a_record_can_have_the_name_of_a_keyword() {
    for name in ["record", "array", "union"] {
        let home = json!({"type": "record", "name": "home", "fields": [{"name": "city", "type": "string"}]});
        let case = avro(&json!({"type": "record", "name": name, "fields": [
            {"name": "home", "type": ["null", home]},
            {"name": "tags", "type": {"type": "array", "items": "int"}},
        ]}));
        let (payload, body) = (json!({"home": {"city": "a"}, "tags": [1]}), bytes("020261 020200"));
        assert_eq!(case.decode(&body), Ok(payload.clone()), "{name}");
        assert_eq!(case.encode(&payload), Ok(body), "{name}");
    }
}

#[test]
fn reads_a_decimals_zero_default() {
    let case = avro(&record(&json!({"type": decimal(&json!(9), &json!(2)), "default": "\0"})));
    assert_eq!(case.decode(&bytes("027b")), Ok(json!({"v": "1.23"})));
    assert_eq!(case.encode(&json!({})), Ok(bytes("0200")));
}

#[test]
fn reads_an_avro_file_with_comments() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("row.avsc");
    let schema = record(&json!({"type": "string", "default": "\"/* a */ // b"}));
    std::fs::write(&file, format!("/* licence \"\n*/ // note\n{schema} // end")).unwrap();
    let stored = read_avro(&[file], None).unwrap().schema;
    assert_eq!(serde_json::from_str::<Value>(&stored).unwrap(), schema);
}

/// `Case::encode` asserts that the contract and the encoder agree.
#[test]
fn a_contract_rejects_what_the_encoder_cannot_write() {
    // A default that does not fit its type leaves the field required.
    avro(&record(&json!({"type": "string", "default": null}))).encode(&json!({})).unwrap_err();

    // 64 bits of nanoseconds hold the years 1678 to 2261, and 29 February needs a leap year.
    let nanos = avro(&record(&json!({"type": {"type": "long", "logicalType": "timestamp-nanos"}})));
    for (time, fits) in [
        ("9999-12-31T00:00:00Z", false),
        ("1600-01-01T00:00:00Z", false),
        ("2026-02-29T00:00:00Z", false),
        ("2100-02-29T00:00:00Z", false),
        ("2000-02-29T00:00:00Z", true),
        ("2261-12-31T23:59:59-23:59", true),
        ("1678-01-01T00:00:00+23:59", true),
    ] {
        assert_eq!(nanos.encode(&json!({"v": time})).is_ok(), fits, "{time}");
    }

    // Two bytes hold any four digits, although the precision claims nine.
    let fixed =
        json!({"type": "fixed", "name": "F", "size": 2, "logicalType": "decimal", "precision": 9});
    let fixed = avro(&record(&json!({"type": fixed})));
    fixed.encode(&json!({"v": "9999"})).unwrap();
    fixed.encode(&json!({"v": "99999"})).unwrap_err();

    let case = protobuf(
        "message A { float f = 1; map<uint32, bool> u = 2; map<int32, bool> i = 3; int64 n = 4; }",
    );

    // Values just beyond and just within the bounds of a float, of map keys and of an int64.
    for (payload, fits) in [
        (json!({"f": 3.402_823_5e38}), false),
        (json!({"f": 3.402_823_4e38}), true),
        (json!({"u": {"-1": true}}), false),
        (json!({"u": {"4294967296": true}}), false),
        (json!({"u": {"4294967295": true, "0": true, "999999999": true}}), true),
        (json!({"i": {"2147483648": true}}), false),
        (json!({"i": {"-2147483648": true, "2147483647": true}}), true),
        (json!({"n": "9223372036854775808"}), false),
        (json!({"n": "-9223372036854775808"}), true),
    ] {
        assert_eq!(case.encode(&payload).is_ok(), fits, "{payload}");
    }
}

/// Follows `ProtobufSchema.toMessageIndexes`, which counts the messages that the text declares.
#[test]
fn message_indexes_count_only_declared_messages() {
    // `040002` is the index path [0, 1]: the second message nested in `Events`. The entry type that
    // a `map` implies is not counted, so that is `Refunded`. A declared one makes it `Charged`.
    let nested = "message Charged { string card = 1; } message Refunded { string order = 1; }";
    let map = protobuf(&format!("message Events {{ map<string, string> labels = 1; {nested} }}"));
    assert_eq!(map.decode(&bytes("040002 0a0161")), Ok(json!({"order": "a"})));
    let entry =
        "message LabelsEntry { option map_entry = true; string key = 1; string value = 2; }";
    let declared = protobuf(&format!(
        "message Events {{ repeated LabelsEntry labels = 1; {entry} {nested} }}"
    ));
    assert_eq!(declared.decode(&bytes("040002 0a0161")), Ok(json!({"card": "a"})));
}

#[test]
fn the_imports_that_a_registry_has_built_in_need_no_reference() {
    let google = "calendar_period color date datetime dayofweek decimal expr fraction interval latlng money month \
                  phone_number postal_address quaternion timeofday";
    let imports: String = (google.split(' ').map(|name| format!("google/type/{name}")))
        .chain(
            ["confluent/meta", "confluent/type/decimal", "confluent/type/variant"]
                .map(str::to_owned),
        )
        .map(|name| format!("import '{name}.proto';"))
        .collect();

    let text = format!(
        "{imports} message Paid {{ google.type.Money total = 1; confluent.type.Decimal tax = 2 \
         [(confluent.field_meta) = {{ params: [{{ key: 'scale', value: '2' }}] }}]; }}"
    );
    assert_eq!(
        protobuf(&text).decode(&bytes("00 0a021007 12050a017b1802")),
        Ok(json!({
            "total": {"currencyCode": "", "units": "7", "nanos": 0},
            "tax": {"value": "ew==", "precision": 0, "scale": 2},
        }))
    );

    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("paid.proto");
    std::fs::write(&file, format!("syntax = 'proto3'; {text}")).unwrap();
    assert_eq!(read_protobuf(&file).unwrap().references, []);
}

#[test]
fn omits_defaults_that_would_exceed_the_size_limit() {
    // Each line sets one of 31 fields, so filling in the others would multiply the JSON's size.
    let fields: String = (1..=31).map(|n| format!("int32 someattribute{n} = {n};")).collect();
    let case = protobuf(&format!(
        "message Order {{ repeated Line lines = 1; message Line {{ {fields} }} }}"
    ));
    let payload = json!({"lines": vec![json!({"someattribute1": 1}); 100]});
    assert_eq!(case.decode(&case.encode(&payload).unwrap()), Ok(payload));
}
