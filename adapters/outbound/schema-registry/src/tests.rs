//! Tests the Avro and Protobuf codecs against golden bytes, `apache-avro` and damaged input. The
//! *contract* is the JSON Schema derived from a schema, and must accept what the encoder accepts.
//!
//! `AVRO` and `PROTOBUF` are the `Order` types of `golden/order.avsc` and `golden/order.proto`. A
//! Protobuf body starts with Confluent's message indexes: `0202` selects `Order`, the file's second
//! message, and `00` the first, `Refund`.

mod any;
mod bounds;
mod confluent;
mod differential;

use crate::codec::Codec;
use crate::{contract_of, read_avro, read_protobuf};
use apache_avro::reader::datum::GenericDatumReader;
use apache_avro::types::Value as Avro;
use application_core::wire::{Encoder as _, RegistrySchema, SchemaType};
use proptest::prelude::*;
use proptest::test_runner::{Config, RngSeed};
use serde_json::{Value, json};
use shared_contract::schema::Schema;
use std::path::Path;
use std::sync::LazyLock;

const GOLDEN: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/golden");

/// A schema with its codec, its contract and a generated example payload.
struct Case {
    schema: RegistrySchema,
    codec: Codec,
    contract: Schema,
    example: Value,
}

static AVRO: LazyLock<Case> =
    LazyLock::new(|| Case::of(read_avro(&[Path::new(GOLDEN).join("order.avsc")], None).unwrap()));
static PROTOBUF: LazyLock<Case> = LazyLock::new(|| {
    let mut schema = read_protobuf(&Path::new(GOLDEN).join("order.proto")).unwrap();
    schema.message = "Order".to_owned();
    Case::of(schema)
});

impl Case {
    fn of(mut schema: RegistrySchema) -> Self {
        let (contract, example) = contract_of(&mut schema).unwrap().unwrap();
        Self {
            codec: Codec::compile(&schema).unwrap(),
            contract: Schema::compile(&contract.to_string()).unwrap(),
            example,
            schema,
        }
    }

    /// Also asserts that the contract agrees with the encoder.
    fn encode(&self, payload: &Value) -> Result<Vec<u8>, String> {
        let mut body = Vec::new();
        let encoded = self.codec.encode(&payload.to_string(), &mut body);
        assert_eq!(self.contract.check(payload).is_ok(), encoded.is_ok(), "{payload}: {encoded:?}");
        encoded.map(|()| body).map_err(|invalid| invalid.0)
    }

    fn decode(&self, body: &[u8]) -> Result<Value, String> {
        self.codec
            .decode(body)
            .map(|json| serde_json::from_str(&json).unwrap())
            .map_err(|error| error.to_string())
    }
}

fn bytes(hex: &str) -> Vec<u8> {
    hex::decode(hex.replace(' ', "")).unwrap()
}

/// Topic verification encodes stored events again, so these bytes never change.
#[test]
fn golden_bytes_never_change() {
    let avro = json!({"id": "ä", "count": -65, "total": "1.28", "at": "1970-01-01T01:00:00.064+01:00", "tags": {"b": {"int": 1}, "a": null}});
    // In order: id, count, total, at, the defaults of day and state, the tags (their count, `a`,
    // `b` and the end), and the defaults of code, marks and next.
    assert_eq!(
        AVRO.encode(&avro).unwrap(),
        bytes("04c3a4 8101 040080 028001 02 02 04 026100 02620202 00 ff61 00 00")
    );
    let tags = json!({"d": 4, "b": 2, "c": 3, "a": 1});
    let protobuf = json!({"next": {"tags": tags}, "itemCount": "300", "total": {"cents": -1}});
    // In order: the message indexes, itemCount, total, and next with its four tags sorted by key.
    let expected =
        "0202 10ac02 22020801 321c 1a050a01611001 1a050a01621002 1a050a01631003 1a050a01641004";
    assert_eq!(PROTOBUF.encode(&protobuf).unwrap(), bytes(expected));
}

#[test]
fn each_avro_type_keeps_a_fitting_value_and_rejects_another() {
    let logical = |base: &str, name: &str| json!({"type": base, "logicalType": name});
    let decimal = json!({"type": "fixed", "name": "D", "size": 3, "logicalType": "decimal", "precision": 4, "scale": 2});

    struct Sample {
        /// The field's Avro type.
        kind: Value,
        good: Value,
        /// The encoding of `good`, in hexadecimal.
        golden: &'static str,
        /// A value that does not fit. An error must not quote it, so some are the word `secret`.
        bad: Value,
    }

    for Sample { kind, good, golden, bad } in [
        Sample {
            kind: json!("int"),
            good: json!(i32::MIN),
            golden: "ffffffff0f",
            bad: json!(2_147_483_648_i64),
        },
        Sample {
            kind: json!("long"),
            good: json!(i64::MAX),
            golden: "feffffffffffffffff01",
            bad: json!(1.5),
        },
        Sample { kind: json!("float"), good: json!(0.1), golden: "cdcccc3d", bad: json!(1e39) },
        Sample { kind: json!("bytes"), good: json!("/w=="), golden: "02ff", bad: json!("secret") },
        Sample {
            kind: json!(["string", "boolean"]),
            good: json!(true),
            golden: "0201",
            bad: json!(1),
        },
        Sample {
            kind: json!(["string", "bytes"]),
            good: json!({"bytes": ""}),
            golden: "0200",
            bad: json!("secret"),
        },
        Sample {
            kind: decimal.clone(),
            good: json!("-0.05"),
            golden: "fffffb",
            bad: json!("0.001"),
        },
        Sample { kind: decimal, good: json!("99.99"), golden: "00270f", bad: json!("100") },
        Sample {
            kind: logical("int", "date"),
            good: json!("1969-12-31"),
            golden: "01",
            bad: json!("2026-02-30"),
        },
        Sample {
            kind: logical("int", "time-millis"),
            good: json!("00:00:00.001"),
            golden: "02",
            bad: json!("24:00:00"),
        },
        Sample {
            kind: logical("long", "timestamp-millis"),
            good: json!("1969-12-31T23:59:59.999Z"),
            golden: "01",
            bad: json!("1970-01-01T00:00:00.0001Z"),
        },
        Sample {
            kind: logical("long", "timestamp-nanos"),
            good: json!("1970-01-01T00:00:00Z"),
            golden: "00",
            bad: json!("1970-01-01T00:00:00.0000000001Z"),
        },
        Sample {
            kind: logical("long", "local-timestamp-micros"),
            good: json!("1970-01-01T00:00:00.000002"),
            golden: "04",
            bad: json!("1970-01-01T00:00:00Z"),
        },
        Sample {
            kind: logical("long", "unknown"),
            good: json!(1),
            golden: "02",
            bad: json!("secret"),
        },
    ] {
        let record =
            json!({"type": "record", "name": "R", "fields": [{"name": "v", "type": kind}]});
        let case = Case::of(RegistrySchema::new(SchemaType::Avro, record.to_string()));
        assert_eq!(case.encode(&json!({"v": good})), Ok(bytes(golden)), "{kind}");
        assert_eq!(case.decode(&bytes(golden)), Ok(json!({"v": good})));
        let error = case.encode(&json!({"v": bad})).unwrap_err();
        assert!(error.starts_with("/v: ") && !error.contains("secret"), "{error}");
        case.encode(&case.example).unwrap();
        case.encode(&json!({"v": good, "extra": 1})).unwrap_err();
    }
}

#[test]
fn protobuf_fills_in_defaults_and_rejects_what_it_would_drop() {
    assert_eq!(
        PROTOBUF.decode(&bytes("0202")),
        Ok(json!({"id": "", "itemCount": "0", "tags": {}}))
    );
    assert_eq!(PROTOBUF.decode(&bytes("00 0a0161")), Ok(json!({"id": "a"})));

    // Two fields of one oneof, an unknown field, and a string that is not a number.
    for bad in [
        json!({"card": "secret", "token": ""}),
        json!({"extra": 1}),
        json!({"itemCount": "secret"}),
    ] {
        assert!(!PROTOBUF.encode(&bad).unwrap_err().contains("secret"));
    }
}

#[test]
fn inlines_types_from_other_files() {
    let folder = tempfile::tempdir().unwrap();
    let (order, own) = (Path::new(GOLDEN).join("order.avsc"), folder.path().join("own.avsc"));
    let record = |name: &str| json!({"type": "record", "name": name, "fields": [{"name": "a", "type": "shop.State"}, {"name": "b", "type": "shop.Order"}]});
    std::fs::write(&own, record("app.Paid").to_string()).unwrap();
    let files = [order, own.clone()];

    // The record needs the types of the first file. Given both, it is chosen as the event.
    assert!(read_avro(&files[1..], None).unwrap_err().contains("shop.State is not defined"));
    assert_eq!(Case::of(read_avro(&files, None).unwrap()).schema.message, "app.Paid");

    // With two such records, one must be named.
    std::fs::write(&own, json!([record("app.Paid"), record("app.Sent")]).to_string()).unwrap();
    assert!(read_avro(&files, None).unwrap_err().contains("--message"));
    assert_eq!(Case::of(read_avro(&files, Some("Sent")).unwrap()).schema.message, "app.Sent");
}

#[test]
fn refuses_schemas_that_are_unsupported_or_beyond_the_limits() {
    use SchemaType::{Avro, Protobuf};
    for (kind, text, expected) in [
        (
            Avro,
            r#"{"type":"array","items":"#.repeat(10_000),
            "64 levels",
        ),
        (Avro, " ".repeat(2 << 20), "exceeds the limit"),
        (Avro, r#""string""#.to_owned(), "must be an Avro record"),
        (
            Avro,
            r#"{"type":"record","name":"R","fields":[7]}"#.to_owned(),
            "without a type",
        ),
        (
            Avro,
            json!({"type": "record", "name": "shop.A", "fields": [
                {"name": "a", "type": {"type": "enum", "name": "A", "namespace": "", "symbols": ["X"]}},
                {"name": "b", "type": ["null", "A"]},
            ]})
            .to_string(),
            "A is ambiguous",
        ),
        (Protobuf, "message A { // }\n".repeat(10_000), "64 levels"),
        (
            Protobuf,
            "edition = \"2023\"; message A {}".to_owned(),
            "editions",
        ),
        (
            Protobuf,
            "import 'google/protobuf/any.proto'; message A { optional google.protobuf.Any a = 1; }"
                .to_owned(),
            "not supported",
        ),
        (
            Protobuf,
            "message A {} message B {}".to_owned(),
            "--message: A, B",
        ),
    ] {
        let error = contract_of(&mut RegistrySchema::new(kind, text)).unwrap_err();
        assert!(error.contains(expected), "{error}");
    }
}

#[test]
fn refuses_huge_lengths_and_deep_nesting() {
    // An Avro `Order` up to its field `marks`, an array of nulls, which take no bytes.
    let head = "00 00 00 00 00 00 00 0000";
    // A varint near the largest 64-bit number.
    let huge = "feffffffffffffff7f";
    // A Protobuf `Order` nested 1,000 deep in its field `next`, which has number 6.
    let nested = (0..1_000).fold(Vec::new(), |inner: Vec<u8>, _| {
        let mut outer = Vec::new();
        prost_reflect::prost::encoding::bytes::encode(6, &inner, &mut outer);
        outer
    });

    for (case, body, expected) in [
        // A huge string, a huge array, and a chain of `next` records.
        (&AVRO, bytes(huge), "truncated"),
        (&AVRO, bytes(&format!("{head} {huge}")), "exceeds the limit"),
        (&AVRO, bytes(&format!("{head} 00 02").repeat(10_000)), "64 levels"),
        // A huge string, a huge count of message indexes, and a chain of `next` messages.
        (&PROTOBUF, bytes(&format!("00 0a {huge}")), "underflow"),
        (&PROTOBUF, bytes(huge), "message indexes"),
        (&PROTOBUF, [bytes("0202"), nested].concat(), "recursion limit"),
    ] {
        let error = case.decode(&body).unwrap_err();
        assert!(error.contains(expected), "{error}");
    }
}

proptest! {
    #![proptest_config(Config { cases: 1_000, rng_seed: RngSeed::Fixed(7), failure_persistence: None, ..Config::default() })]

    #[test]
    fn apache_avro_reads_the_same_values(
        id in any::<String>(),
        count in any::<i64>(),
        cents in -999_999..=999_999_i32,
        // The years 1 to 9999.
        millis in -62_135_596_800_000..253_402_300_800_000_i64,
        tags in prop::collection::btree_map(".{0,5}", prop::num::f64::NORMAL, 0..4),
    ) {
        let at = time::OffsetDateTime::UNIX_EPOCH + time::Duration::milliseconds(millis);
        let payload = json!({
            "id": id, "count": count, "total": format!("{:.2}", f64::from(cents) / 100.0),
            "at": at.format(&time::format_description::well_known::Rfc3339).unwrap(),
            "tags": Value::from_iter(tags.iter().map(|(key, value)| (key, json!({"double": value})))),
        });
        let body = AVRO.encode(&payload).unwrap();
        let schema = apache_avro::Schema::parse_str(&AVRO.schema.schema).unwrap();
        let reader = GenericDatumReader::builder(&schema).build().unwrap();
        let Avro::Record(fields) = reader.read_value(&mut &body[..]).unwrap() else { panic!("not a record") };
        let branch = |index, value| Avro::Union(index, Box::new(value));
        let expected = [
            Avro::String(id),
            Avro::Long(count),
            Avro::Decimal(apache_avro::Decimal::new(cents.to_be_bytes()).unwrap()),
            branch(1, Avro::TimestampMillis(millis)),
            // The defaults of `day` and `state`.
            Avro::Date(1),
            Avro::Enum(1, "PAID".to_owned()),
            Avro::Map(tags.into_iter().map(|(key, value)| (key, branch(2, Avro::Double(value)))).collect()),
            // The defaults of `code`, `marks` and `next`.
            Avro::Fixed(2, vec![0xFF, b'a']),
            Avro::Array(Vec::new()),
            branch(0, Avro::Null),
        ];
        prop_assert_eq!(Vec::from_iter(fields.into_iter().map(|(_, value)| value)), expected);
        prop_assert_eq!(AVRO.encode(&AVRO.decode(&body).unwrap()), Ok(body));
    }

    #[test]
    fn a_mutated_record_is_an_object_or_an_error(
        edits in prop::collection::vec((any::<prop::sample::Index>(), prop::collection::vec(any::<u8>(), 0..3)), 1..4),
    ) {
        for case in [&AVRO, &PROTOBUF] {
            let mut body = case.encode(&case.example).unwrap();
            for (place, replacement) in &edits {
                let place = place.index(body.len());
                body.splice(place..=place, replacement.iter().copied());
            }
            prop_assert!(case.decode(&body).ok().is_none_or(|json| json.is_object()));
        }
    }
}
