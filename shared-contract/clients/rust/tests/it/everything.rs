//! A fixture for `written.rs`: one event type with every field type and serde attribute from which
//! `countersign contracts add` can generate a schema.

use countersign::Event;
use rust_decimal::Decimal;
use serde::Serialize;
use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use time::OffsetDateTime;
use uuid::Uuid;

#[derive(Serialize, Event)]
#[event("test.everything.written", version = 1, to = "test-events", aggregate = "test")]
#[serde(rename_all = "camelCase")]
pub(crate) struct Everything {
    some_id: Uuid,
    total: Decimal,
    #[serde(with = "rust_decimal::serde::float")]
    rate: Decimal,
    #[serde(with = "time::serde::rfc3339")]
    created_at: OffsetDateTime,
    #[serde(with = "time::serde::rfc3339::option")]
    paid_at: Option<OffsetDateTime>,
    #[serde(with = "time::serde::timestamp")]
    seen_at: OffsetDateTime,
    small: u8,
    large: i64,
    ratio: f64,
    #[serde(rename = "SHOUTED")]
    shouted: bool,
    r#type: Cow<'static, str>,
    nothing_or_text: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    text_or_absent: Option<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    lines: Vec<Line>,
    more_lines: Option<Vec<Option<Line>>>,
    one_line: Option<Box<Line>>,
    tags: BTreeMap<String, BTreeSet<u16>>,
    pair: (i32, String),
    bytes: [u8; 2],
    level: Level,
    maybe_level: Option<Level>,
    payment: Payment,
    shape: Shape,
    change: Change,
    either: Either,
    price: Price,
    code: Code,
    anything: serde_json::Value,
    #[serde(flatten)]
    place: Place,
    #[serde(skip)]
    _unseen: Option<std::time::Instant>,
}

#[derive(Serialize, Clone)]
struct Line {
    article: Article,
    quantity: u32,
    /// A type may hold itself.
    parts: Vec<Line>,
}

#[derive(Serialize, Clone)]
struct Article(String);

type Name = String;

#[derive(Serialize, Clone)]
#[serde(rename_all = "kebab-case")]
struct Place {
    street_name: Name,
    #[serde(flatten)]
    further: BTreeMap<String, String>,
}

#[derive(Serialize, Clone)]
#[serde(rename_all = "SCREAMING_SNAKE_CASE")]
enum Level {
    VeryLow,
    #[serde(rename = "top")]
    High,
}

#[derive(Serialize, Clone)]
#[serde(into = "String")]
struct Price {
    cents: u32,
}

impl From<Price> for String {
    fn from(price: Price) -> Self {
        format!("{} cents", price.cents)
    }
}

#[derive(Serialize)]
#[serde(transparent)]
struct Code {
    text: String,
}

#[derive(Serialize)]
enum Payment {
    Free,
    Card { last_digits: String },
    Voucher(Uuid),
    Split(u8, u8),
}

#[derive(Serialize)]
#[serde(tag = "kind", rename_all = "snake_case")]
enum Shape {
    Missing,
    RoundTable { radius: f32 },
    Placed(Place),
}

#[derive(Serialize)]
#[serde(tag = "op", content = "to", rename_all_fields = "camelCase")]
enum Change {
    Cleared,
    Set(i16),
    Moved { new_place: Place },
}

#[derive(Serialize)]
#[serde(untagged)]
enum Either {
    Number(i8),
    Text(String),
}

/// Four values that between them contain every enum variant, and every optional field both with and
/// without a value.
pub(crate) fn samples() -> [Everything; 4] {
    let place = Place {
        street_name: "High Street".to_owned(),
        further: BTreeMap::from([("floor".to_owned(), "2".to_owned())]),
    };

    let part = Line { article: Article("leaf".to_owned()), quantity: 0, parts: Vec::new() };
    let line = Line { article: Article("tea".to_owned()), quantity: u32::MAX, parts: vec![part] };
    let payments = [
        Payment::Free,
        Payment::Card { last_digits: "42".to_owned() },
        Payment::Voucher(Uuid::nil()),
        Payment::Split(1, 2),
    ];

    let mut sample_number = 0;
    payments.map(|payment| {
        sample_number += 1;
        let has_optionals = sample_number % 2 == 0;

        Everything {
            some_id: Uuid::nil(),
            total: Decimal::new(-4250, 2),
            rate: Decimal::new(5, 1),
            created_at: OffsetDateTime::UNIX_EPOCH,
            paid_at: has_optionals.then_some(OffsetDateTime::UNIX_EPOCH),
            seen_at: OffsetDateTime::UNIX_EPOCH,
            small: 255,
            large: -1,
            ratio: 1.0,
            shouted: has_optionals,
            r#type: Cow::Borrowed("a"),
            nothing_or_text: has_optionals.then(String::new),
            text_or_absent: has_optionals.then(String::new),
            lines: if has_optionals { vec![line.clone()] } else { Vec::new() },
            more_lines: has_optionals.then(|| vec![None, Some(line.clone())]),
            one_line: has_optionals.then(|| Box::new(line.clone())),
            tags: BTreeMap::from([("a".to_owned(), BTreeSet::from([1, 2]))]),
            pair: (1, "b".to_owned()),
            bytes: [1, 2],
            level: if has_optionals { Level::High } else { Level::VeryLow },
            maybe_level: has_optionals.then_some(Level::VeryLow),
            payment,
            shape: match sample_number {
                1 => Shape::Missing,
                2 => Shape::RoundTable { radius: 1.5 },
                _ => Shape::Placed(place.clone()),
            },
            change: match sample_number {
                1 => Change::Cleared,
                2 => Change::Set(1),
                _ => Change::Moved { new_place: place.clone() },
            },
            either: if has_optionals { Either::Number(1) } else { Either::Text("c".to_owned()) },
            price: Price { cents: 1 },
            code: Code { text: "d".to_owned() },
            anything: serde_json::json!([1, null]),
            place: place.clone(),
            _unseen: None,
        }
    })
}
