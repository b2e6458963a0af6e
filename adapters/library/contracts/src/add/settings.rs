//! Writes the destination and aggregate type into a contract's `.toml` file for `contracts add`.
//!
//! A [`Draft`] is the contract version that is being added, and its `stem` is `NAME.vN`.
//!
//! Invariant: a version in `contracts.lock` keeps its values, and requesting others gives a
//! warning. Other keys are left unchanged.

use super::{Draft, WARNING};
use crate::Findings;
use crate::contract::{read_setting, toml_error};
use crate::lock::Lock;
use domain_core::identity::{AggregateType, LogicalDestinationId};
use toml::de::DeTable;

/// The other settings of a new contract's file.
const DEFAULTS: &str =
    "ordering = \"aggregate\"\nrequeue-horizon = \"7d\"\nsensitivity = \"internal\"\n";

impl Draft {
    /// The settings that a flag or an attribute gives, by key.
    fn given(&self) -> impl Iterator<Item = (&'static str, &str)> {
        let all = [("destination", &self.destination), ("aggregate", &self.aggregate)];
        all.into_iter().filter_map(|(key, value)| Some((key, value.as_deref()?)))
    }
}

/// Rejects the values that `contracts check` would reject.
pub(crate) fn validate(draft: &Draft) -> Result<(), Findings> {
    let destination = draft.destination.as_deref().and_then(|name| {
        let error = name.parse::<LogicalDestinationId>().err()?;
        Some(format!("{error}; `to` names a destination of the profile, not its topic"))
    });

    let aggregate = draft.aggregate.as_deref().and_then(|name| {
        let error = name.parse::<AggregateType>().err()?;
        Some(format!("{error}; `aggregate` names a type of entity, such as order"))
    });
    let found = destination
        .into_iter()
        .chain(aggregate)
        .map(|problem| format!("{} was not written: {problem}", draft.stem));
    Findings(found.collect()).or(())
}

/// The file's text. `base` is the version's current file, or else that of the previous version.
pub(crate) fn render(draft: &Draft, base: Option<&str>, lock: &Lock) -> Result<String, Findings> {
    let stem = &draft.stem;
    let mut text = match base {
        Some(text) => text.to_owned(),
        // The loop below fills in the two empty values.
        None if draft.destination.is_some() && draft.aggregate.is_some() => {
            format!("destination = \"\"\naggregate = \"\"\n{DEFAULTS}")
        }
        None => {
            return Err(format!(
                "{stem} is a new contract: set its destination and aggregate type with `to` and `aggregate` in \
                 #[event(…)], or with --to and --aggregate"
            )
            .into());
        }
    };

    for (key, given) in draft.given() {
        let value = lock.setting(stem, key).unwrap_or(given);
        if read_setting(&text, key).as_deref() == Some(value) {
            continue;
        }

        let table = DeTable::parse(&text).map_err(|error| {
            format!(
                "cannot set the {key} of {stem}: fix the contract's .toml file, {}",
                toml_error(&text, &error)
            )
        })?;
        let old_value_span = table
            .get_ref()
            .iter()
            .find(|(name, _)| name.get_ref() == key)
            .map(|(_, old)| old.span());

        match old_value_span {
            Some(old_value_span) => text.replace_range(old_value_span, &format!("{value:?}")),
            None => text.insert_str(0, &format!("{key} = {value:?}\n")),
        }
    }
    Ok(text)
}

/// A warning for each given value that differs from the locked one, or else from that in the
/// `previous` version's file.
pub(crate) fn conflicts(draft: &Draft, lock: &Lock, previous: Option<&str>) -> Vec<String> {
    let stem = &draft.stem;
    let conflict = |(key, given): (&str, &str)| match lock.setting(stem, key) {
        Some(locked) => (locked != given).then(|| {
            format!(
                "{WARNING}{stem} is locked, so its {key} stays {locked}. To use {given}, \
                 add the contract under another name"
            )
        }),
        None => {
            let other = read_setting(previous?, key).filter(|other| other != given)?;
            Some(format!(
                "{WARNING}the previous version's {key} is {other}; \
                 `countersign contracts check` fails until all versions have the same one"
            ))
        }
    };
    draft.given().filter_map(conflict).collect()
}

/// Describes the given settings whose values differ between two texts of the file.
pub(crate) fn changes(draft: &Draft, before: &str, after: &str) -> String {
    let change = |(key, _)| {
        let value = read_setting(after, key)?;
        (read_setting(before, key).as_ref() != Some(&value))
            .then(|| format!("{key} is now {value}"))
    };
    draft.given().filter_map(change).collect::<Vec<_>>().join(", ")
}
