//! Parses the unambiguous subset of YAML and JSON.
//!
//! Invariant: every JSON or YAML 1.2 parser would produce the same value, and its size is within
//! the caller's budget.

use granit_parser::{Event, Parser, ScalarStyle, Span, StrInput};
use serde_json::{Map, Value};
use std::collections::BTreeMap;

/// The nesting limit.
const MAX_DEPTH: usize = 64;

/// Line and column of some JSON pointers; a member's is that of its key.
pub(crate) type Places = BTreeMap<String, Option<(usize, usize)>>;

/// A map's cost against the budget. It needs more memory than a few scalars.
const MAP_COST: usize = 8;

/// The checks keep a copy of each value's JSON pointer. Beyond its first `FREE_POINTER_BYTES`, a
/// pointer therefore costs as much as one more value for each `POINTER_BYTES_PER_VALUE`.
const FREE_POINTER_BYTES: usize = 128;
const POINTER_BYTES_PER_VALUE: usize = 32;

/// The most recoverable errors to report. A malicious file could have millions.
const MAX_REFUSALS: usize = 100;

/// A parse error.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Refusal {
    /// Line and column, from 1.
    pub(crate) place: (usize, usize),
    /// The problem and its fix.
    pub(crate) reason: String,
}

/// Parses one document of at most `budget` values, and deducts its size from the budget. If `json`
/// is set, the text must also be valid JSON.
pub(crate) fn read(text: &str, json: bool, budget: &mut usize) -> Result<Value, Vec<Refusal>> {
    if json {
        // The YAML parser accepts more than JSON allows, so check the JSON syntax first.
        serde_json::from_str::<serde::de::IgnoredAny>(text).map_err(|error| {
            vec![Refusal {
                place: (error.line(), error.column().max(1)),
                reason: "Invalid JSON; correct the syntax at this position.".to_owned(),
            }]
        })?;
    }

    let mut reader = Reader::new(text, *budget);
    let value = reader.document();
    *budget = reader.budget;
    match value {
        Ok(value) if reader.refusals.is_empty() => Ok(value),
        Ok(_) => Err(reader.refusals),
        Err(fatal) => {
            reader.refusals.push(fatal);
            Err(reader.refusals)
        }
    }
}

/// Fills in the line and column of each pointer in a document.
pub(crate) fn locate(text: &str, places: &mut Places) {
    let mut reader = Reader::new(text, usize::MAX);
    reader.places = Some(std::mem::take(places));
    // On a parse error, the pointers found so far keep their locations, and the rest get none.
    let _ = reader.document();
    *places = reader.places.unwrap_or_default();
}

/// One step of an RFC 6901 pointer.
pub(crate) fn escaped(key: &str) -> String {
    key.replace('~', "~0").replace('/', "~1")
}

struct Reader<'a> {
    events: Parser<'a, StrInput<'a>>,
    budget: usize,
    /// The errors after which parsing continued. A fatal error is returned instead.
    refusals: Vec<Refusal>,
    /// The pointers to locate, if any.
    places: Option<Places>,
    /// The JSON pointer of the current value.
    pointer: String,
    depth: usize,
}

impl<'a> Reader<'a> {
    fn new(text: &'a str, budget: usize) -> Self {
        // Set explicitly, because another crate's features could enable comment events.
        let options = granit_parser::options! {
            emit_comments: false,
            emit_unresolved_aliases: true,
        };

        Self {
            events: Parser::new_from_str_with_options(text, options),
            budget,
            refusals: Vec::new(),
            places: None,
            pointer: String::new(),
            depth: 0,
        }
    }

    fn next(&mut self) -> Result<(Event<'a>, (usize, usize)), Refusal> {
        match self.events.next_event() {
            Some(Ok((event, span))) => Ok((event, place(&span))),
            Some(Err(error)) => Err(Refusal {
                place: (error.marker().line(), error.marker().col() + 1),
                reason: format!("Invalid YAML: {}.", error.info()),
            }),
            None => Ok((Event::stream_end(), (1, 1))),
        }
    }

    fn document(&mut self) -> Result<Value, Refusal> {
        loop {
            let (event, place) = self.next()?;
            match event {
                Event::StreamStart { .. } | Event::DocumentStart { .. } => {}
                Event::StreamEnd { .. } => return Err(refusal(place, "The file is empty.")),
                first => {
                    let value = self.value(first, place)?;
                    self.require_end()?;
                    return Ok(value);
                }
            }
        }
    }

    /// Reads to the end of the file, and fails if a second document follows.
    fn require_end(&mut self) -> Result<(), Refusal> {
        loop {
            let (event, place) = self.next()?;
            match event {
                Event::DocumentEnd { .. } => {}
                Event::StreamEnd { .. } => return Ok(()),
                _ => {
                    let reason = "The file contains several YAML documents; keep one per file.";
                    return Err(refusal(place, reason));
                }
            }
        }
    }

    fn value(&mut self, event: Event<'a>, place: (usize, usize)) -> Result<Value, Refusal> {
        let cost = if matches!(event, Event::MappingStart { .. }) { MAP_COST } else { 1 };
        let excess_pointer_bytes = self.pointer.len().saturating_sub(FREE_POINTER_BYTES);
        let cost = cost + excess_pointer_bytes / POINTER_BYTES_PER_VALUE;
        self.budget = self.budget.checked_sub(cost).ok_or_else(|| {
            refusal(place, "The bundle contains too many values, or very long keys; split it.")
        })?;

        if self.depth == MAX_DEPTH {
            return Err(refusal(
                place,
                "Values are nested more than 64 levels deep; flatten them.",
            ));
        }

        self.record_location(place);
        if event.anchor_id().is_some() || event.is_alias() {
            self.refuse(place, "YAML anchors and aliases are not supported; use $ref.");
        }
        if event.tag().is_some() {
            self.refuse(place, "YAML tags are not supported; remove the tag.");
        }

        self.depth += 1;
        let value = match event {
            Event::Scalar { value: text, style: ScalarStyle::Plain { .. }, .. } => {
                self.plain(&text, place)
            }
            Event::Scalar { value: text, .. } => Value::String(text.into_owned()),
            Event::SequenceStart { .. } => self.list()?,
            Event::MappingStart { .. } => self.map()?,
            _ => Value::Null,
        };

        self.depth -= 1;
        Ok(value)
    }

    fn list(&mut self) -> Result<Value, Refusal> {
        let mut values = Vec::new();
        loop {
            let (event, place) = self.next()?;
            if matches!(event, Event::SequenceEnd { .. }) {
                return Ok(Value::Array(values));
            }
            let parent_length = self.push_pointer_step(&values.len().to_string());
            values.push(self.value(event, place)?);
            self.pointer.truncate(parent_length);
        }
    }

    fn map(&mut self) -> Result<Value, Refusal> {
        let mut members = Map::new();
        loop {
            let (event, place) = self.next()?;
            let key = match event {
                Event::MappingEnd { .. } => return Ok(Value::Object(members)),
                Event::Scalar { value, anchor_id: 0, tag: None, .. } => value.into_owned(),
                _ => return Err(refusal(place, "A key must be a plain string.")),
            };
            if key == "<<" {
                self.refuse(place, "YAML merge keys are not supported; use $ref.");
            }

            let parent_length = self.push_pointer_step(&escaped(&key));
            self.record_location(place);
            let (event, at) = self.next()?;
            let value = self.value(event, at)?;
            self.pointer.truncate(parent_length);
            if members.contains_key(&key) {
                self.refuse(place, &format!("Duplicate key `{key}`; remove one."));
            }
            members.insert(key, value);
        }
    }

    /// Interprets a plain scalar as YAML 1.2 does, but accepts only JSON's number syntax.
    fn plain(&mut self, text: &str, place: (usize, usize)) -> Value {
        match text {
            "" | "~" | "null" => return Value::Null,
            "true" => return Value::Bool(true),
            "false" => return Value::Bool(false),
            _ => {}
        }

        if let Ok(number) = serde_json::from_str::<serde_json::Number>(text) {
            return Value::Number(number);
        }

        let lower = text.to_ascii_lowercase();
        if matches!(lower.as_str(), "true" | "false" | "null") {
            self.refuse(
                place,
                "Ambiguous value; write true, false and null in lower case, or quote the string.",
            );
        }

        // JSON has no such numbers as `+1`, `.5` or `0x1F`, but a YAML parser would read them.
        let digits = lower.trim_start_matches(['+', '-']);
        let yaml_number_prefixes = ["0x", "0o", "0b", ".inf", ".nan"];
        let numeric = digits.starts_with(|first: char| first.is_ascii_digit() || first == '.');
        if numeric
            && (digits.parse::<f64>().is_ok()
                || yaml_number_prefixes.iter().any(|prefix| digits.starts_with(prefix)))
        {
            self.refuse(place, "Ambiguous number; write it as a JSON number, or quote the string.");
        }
        Value::String(text.to_owned())
    }

    /// Appends a step to the pointer and returns its previous length.
    fn push_pointer_step(&mut self, step: &str) -> usize {
        let parent_length = self.pointer.len();
        self.pointer.push('/');
        self.pointer.push_str(step);
        parent_length
    }

    /// Records the first location of the current pointer, if it was requested.
    fn record_location(&mut self, place: (usize, usize)) {
        let wanted = self.places.as_mut().and_then(|places| places.get_mut(&self.pointer));
        if let Some(wanted @ None) = wanted {
            *wanted = Some(place);
        }
    }

    fn refuse(&mut self, place: (usize, usize), reason: &str) {
        if self.refusals.len() < MAX_REFUSALS {
            self.refusals.push(refusal(place, reason));
        }
    }
}

fn place(span: &Span) -> (usize, usize) {
    (span.start.line(), span.start.col() + 1)
}

fn refusal(place: (usize, usize), reason: &str) -> Refusal {
    Refusal { place, reason: reason.to_owned() }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    /// Parses YAML with a budget of 1,000 values, and returns each error as `LINE:COLUMN REASON`.
    /// For a valid text, it returns one line that starts with `taken`.
    fn reasons(text: &str) -> Vec<String> {
        match read(text, false, &mut 1000) {
            Ok(value) => vec![format!("taken: {value}")],
            Err(refusals) => refusals
                .into_iter()
                .map(|found| format!("{}:{} {}", found.place.0, found.place.1, found.reason))
                .collect(),
        }
    }

    #[test]
    fn parses_unambiguous_yaml() {
        let text = "a: 1.5\nb: [x, 2.11.0, 'no', no, 5d0c]\nc: {d: null, e: 9223372036854775807}\n";
        let value = read(text, false, &mut 1000).unwrap();
        assert_eq!(
            value,
            json!({"a": 1.5, "b": ["x", "2.11.0", "no", "no", "5d0c"],
                   "c": {"d": null, "e": 9_223_372_036_854_775_807_i64}})
        );
        let json = "{\n\t\"a\\/b\": [\"\\ud83d\\ude00\", 1e3, \"\\u0041\"]}";
        assert_eq!(read(json, true, &mut 1000).unwrap(), json!({"a/b": ["😀", 1e3, "A"]}));
    }

    #[test]
    fn rejects_ambiguous_yaml_with_its_location() {
        let found = reasons("a: &x 1\nb: *x\na: !!str 2\nc: 0x1F\n? [k]\n: 1\n");
        let expected = [
            "1:7 YAML anchors",
            "2:4 YAML anchors",
            "3:10 YAML tags",
            "3:1 Duplicate key `a`",
            "4:4 Ambiguous number",
            "5:3 A key",
        ];
        assert_eq!(found.len(), expected.len(), "{found:#?}");

        for (found, expected) in found.iter().zip(expected) {
            assert!(found.starts_with(expected), "{found} instead of {expected}");
        }

        // Other parsers read these as a boolean, null and a number.
        for word in ["True", "NULL", "-.Inf"] {
            assert!(reasons(&format!("a: {word}"))[0].contains("quote the string"), "{word}");
        }
        assert!(reasons("a: 1\n---\nb: 1\n")[0].contains("one per file"));
        assert!(reasons("")[0].contains("empty"));

        // The limits on depth and size apply, and extreme nesting does not overflow the stack.
        assert!(
            reasons(&format!("{}{}", "[".repeat(70), "]".repeat(70)))[0].contains("64 levels deep")
        );
        assert!(!reasons(&"[".repeat(1_000_000))[0].starts_with("taken"));
        assert!(reasons(&format!("[{}]", "1,".repeat(2000)))[0].contains("too many values"));

        // An unquoted key is valid YAML, but not JSON.
        assert!(read("{a: 1}", true, &mut 10).is_err());
    }

    #[test]
    fn locates_keys_and_items() {
        let pointers = ["/a", "/a/0", "/a/0/b~1c", "/a/1", "/b"];
        let mut places: Places = pointers.map(|pointer| (pointer.to_owned(), None)).into();
        locate("a:\n  - {b/c: 1}\n  - 2\n", &mut places);
        let places: Vec<_> = places.into_values().collect();
        assert_eq!(places, [Some((1, 1)), Some((2, 5)), Some((2, 6)), Some((3, 5)), None]);
    }
}
