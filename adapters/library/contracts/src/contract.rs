//! Parses and validates one contract version: its JSON Schema, and its *terms*, the settings in its
//! `.toml` file.
//!
//! Invariant: a value of this type has passed every check that needs no other file.

use crate::Findings;
use crate::review::review;
use application_core::relay::ports::LONGEST_HORIZON;
use application_core::wire::ContractFormat;
use domain_core::duration::{self, WithUnit};
use domain_core::identity::{AggregateType, ContractId, LogicalDestinationId, PayloadVersion};
use shared_contract::schema::{Schema, sha256};
use std::fmt::Display;
use std::time::Duration;

/// One version of a contract.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Contract {
    /// Its name.
    pub id: ContractId,
    /// The version of its payload.
    pub version: PayloadVersion,
    /// The destination of its events.
    pub destination: LogicalDestinationId,
    /// The aggregate type of its events.
    pub aggregate: AggregateType,
    /// Whether the events of one aggregate are kept in order.
    pub ordered: bool,
    /// For how long after its append the same event may be sent again.
    pub requeue_horizon: Duration,
    /// The sensitivity class of its payloads.
    pub sensitivity: Sensitivity,
    /// The exact schema document.
    pub schema: String,
    /// SHA-256 of the schema document.
    pub schema_sha256: String,
}

/// A payload's sensitivity class: `public`, `internal`, `confidential` or `restricted`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Sensitivity(&'static str);

impl Sensitivity {
    /// The class's name.
    pub fn as_str(self) -> &'static str {
        self.0
    }
}

const SENSITIVITIES: [&str; 4] = ["public", "internal", "confidential", "restricted"];

impl Contract {
    /// Reads the two files of `stem`, which is `NAME.vN`.
    ///
    /// # Errors
    /// Lists every problem in them.
    pub fn read(stem: &str, terms: &str, schema: String) -> Result<Self, Findings> {
        let mut found = Vec::new();
        let name = parse_stem(stem).map_err(|finding| found.push(format!("{stem}: {finding}")));
        let reviewed = Schema::compile(&schema).and_then(|_| review(&schema));
        if let Err(Findings(findings)) = reviewed {
            found.extend(findings.iter().map(|finding| format!("{stem}.schema.json: {finding}")));
        }

        let mut terms = Terms::parse(terms);
        let destination = terms.take("destination", None, str::parse::<LogicalDestinationId>);
        let aggregate = terms.take("aggregate", None, str::parse::<AggregateType>);
        let ordered = terms.take("ordering", Some("aggregate"), parse_ordering);
        let requeue_horizon = terms.take("requeue-horizon", Some("7d"), parse_horizon);
        let sensitivity = terms.take("sensitivity", Some("internal"), parse_sensitivity);
        terms.take_retention();
        terms.take_sequence();
        terms.take_aggregate_lock();

        let accepts_empty = |schema: Schema| schema.check(&serde_json::json!({})).is_ok();
        if terms.take_format().tombstone && !Schema::compile(&schema).map_or(true, accepts_empty) {
            found.push(format!(
                "{stem}.schema.json: must accept `{{}}`, because consumers receive a tombstone without its payload"
            ));
        }

        found.extend(terms.findings().map(|finding| format!("{stem}.toml: {finding}")));
        let contract = || {
            let (id, version) = name.ok()?;
            Some(Self {
                id,
                version,
                destination: destination?,
                aggregate: aggregate?,
                ordered: ordered?,
                requeue_horizon: requeue_horizon?,
                sensitivity: sensitivity?,
                schema_sha256: sha256(&schema),
                schema,
            })
        };

        match contract() {
            Some(contract) if found.is_empty() => Ok(contract),
            _ => Err(Findings(found)),
        }
    }

    /// `NAME.vN`, which its files are named after.
    pub fn stem(&self) -> String {
        format!("{}.v{}", self.id, self.version)
    }

    /// The terms that the lock records, under their keys in the contract file.
    pub(crate) fn terms(&self) -> [(&'static str, String); 6] {
        [
            ("destination", self.destination.to_string()),
            ("aggregate", self.aggregate.to_string()),
            ("ordering", if self.ordered { "aggregate" } else { "none" }.to_owned()),
            ("requeue-horizon", render_horizon(self.requeue_horizon)),
            ("sensitivity", self.sensitivity.0.to_owned()),
            ("schema-sha256", self.schema_sha256.clone()),
        ]
    }
}

/// The wire settings in a contract file that [`Contract::read`] accepts.
pub(crate) fn read_format(terms: &str) -> ContractFormat {
    Terms::parse(terms).take_format()
}

/// A text setting of a contract file, valid or not.
pub(crate) fn read_setting(terms: &str, key: &str) -> Option<String> {
    Terms::parse(terms).take(key, None, str::parse::<String>)
}

/// The retention period in a contract file that [`Contract::read`] accepts.
pub(crate) fn read_retention(terms: &str) -> Option<Duration> {
    Terms::parse(terms).take_retention()
}

/// Whether a contract file that [`Contract::read`] accepts requires an explicit sequence.
pub(crate) fn read_requires_sequence(terms: &str) -> bool {
    Terms::parse(terms).take_sequence()
}

/// Whether a contract file that [`Contract::read`] accepts leaves the aggregate's lock on.
pub(crate) fn read_aggregate_lock(terms: &str) -> bool {
    Terms::parse(terms).take_aggregate_lock()
}

fn parse_event_type(text: &str) -> Result<String, &'static str> {
    let valid =
        (1..=255).contains(&text.len()) && text.trim() == text && !text.contains(char::is_control);
    valid
        .then(|| text.to_owned())
        .ok_or("must be 1 to 255 bytes without control characters or surrounding spaces")
}

/// `NAME.vN`.
pub(crate) fn parse_stem(stem: &str) -> Result<(ContractId, PayloadVersion), String> {
    let form =
        || "the name must have the form CONTRACT.vN, such as `shop.order.placed.v1`".to_owned();
    let (name, digits) = stem.rsplit_once(".v").ok_or_else(form)?;
    let number: i64 = digits.parse().map_err(|_| form())?;
    if number.to_string() != digits {
        return Err(form());
    }

    let id = ContractId::parse(name).map_err(|error| {
        format!(
            "{error}. Use lower-case words joined by dots, such as `clinic.appointment.booked`. \
             If consumers expect this name as the event's type, \
             set `event-type = {name:?}` in the contract's .toml file"
        )
    })?;

    let version = PayloadVersion::new(number).map_err(|error| error.to_string())?;
    Ok((id, version))
}

fn parse_ordering(text: &str) -> Result<bool, &'static str> {
    match text {
        "aggregate" => Ok(true),
        "none" => Ok(false),
        _ => Err("must be `aggregate` (events are ordered per aggregate) or `none`"),
    }
}

fn parse_sensitivity(text: &str) -> Result<Sensitivity, &'static str> {
    let known = SENSITIVITIES.into_iter().find(|word| *word == text);
    known.map(Sensitivity).ok_or("must be `public`, `internal`, `confidential` or `restricted`")
}

fn parse_horizon(text: &str) -> Result<Duration, &'static str> {
    const RULE: &str =
        "must be a duration from 1s to 30d: an integer followed by s, m, h or d, such as `7d`";
    parse_duration(text, LONGEST_HORIZON).ok_or(RULE)
}

fn parse_retention(text: &str) -> Result<Duration, &'static str> {
    parse_duration(text, Duration::from_secs(36_500 * 86_400)).ok_or(
        "must be a duration from 1s to 36500d: an integer followed by s, m, h or d, such as `90d`",
    )
}

fn parse_duration(text: &str, longest: Duration) -> Option<Duration> {
    let duration = duration::parse(text).filter(|_| !text.ends_with("ms"))?;
    (Duration::from_secs(1)..=longest).contains(&duration).then_some(duration)
}

/// Uses the largest unit that divides the duration, so that `168h` and `7d` compare equal.
fn render_horizon(horizon: Duration) -> String {
    WithUnit(horizon).to_string()
}

/// A TOML error with its line number.
pub(crate) fn toml_error(text: &str, error: &toml::de::Error) -> String {
    let before = error.span().and_then(|span| text.get(..span.start));
    let line = before.map_or(1, |before| before.matches('\n').count() + 1);
    format!("line {line}: {}", error.message())
}

/// The contract file, parsed key by key so that every problem is reported.
struct Terms {
    /// `None` after a syntax error, which is then the only finding.
    table: Option<toml::Table>,
    findings: Vec<String>,
}

impl Terms {
    fn parse(text: &str) -> Self {
        match text.parse() {
            Ok(table) => Self { table: Some(table), findings: Vec::new() },
            Err(error) => Self { table: None, findings: vec![toml_error(text, &error)] },
        }
    }

    fn take<T, E: Display>(
        &mut self,
        key: &str,
        default: Option<&str>,
        parse: impl FnOnce(&str) -> Result<T, E>,
    ) -> Option<T> {
        let parsed = match (self.table.as_mut()?.remove(key), default) {
            (Some(toml::Value::String(text)), _) => parse(&text),
            (None, Some(default)) => parse(default),
            (Some(_), _) => {
                self.findings.push(format!("`{key}` must be a quoted string"));
                return None;
            }
            (None, None) => {
                self.findings.push(format!("`{key}` is missing"));
                return None;
            }
        };
        parsed.map_err(|error| self.findings.push(format!("`{key}`: {error}"))).ok()
    }

    fn take_retention(&mut self) -> Option<Duration> {
        let is_set = self.table.as_ref()?.contains_key("retention");
        is_set.then(|| self.take("retention", None, parse_retention))?
    }

    fn take_sequence(&mut self) -> bool {
        let parse = |text: &str| match text {
            "required" => Ok(true),
            "optional" => Ok(false),
            _ => {
                Err("must be `required` (every append gives the aggregate's version) or `optional`")
            }
        };
        self.take("sequence", Some("optional"), parse) == Some(true)
    }

    fn take_aggregate_lock(&mut self) -> bool {
        let parse = |text: &str| match text {
            "on" => Ok(true),
            "off" => Ok(false),
            _ => Err("must be `on` (an append waits for its aggregate's other writers) or `off`"),
        };
        self.take("aggregate-lock", Some("on"), parse) != Some(false)
    }

    fn take_format(&mut self) -> ContractFormat {
        let Some(table) = &mut self.table else {
            return ContractFormat::default();
        };

        let tombstone = table.remove("tombstone").map(|value| value.as_bool());
        if tombstone == Some(None) {
            self.findings.push("`tombstone` must be true or false, without quotes".to_owned());
        }

        let named = table.contains_key("event-type");
        ContractFormat {
            event_type: named.then(|| self.take("event-type", None, parse_event_type)).flatten(),
            tombstone: tombstone == Some(Some(true)),
        }
    }

    fn findings(self) -> impl Iterator<Item = String> {
        let unknown = self.table.into_iter().flatten().map(|(key, _)| {
            format!(
                "unknown key `{key}`; valid keys are destination, aggregate, ordering, \
                 aggregate-lock, requeue-horizon, retention, sequence, sensitivity, event-type \
                 and tombstone"
            )
        });
        self.findings.into_iter().chain(unknown)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SCHEMA: &str = r#"{"$schema":"https://json-schema.org/draft/2020-12/schema","type":"object",
        "properties":{"a":{"type":"string"}},"additionalProperties":false}"#;

    #[test]
    fn needs_only_a_destination_and_an_aggregate() {
        let terms = "destination = \"shop-events\"\naggregate = \"order\"";
        let contract =
            Contract::read("shop.order.placed.v12", terms, SCHEMA.to_owned()).expect("reads");
        assert_eq!(contract.stem(), "shop.order.placed.v12");
        assert!(contract.ordered);
        assert_eq!(contract.requeue_horizon, Duration::from_secs(7 * 86_400));
        assert_eq!(contract.sensitivity.as_str(), "internal");
    }

    #[test]
    fn reports_all_problems_at_once() {
        let terms = "destination = \"Shop\"\nordering = \"any\"\nrequeue-horizon = 7\nsensitivity = \"secret\"\nhorizon = \"1d\"";
        let schema = SCHEMA.replace("\"string\"", "\"text\"");
        let Findings(found) = Contract::read("shop.v01", terms, schema).expect_err("wrong");

        for (file, words) in [
            ("shop.v01", "CONTRACT.vN"),
            ("shop.v01.schema.json", "/properties/a/type"),
            ("shop.v01.toml", "`destination`: logical destination id"),
            ("shop.v01.toml", "`aggregate` is missing"),
            ("shop.v01.toml", "`ordering`: must be"),
            ("shop.v01.toml", "`requeue-horizon` must be a quoted string"),
            ("shop.v01.toml", "`sensitivity`: must be"),
            ("shop.v01.toml", "unknown key `horizon`"),
        ] {
            let is_reported = |finding: &String| {
                finding.starts_with(&format!("{file}: ")) && finding.contains(words)
            };
            assert!(found.iter().any(is_reported), "{file} {words}: {found:#?}");
        }
        assert_eq!(found.len(), 8, "{found:#?}");
    }

    #[test]
    fn reports_the_line_of_a_toml_error() {
        let Findings(found) =
            Contract::read("a.b.v1", "destination = \"a\"\naggregate = order", SCHEMA.to_owned())
                .expect_err("no quotes");
        assert!(found[0].starts_with("a.b.v1.toml: line 2: "), "{found:?}");
        assert_eq!(found.len(), 1, "{found:?}");
    }

    #[test]
    fn horizons_have_one_form_in_the_lock() {
        for (text, rendered) in [("168h", "7d"), ("90s", "90s"), ("3600s", "1h"), ("720h", "30d")] {
            assert_eq!(parse_horizon(text).map(render_horizon), Ok(rendered.to_owned()));
        }
        for bad in
            ["", "7", "d", "0d", "-1d", "1.5d", "7 d", "7w", "31d", "99999999999999999999d", "7é"]
        {
            assert!(parse_horizon(bad).is_err(), "{bad}");
        }
    }
}
