//! Resolves the config providers and variables in a connector's settings from this machine's
//! environment and files.
//!
//! Invariant: only settings that `adopt plan` needs to reproduce the connector's records are
//! resolved, so credentials are never looked up.

use super::properties;
use anyhow::Context as _;
use application_core::debezium::adopt::Remark;
use application_core::debezium::ports::connect::ConnectorConfig;
use std::collections::BTreeMap;
use std::io::ErrorKind;

/// The key prefixes, separated by spaces, of the settings that determine the connector's records.
const PLANNED_PREFIXES: &str = "transforms table. schema.include. schema.exclude. slot. publication. plugin.name topic.prefix \
    database.server.name time.precision.mode binary.handling.mode message.prefix. provide.transaction.metadata";
/// The most placeholders that are replaced in one setting.
/// Properties can refer to each other in a cycle.
const MAX_LOOKUPS: usize = 32;

/// The syntax of a placeholder.
pub(super) enum Syntax {
    /// `${PROVIDER:PATH:KEY}`, or `${NAME}` in a template.
    Connect,
    /// `${NAME:DEFAULT}`, which another `$` or a backslash escapes.
    /// `NAME` is a variable or one of these properties.
    Server(BTreeMap<String, String>),
}

/// A placeholder that was replaced.
pub(super) struct Resolved {
    setting: String,
    value: String,
}

/// Replaces the placeholders that have a value here. The planner reports the others.
pub(super) fn resolve(
    config: &mut ConnectorConfig,
    syntax: &Syntax,
) -> anyhow::Result<Vec<Resolved>> {
    let mut resolved = Vec::new();
    for (key, text) in config.0.iter_mut().filter(|(key, _)| is_needed_by_plan(key)) {
        let mut values = Vec::new();
        *text = expand(key, text, syntax, &mut values).with_context(|| key.clone())?;
        resolved.extend(values.into_iter().map(|value| Resolved { setting: key.clone(), value }));
    }
    Ok(resolved)
}

/// Returns `rest`, which is text of the setting `key`, with its placeholders replaced. Each value
/// that is looked up is added to `values`, which also counts towards [`MAX_LOOKUPS`].
fn expand(
    key: &str,
    mut rest: &str,
    syntax: &Syntax,
    values: &mut Vec<String>,
) -> anyhow::Result<String> {
    let mut text = String::new();
    let is_server = matches!(syntax, Syntax::Server(_));

    while let Some((before, reference)) = rest.split_once("${")
        && let Some((name, after)) = split_at_closing_brace(reference)
    {
        let before_escape = before.strip_suffix(['$', '\\']).filter(|_| is_server);
        let is_escaped = before_escape.is_some();
        // In a router's replacement, `${name}` refers to a group of its regular expression.
        let is_regex_group =
            !is_server && key.ends_with(".replacement") && name.chars().all(char::is_alphanumeric);
        let should_look_up = !is_escaped && !is_regex_group && values.len() < MAX_LOOKUPS;
        let value = if should_look_up { look_up(name, syntax)? } else { None };
        values.extend(value.clone());
        text += before_escape.unwrap_or(before);

        // Debezium Server's values can contain placeholders themselves. A placeholder without a
        // value stays as it is.
        text += &match value {
            Some(value) if is_server => expand(key, &value, syntax, values)?,
            Some(value) => value,
            None => format!("${{{name}}}"),
        };
        rest = after;
    }
    Ok(text + rest)
}

/// Splits the text after a `${` at the matching brace. Placeholders can be nested.
fn split_at_closing_brace(text: &str) -> Option<(&str, &str)> {
    let mut depth = 1;
    text.split_once(|letter: char| {
        match letter {
            '{' => depth += 1,
            '}' => depth -= 1,
            _ => {}
        }
        depth == 0
    })
}

/// Keeps the resolved values out of the remarks, and adds a note on each setting.
pub(super) fn annotate(resolved: Vec<Resolved>, remarks: &mut Vec<Remark>) {
    let mut notes = Vec::new();
    for Resolved { setting, value } in resolved {
        for remark in
            remarks.iter_mut().filter(|remark| remark.setting == setting && !value.is_empty())
        {
            remark.text = remark.text.replace(&value, "${...}");
        }
        let text = "its placeholder was resolved on this machine; check that the connector gets the same value";
        notes.push(Remark { setting, blocking: false, text: text.to_owned() });
    }

    notes.dedup();
    remarks.extend(notes);
}

/// Whether `adopt plan` needs this setting's value.
fn is_needed_by_plan(key: &str) -> bool {
    PLANNED_PREFIXES.split(' ').any(|start| key.starts_with(start))
        || key.ends_with(".converter")
        || key.ends_with(".schemas.enable")
}

/// The value on this machine for `reference`, the text between a placeholder's braces.
fn look_up(reference: &str, syntax: &Syntax) -> anyhow::Result<Option<String>> {
    let environment_variable = |name: &str| std::env::var(name).ok();
    Ok(match (syntax, reference.split_once(':')) {
        // A computed name is left for `--set`, because its default may be the wrong value.
        (_, Some((name, _))) if name.contains('{') => None,
        // The order and the spellings of MicroProfile Config, in which an empty value is an absent
        // one.
        (Syntax::Server(file), parts) => {
            let name = parts.map_or(reference, |(name, _)| name);
            let default = parts.map(|(_, default)| default.to_owned());
            let underscored = name.replace(|letter: char| !letter.is_ascii_alphanumeric(), "_");
            let value = [name, &underscored, &underscored.to_uppercase()]
                .into_iter()
                .find_map(environment_variable)
                .or_else(|| file.get(name).cloned());
            value.filter(|value| !value.is_empty()).or(default)
        }
        // Kafka Connect: a template's variable, or an environment or file config provider.
        (_, None) => environment_variable(reference),
        (_, Some(("env" | "strimzienv", name))) => {
            environment_variable(name.trim_start_matches(':'))
        }
        (_, Some(("file" | "strimzifile", place))) => match place.split_once(':') {
            Some((path, key)) => read_property(path, key)?,
            None => None,
        },
        _ => None,
    })
}

/// Reads one key of a properties file. `None` if the file cannot be opened on this machine, or
/// lacks the key. A file with invalid content is an error.
fn read_property(path: &str, key: &str) -> anyhow::Result<Option<String>> {
    match library_input::CONNECTOR.read_to_string(path) {
        Ok(text) => Ok(properties::parse(&text).with_context(|| path.to_owned())?.remove(key)),
        Err(error) if error.kind() == ErrorKind::InvalidData => {
            Err(error).with_context(|| format!("cannot read {path}"))
        }
        Err(_) => Ok(None),
    }
}
