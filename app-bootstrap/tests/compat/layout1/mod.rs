//! Tests that an installation with *layout 1*, the tables and configuration of commit 13cdc63, is
//! imported without loss. This module has the helpers that both stores' tests share.
//!
//! `13cdc63/` holds that commit's migrations, statements, profiles, manifests and golden envelopes,
//! without their comments. The tests write their data with those statements, so the old schema's
//! own constraints validate it.

mod config;
mod postgres;
mod sqlite;

use crate::release::{read, root};
use domain_core::hashing::{PartitionKey, envelope_sha256};
use serde_json::Value;
use std::path::PathBuf;

/// The hash of the fixture's schema for `portfolio.worklog.reserved`.
const SCHEMA_HASH: &str = "5256c9bcb222a9c85b00ac927d5df173f2b55d86bc7cd7471c76be8b2fefbf40";
const PAYLOAD: &str = r#"{"workLogId":"w","title":"작업 ✓","minutes":5,"tags":[]}"#;

fn fixture(path: &str) -> PathBuf {
    root().join("app-bootstrap/tests/compat/layout1/13cdc63").join(path)
}

/// One of the old release's statements, with SQL expressions in place of its parameters.
/// They are separated by ` | `.
fn statement(path: &str, arguments: &str) -> String {
    let marker = if path.starts_with("sqlite") { '?' } else { '$' };
    let arguments: Vec<_> = arguments.split(" | ").collect();
    let text = read(fixture(&format!("{path}.sql")));

    // Every part after the first starts with a parameter's number.
    let mut parts = text.split(marker);
    let mut sql = parts.next().unwrap().to_owned();
    for part in parts {
        let rest = part.trim_start_matches(|c: char| c.is_ascii_digit());
        let number: usize = part[..part.len() - rest.len()].parse().unwrap();
        sql = format!("{sql}({}){rest}", arguments[number - 1]);
    }
    sql + ";"
}

/// An event as the old release serialized it: its JSON envelope, and the same parsed.
struct Event {
    envelope: String,
    fields: Value,
}

impl Event {
    /// An event whose id is `AGGREGATE-SEQUENCE`.
    fn named(id: &str) -> Self {
        let (aggregate, sequence) = id.rsplit_once('-').unwrap();
        Self::of(format!(
            r#"{{"envelopeVersion":1,"eventId":"{id}","contractId":"portfolio.worklog.reserved","payloadVersion":1,"logicalDestination":"portfolio-domain-events","aggregate":{{"type":"worklog","id":"{aggregate}","sequence":{sequence},"eventIndex":0}},"occurredAt":"2026-07-28T05:10:30.123Z","correlationId":"c-1","contentType":"application/json","payload":{PAYLOAD}}}"#
        ))
    }

    fn of(envelope: String) -> Self {
        let fields = serde_json::from_str(&envelope).unwrap();
        Self { envelope, fields }
    }

    /// A field of the envelope as a SQL literal. An event without a tenant is stored under
    /// `system`.
    fn literal(&self, pointer: &str) -> String {
        match self.fields.pointer(pointer) {
            Some(Value::String(text)) => format!("'{}'", text.replace('\'', "''")),
            Some(number) => number.to_string(),
            None if pointer == "/tenantId" => "'system'".to_owned(),
            None => "NULL".to_owned(),
        }
    }

    /// The first eleven arguments of either store's append statement. `'r1'` is the revision of the
    /// destination's binding, and the last is the partition key.
    fn identity(&self) -> String {
        let fields = |pointers: &str| {
            let literals: Vec<_> = pointers.split(' ').map(|one| self.literal(one)).collect();
            literals.join(" | ")
        };
        format!(
            "{} | 'r1' | {} | '{}'",
            fields("/eventId /envelopeVersion /contractId /payloadVersion /logicalDestination"),
            fields("/aggregate/type /aggregate/id /aggregate/sequence /aggregate/eventIndex"),
            self.key()
        )
    }

    /// Further arguments of the append statement: tenant, correlation, causation, the two fields of
    /// the trace context, and content type.
    fn context(&self) -> String {
        let [tenant, correlation, causation] =
            ["/tenantId", "/correlationId", "/causationId"].map(|one| self.literal(one));
        format!("{tenant} | {correlation} | {causation} | NULL | NULL | 'application/json'")
    }

    fn key(&self) -> String {
        let text = |pointer| self.fields.pointer(pointer).and_then(Value::as_str);
        let key = PartitionKey::derive(
            text("/tenantId").unwrap_or("system"),
            text("/logicalDestination").unwrap(),
            text("/aggregate/type").unwrap(),
            text("/aggregate/id").unwrap(),
        );
        key.as_str().to_owned()
    }

    fn hash(&self) -> String {
        envelope_sha256(self.envelope.as_bytes()).to_hex()
    }

    /// The envelope's bytes in hexadecimal.
    fn hex(&self) -> String {
        self.envelope.bytes().map(|byte| format!("{byte:02x}")).collect()
    }
}
