//! The kinds of Kafka record that the subscription fault test writes, as another team's producer
//! might. For each, this gives the value and headers to produce, and the aggregate and headers that
//! its webhook request must have.

use domain_core::hashing::Sha256Digest;
use serde_json::{Value, json};
use testkit::service::mock_registry::{bank_union, bank_value};

/// The Protobuf schema with id 2.
const AUDIT: &str = "syntax = 'proto3'; package bank; import 'google/protobuf/any.proto';
    message Audit { string id = 1; fixed32 n = 2; google.protobuf.Any detail = 3; }";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Shape {
    Plain,
    /// The value has `\u0000`.
    Nul,
    /// A binary CloudEvent with a quoted type, and a `type` header and a `contractid` attribute of
    /// its producer's own.
    CloudEvent,
    StructuredCloudEvent,
    Tombstone,
    /// The previous record again.
    Duplicate,
    /// The previous record's id, with another key and value.
    Collision,
    /// The previous record's id and value, with another key and type.
    Twin,
    NotJson,
    /// Not JSON either, but its type is filtered out.
    Unlisted,
    /// It has the field and header names that mark Countersign's own events, but with its
    /// producer's values.
    Lookalike,
    /// A value of the Avro union with schema id 1. Odd numbers use its second branch.
    AvroUnion,
    /// An `AUDIT` message, whose `Any` field has a type that the schema does not define.
    ProtobufAny,
    /// It has Apicurio's schema id header, which the subscription does not support.
    Apicurio,
    /// The receiver answers 400.
    Rejected,
}

/// A record as the producer wrote it. Its value has its `number` as `n`.
#[derive(Debug, Clone)]
pub(super) struct Written {
    pub(super) shape: Shape,
    pub(super) number: usize,
    /// The number in its event id. It differs from `number` if an earlier record's id is reused.
    pub(super) id: usize,
    pub(super) key: Vec<u8>,
    pub(super) partition: i32,
    pub(super) offset: i64,
}

/// The mock schema registry's answer to a request for this path.
pub(super) fn schema(target: &str, _: &Value) -> Option<Value> {
    match target.split('?').next()? {
        "/schemas/ids/1" => Some(json!({"schema": bank_union().to_string()})),
        "/schemas/ids/2" => Some(json!({"schemaType": "PROTOBUF", "schema": AUDIT})),
        _ => None,
    }
}

impl Written {
    /// The `aggregate` of the record's request. Its id is the payload of a Kafka Connect JSON key,
    /// the text of another UTF-8 key, or the SHA-256 of a binary key.
    pub(super) fn aggregate(&self) -> Value {
        let wrapped = serde_json::from_slice::<Value>(&self.key).map(|key| key["payload"].clone());
        let id = wrapped.unwrap_or_else(|_| match str::from_utf8(&self.key) {
            Ok(text) => json!(text),
            Err(_) => json!(Sha256Digest::of(&self.key).to_hex()),
        });
        json!({ "type": "external", "id": id, "sequence": self.offset, "eventIndex": 0 })
    }

    pub(super) fn is_cloud_event(&self) -> bool {
        matches!(self.shape, Shape::CloudEvent | Shape::StructuredCloudEvent)
    }

    pub(super) fn value(&self) -> Option<Vec<u8>> {
        let (n, id) = (self.number, self.event_id());
        let json = match self.shape {
            Shape::Plain | Shape::Duplicate | Shape::Collision | Shape::Twin => {
                json!({ "n": n, "id": id })
            }
            Shape::Nul => json!({ "n": n, "id": id, "text": "a\0b" }),
            Shape::Rejected => json!({ "n": n, "id": id, "rejected": true }),
            Shape::Lookalike => json!({ "n": n, "id": id, "envelopeVersion": "2.0" }),
            Shape::CloudEvent => json!({ "n": n }),
            Shape::StructuredCloudEvent => json!({
                "specversion": "1.0", "id": id, "source": "/pay", "type": "Paid", "traceparent": self.trace(), "data": { "n": n },
            }),
            Shape::NotJson | Shape::Unlisted | Shape::Apicurio => return Some(b"<a/>".to_vec()),
            Shape::AvroUnion => {
                let branch = u8::from(n % 2 == 1);
                return Some(bank_value(branch, &id, n));
            }
            Shape::ProtobufAny => {
                // Confluent's framing (magic byte, schema id 2, first message), and then the tag
                // and length of field `id`.
                let start = [0, 0, 0, 0, 2, 0, 0x0a, id.len().try_into().unwrap()];
                let tag_of_n = b"\x15";
                let n = u32::try_from(n).unwrap().to_le_bytes();
                // Field `detail`, with the type URL `a/B`.
                let detail = b"\x1a\x05\x0a\x03a/B";
                return Some([&start[..], id.as_bytes(), tag_of_n, &n, detail].concat());
            }
            Shape::Tombstone => return None,
        };
        Some(json.to_string().into_bytes())
    }

    pub(super) fn headers(&self) -> Vec<(&'static str, String)> {
        let (id, trace) = (self.event_id(), self.trace());
        let own = match self.shape {
            Shape::CloudEvent => vec![
                ("ce_specversion", "1.0"),
                ("ce_id", &id),
                ("ce_source", "/pay"),
                ("ce_type", "\"Paid\""),
                ("ce_traceparent", &trace),
                ("ce_contractid", "C-7"),
                ("type", "json"),
            ],
            Shape::Twin => vec![("type", "Twin")],
            Shape::Unlisted => vec![("type", "Unlisted")],
            Shape::Lookalike => {
                vec![("type", "Other"), ("contract-id", "C-7"), ("payload-version", "2.0")]
            }
            Shape::Apicurio => {
                vec![("type", "Other"), ("apicurio.value.globalId", "\0\0\0\0\0\0\0\x01")]
            }
            Shape::StructuredCloudEvent => Vec::new(),
            _ => vec![("type", "Other")],
        };
        let own = own.into_iter().map(|(name, value)| (name, value.to_owned()));
        own.chain([("X-Tenant", format!("tenant {}", self.number))]).collect()
    }

    /// The metadata headers that the record's webhook request must have: its schema type, its
    /// CloudEvents attributes, and the forwarded `X-Tenant`, whose value is percent-encoded.
    pub(super) fn metadata(&self) -> Value {
        let union = ["bank.Deposited", "bank.Withdrawn"][self.number % 2];
        let mut metadata = match self.shape {
            Shape::AvroUnion => json!({"countersign-schema-type": union}),
            Shape::ProtobufAny => json!({"countersign-schema-type": "bank.Audit"}),
            _ if self.is_cloud_event() => json!({
                "countersign-ce-specversion": "1.0", "countersign-ce-id": self.event_id(), "countersign-ce-source": "/pay",
                "countersign-ce-type": "Paid", "traceparent": self.trace(),
            }),
            _ => json!({}),
        };
        metadata["countersign-header-x-tenant"] = format!("tenant%20{}", self.number).into();
        metadata
    }

    fn event_id(&self) -> String {
        format!("id-{}", self.id)
    }

    /// A W3C `traceparent` whose trace id is unique to the record, and never the invalid zero.
    fn trace(&self) -> String {
        format!("00-{:032x}-00f067aa0ba902b7-01", self.number + 1)
    }
}
