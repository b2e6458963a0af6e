//! A *contract*, the JSON Schema that is derived from an Avro or Protobuf schema, must accept only
//! payloads that can be encoded. Every scalar type is tried with every value below, which are at
//! and beyond the bounds of some type.

use super::Case;
use application_core::wire::{Encoder as _, RegistrySchema, SchemaType};
use serde_json::json;

/// A validator reads a number below -2^63 as a double, so the first one that it can reject is about
/// 1,024 lower.
const NUMBERS: &str = "0 -0 -0.0 1 -1 1.0 1.5 1e2 1e-2 2147483647 2147483648 -2147483648 -2147483649 2147483647.0 \
    4294967295 4294967296 9007199254740991.0 9007199254740993 9007199254740993.0 1e18 -1e18 1e19 9223372036854775807 \
    9223372036854775808 -9223372036854775808 -9223372036854777857 18446744073709551615 18446744073709551616 \
    3.4028234e38 3.4028235e38 -3.4028235e38 3.4028236e38 1e39 1e-46 1.7976931348623157e308";
/// Strings separated by `|`, starting with the empty one: decimals, 64-bit integers, Base64,
/// durations, field masks, dates and times of day.
const TEXTS: &str = "|0|-0|00|1|+1|-1|1.|.5|0.5|0.50|-0.05|0.005|99.99|100|12300|12345|1e2|9223372036854775807|9223372036854775808|\
    -9223372036854775808|18446744073709551615|18446744073709551616|NaN|Infinity|AA==|AB==|AA|AAA=|AAAA|_w==|\
    0s|-0s|1.s|-0.5s|0.000000001s|0.0000000001s|315576000000s|315576000000.999999999s|315576000001s|-315576000001s|999999999999s|\
    a|a,b|a,|,|a..b|.|aB|A|a_b|a.1|1|0000-01-01|0000-02-29|9999-12-31|1900-02-29|2026-02-30|00:00:00|23:59:60|24:00:00|\
    23:59:59.999|23:59:59.9999|23:59:59.999000000000";
/// Every combination of a date, a time and a zone is tried as a timestamp.
const DATES: &str = "0000-01-01 0000-12-31 0001-01-01 1677-09-21 1678-01-01 1900-02-29 2000-02-29 2261-12-31 2262-04-12 9999-12-31";
const TIMES: &str = "00:00:00 23:59:59 23:59:60 23:59:59.999 23:59:59.999999999 23:59:59.9999999990 23:59:59.9999999999";
const ZONES: [&str; 7] = ["", "Z", "z", "+00:00", "-00:00", "+23:59", "-23:59"];

fn values() -> Vec<String> {
    let mut texts = Vec::from_iter(TEXTS.split('|').map(str::to_owned));
    for date in DATES.split(' ') {
        for time in TIMES.split(' ') {
            texts.extend(ZONES.map(|zone| format!("{date}T{time}{zone}")));
        }
    }
    let texts = texts.iter().map(|text| json!(text).to_string());
    let others = NUMBERS.split(' ').chain(["null", "true", "[]", "{}"]);
    texts.chain(others.map(str::to_owned)).collect()
}

/// Each schema must have one field, named `v`.
fn assert_encodes_what_it_accepts(schemas: impl Iterator<Item = RegistrySchema>) {
    let (values, mut faults) = (values(), Vec::new());
    for schema in schemas {
        let (case, mut accepted) = (Case::of(schema), 0);
        for value in &values {
            let payload = format!(r#"{{"v":{value}}}"#);
            let parsed = serde_json::from_str(&payload).unwrap();
            if case.contract.check(&parsed).is_ok() {
                accepted += 1;
                if case.codec.encode(&payload, &mut Vec::new()).is_err() {
                    faults.push(format!("{value} in {}", case.schema.schema));
                }
            }
        }
        assert!(accepted > 0, "{}", case.schema.schema);
    }
    assert!(faults.is_empty(), "{}", faults.join("\n"));
}

#[test]
fn avro_encodes_what_its_contract_accepts() {
    let plain = ["int", "long", "float", "double", "bytes"].map(|kind| json!(kind));
    let times = "date time-millis time-micros timestamp-millis timestamp-micros timestamp-nanos \
                 local-timestamp-millis local-timestamp-nanos";
    let times = times.split(' ').map(|name| {
        let is_int = matches!(name, "date" | "time-millis");
        json!({"type": if is_int { "int" } else { "long" }, "logicalType": name})
    });

    struct Decimal {
        size: u32,
        precision: u32,
        scale: i32,
    }

    let decimals = [
        Decimal { size: 1, precision: 4, scale: 2 },
        Decimal { size: 1, precision: 4, scale: 4 },
        Decimal { size: 2, precision: 4, scale: 2 },
        Decimal { size: 2, precision: 3, scale: -2 },
        Decimal { size: 8, precision: 19, scale: 0 },
    ];
    let decimals = decimals.map(|Decimal { size, precision, scale }| {
        json!({"type": "fixed", "name": "D", "size": size, "logicalType": "decimal", "precision": precision, "scale": scale})
    });
    let fixed = [0, 1, 2, 3].map(|size| json!({"type": "fixed", "name": "F", "size": size}));
    let kinds = plain.into_iter().chain(times).chain(decimals).chain(fixed);
    assert_encodes_what_it_accepts(kinds.map(|kind| {
        let record =
            json!({"type": "record", "name": "R", "fields": [{"name": "v", "type": kind}]});
        RegistrySchema::new(SchemaType::Avro, record.to_string())
    }));
}

#[test]
fn protobuf_encodes_what_its_contract_accepts() {
    let plain = "int32 uint32 sint64 uint64 float double bytes".split(' ');
    let known =
        "Timestamp Duration FieldMask Value Struct ListValue Empty NullValue Int64Value FloatValue";
    let known = known.split(' ').map(|name| format!("google.protobuf.{name}"));
    let imports = "timestamp duration field_mask struct empty wrappers".split(' ');
    let imports = imports.map(|file| format!("import 'google/protobuf/{file}.proto';"));
    let imports = String::from_iter(imports);
    assert_encodes_what_it_accepts(plain.map(str::to_owned).chain(known).map(|kind| {
        let text = format!("syntax = 'proto3'; {imports} message R {{ optional {kind} v = 1; }}");
        RegistrySchema::new(SchemaType::Protobuf, text)
    }));
}

#[test]
fn a_large_integer_with_a_fraction_or_exponent_is_not_rounded() {
    let fields = json!([{"name": "s", "type": "string"}, {"name": "v", "type": "long"}]);
    let avro = json!({"type": "record", "name": "R", "fields": fields}).to_string();
    let protobuf = "syntax = 'proto3'; message R { string s = 1; int64 v = 2; }".to_owned();

    for (kind, text) in [(SchemaType::Avro, avro), (SchemaType::Protobuf, protobuf)] {
        let case = Case::of(RegistrySchema::new(kind, text));
        // A double would round each of these. The number inside the string `s` must stay as it is.
        for (written, exact) in [
            ("9007199254740993.0", "9007199254740993"),
            ("-0.09223372036854775807E+20", "-9223372036854775807"),
            ("90071992547409950e-1", "9007199254740995"),
        ] {
            let (payload, mut body) = (format!(r#"{{"s":"\"1e18","v":{written}}}"#), Vec::new());
            case.codec.encode(&payload, &mut body).unwrap();
            let decoded = case.decode(&body).unwrap();
            assert_eq!(decoded["v"].to_string().trim_matches('"'), exact);
            assert_eq!(decoded["s"], "\"1e18");
        }
    }
}
