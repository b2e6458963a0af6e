//! Prints the effective settings, and the reference of all keys.
//!
//! Invariant: a secret is shown as its reference, never as its value.

use super::keys::{DESTINATION_HEADERS, RELAY_POLL_INTERVAL};
use super::{Default, KEYS, Key, Kind, Profile, Setting, Value};
use serde_json::json;
use std::fmt::Write as _;
use std::path::Path;

impl Profile {
    /// Every value as TOML, with where it comes from. Keys without a value are comments.
    pub fn as_text(&self) -> String {
        settings_as_text(&self.file, &self.shown_settings())
    }

    /// The same as JSON.
    pub fn as_json(&self) -> serde_json::Value {
        settings_as_json(&self.file, &self.shown_settings())
    }
}

pub(crate) fn settings_as_text(file: &Path, settings: &[Setting]) -> String {
    let file = file.display();
    let mut text = String::new();
    for setting in settings {
        let name = &setting.name;
        let line = match &setting.value {
            // Copying this default into a profile would turn adaptive polling off.
            Some(_) if RELAY_POLL_INTERVAL.matches(&setting.name) && setting.line.is_none() => {
                format!("# {name} is not set: polling is adaptive")
            }
            Some(Value::Texts(headers)) if DESTINATION_HEADERS.entry_in(name).is_some() => {
                format!("{name} = {}", toml::Value::from(super::formats::declarations(headers)))
            }
            Some(value) => format!("{name} = {value}"),
            None => format!("# {name} is not set"),
        };

        let origin = match setting.line {
            Some(line) => format!("{file}:{line}"),
            None => "default".to_owned(),
        };
        let _ = writeln!(text, "{line:<60} # {origin}");
    }
    text
}

pub(crate) fn settings_as_json(file: &Path, settings: &[Setting]) -> serde_json::Value {
    let settings = settings.iter().map(|setting| {
        json!({
            "key": setting.name,
            "name": setting.name,
            "value": setting.value.as_ref().map(ToString::to_string),
            "line": setting.line,
        })
    });
    json!({ "file": file, "settings": settings.collect::<Vec<_>>() })
}

/// The tables of `docs/reference/configuration.md`.
pub fn reference() -> String {
    let mut text = "| Key | Value | Default | Description |\n|---|---|---|---|\n".to_owned();
    for key in KEYS {
        let _ = writeln!(text, "{}", row(key));
    }
    text
}

/// One key's row in the reference. A key whose default is applied by the code that reads it ends
/// its description with "Defaults to VALUE.", which moves to the column of defaults.
fn row(key: &Key) -> String {
    let (description, fallback) =
        key.about.split_once(" Defaults to ").unwrap_or((key.about, "none"));
    let default = match key.default {
        Default::Required => "required".to_owned(),
        Default::Nothing => fallback.trim_end_matches('.').to_owned(),
        Default::Is(value) if RELAY_POLL_INTERVAL.matches(key.name) => {
            format!("adaptive; in a backlog `{value}`")
        }
        Default::Is(value) => format!("`{value}`"),
        Default::By { production, development } => {
            format!("`{production}`, in development `{development}`")
        }
    };

    let value = match key.kind {
        Kind::Secret => "a [secret](#secrets)".to_owned(),
        Kind::Name(most) => format!("text, up to {most} bytes"),
        Kind::Count(least, most) => format!("{least} to {most}"),
        Kind::Word(words) => format!("\"{}\"", words.join("\", \"")),
        // A list of durations has this kind too, with its own description.
        Kind::Names if key.allowed() == key.kind.allowed() => "a list".to_owned(),
        _ => key.allowed(),
    };
    format!("| `{}` | {value} | {default} | {description} |", key.name)
}
