//! Parses a profile's TOML into one setting for each declared key.
//!
//! Invariant: one pass finds every invalid, missing and unknown key, each with its line.

use super::keys::{ENVIRONMENT, KEYS};
use super::schema::{Default, Key};
use super::suggest;
use super::value::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::ops::Range;
use toml::Spanned;
use toml::de::{DeTable, DeValue};

/// Only this many unknown keys get a suggestion, because each is compared with every setting.
const SUGGESTIONS: usize = 20;
/// The most entries of a table such as `destinations`.
/// Each becomes a setting for every key of the table.
pub(super) const MAXIMUM_ENTRIES: usize = 10_000;
/// The longest full name of a key.
pub(super) const MAXIMUM_KEY_BYTES: usize = 512;

/// An error in a profile.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Problem {
    /// Counted from 1; none where a key is missing.
    pub line: Option<usize>,
    /// The key, or nothing when the text is not TOML.
    pub key: String,
    /// The message. It states the allowed values and never repeats the given one.
    pub what: String,
}

impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if !self.key.is_empty() {
            write!(f, "{}: ", self.key)?;
        }
        f.write_str(&self.what)
    }
}

/// A key with its value.
#[derive(Debug, Clone)]
pub struct Setting {
    /// The key's full name.
    pub name: String,
    /// Its value, if it has one.
    pub value: Option<Value>,
    /// The profile's line, or none for a default.
    pub line: Option<usize>,
}

/// The leaves by their dotted names. TOML can spell one name in several ways.
type LeavesByName<'l, 't> = BTreeMap<String, Vec<&'l Leaf<'t>>>;

/// Returns a setting for every declared key, and the errors. An invalid setting has no value.
///
/// # Errors
/// The profile exceeds a limit, and was not read further.
pub(super) fn read(text: &str) -> Result<(Vec<Setting>, Vec<Problem>), Vec<Problem>> {
    let (table, errors) = DeTable::parse_recoverable(text);
    let line_breaks: Vec<usize> = text.match_indices('\n').map(|(at, _)| at).collect();
    let line = |span: Range<usize>| 1 + line_breaks.partition_point(|at| *at < span.start);

    let mut problems = syntax_problems(text, &errors, line);

    let mut leaves = Vec::new();
    flatten(&mut Vec::new(), table.get_ref(), &mut leaves).map_err(|span| {
        vec![Problem {
            line: Some(line(span)),
            key: String::new(),
            what: format!(
                "the key's full name exceeds the limit of {MAXIMUM_KEY_BYTES} bytes; shorten it"
            ),
        }]
    })?;

    let mut by_name = LeavesByName::new();
    for leaf in &leaves {
        by_name.entry(leaf.path.join(".")).or_default().push(leaf);
    }

    // Some defaults depend on the environment, so it is read first.
    let production = leaves.iter().any(|leaf| {
        let value = leaf.value.map(Spanned::get_ref);
        leaf.path == [ENVIRONMENT.name]
            && matches!(value, Some(DeValue::String(word)) if word == "production")
    });

    // The entries that the profile has in a table, such as its destinations.
    let names_in = |table: &str| -> BTreeSet<&str> {
        let table: Vec<_> = table.split('.').collect();
        let named = leaves.iter().filter(|leaf| leaf.path.starts_with(&table));
        named.filter_map(|leaf| leaf.path.get(table.len()).copied()).collect()
    };

    // A key with `*` gives one setting for each entry of its table, and any other key gives one.
    let mut settings = Vec::new();
    for key in KEYS {
        let table = key.name.split_once(".*.").map(|(table, _)| table);
        let names = table.map_or_else(|| BTreeSet::from([""]), names_in);
        if names.len() > MAXIMUM_ENTRIES {
            return Err(vec![Problem {
                line: None,
                key: table.unwrap_or_default().to_owned(),
                what: format!(
                    "exceeds the limit of {MAXIMUM_ENTRIES} entries; split them between profiles"
                ),
            }]);
        }

        for name in names {
            let place: Vec<_> =
                key.name.split('.').map(|part| if part == "*" { name } else { part }).collect();
            settings.push(read_setting(key, &place, &by_name, production, line, &mut problems));
        }
    }

    // Only a profile that reads another service's topic can do without destinations.
    let reads_a_topic =
        leaves.iter().any(|leaf| matches!(leaf.path[..], ["subscriptions", _, "topic"]));
    if names_in("destinations").is_empty() && !reads_a_topic {
        problems.push(Problem {
            line: None,
            key: "destinations".to_owned(),
            what: "missing; add a [destinations.NAME] table with a topic for each \
                   destination that the contracts use"
                .to_owned(),
        });
    }

    report_unknown_keys(&leaves, &settings, line, &mut problems);
    problems.sort_by_key(|problem| problem.line.unwrap_or(usize::MAX));
    Ok((settings, problems))
}

/// A problem for each error of the TOML parser. `line` finds the line of a span of `text`.
fn syntax_problems(
    text: &str,
    errors: &[toml::de::Error],
    line: impl Fn(Range<usize>) -> usize,
) -> Vec<Problem> {
    // Text pasted from a web page often has these, and they are invisible in an editor.
    let spaces = text.match_indices('\u{a0}');
    let non_breaking: BTreeSet<usize> = spaces.map(|(at, _)| line(at..at)).collect();

    let problem = |error: &toml::de::Error| {
        let line = error.span().map(&line);
        let hint = if line.is_some_and(|line| non_breaking.contains(&line)) {
            "; this line contains a non-breaking space"
        } else {
            ""
        };
        Problem {
            line,
            key: String::new(),
            what: format!("invalid TOML: {}{hint}", error.message()),
        }
    };
    errors.iter().map(problem).collect()
}

/// Adds a problem for each value that belongs to no setting.
fn report_unknown_keys(
    leaves: &[Leaf<'_>],
    settings: &[Setting],
    line: impl Fn(Range<usize>) -> usize,
    problems: &mut Vec<Problem>,
) {
    let known: BTreeSet<&str> = settings.iter().map(|setting| setting.name.as_str()).collect();
    let mut unknown_keys = 0;
    for leaf in leaves.iter().filter(|leaf| leaf.value.is_some()) {
        let name = leaf.path.join(".");
        if !known.contains(name.as_str()) {
            unknown_keys += 1;
            let candidates: &[Setting] = if unknown_keys <= SUGGESTIONS { settings } else { &[] };
            problems.push(Problem {
                line: Some(line(leaf.span.clone())),
                what: suggest::unknown_key(&name, candidates),
                key: name,
            });
        }
    }
}

/// A value somewhere in the profile, or a table's heading.
struct Leaf<'t> {
    path: Vec<&'t str>,
    /// `None` for a table.
    value: Option<&'t Spanned<DeValue<'t>>>,
    span: Range<usize>,
}

/// Collects the leaves of `table`, which is at `path`.
/// Fails with the place of a key whose full name is too long.
fn flatten<'t>(
    path: &mut Vec<&'t str>,
    table: &'t DeTable<'t>,
    leaves: &mut Vec<Leaf<'t>>,
) -> Result<(), Range<usize>> {
    for (name, value) in table {
        path.push(name.get_ref());
        if path.iter().map(|part| part.len() + 1).sum::<usize>() - 1 > MAXIMUM_KEY_BYTES {
            return Err(name.span());
        }

        let inner = match value.get_ref() {
            // The names in this table are not profile keys.
            DeValue::Table(_) if matches!(path[..], ["destinations", _, "headers"]) => None,
            DeValue::Table(inner) => Some(inner),
            _ => None,
        };
        leaves.push(Leaf {
            path: path.clone(),
            value: inner.is_none().then_some(value),
            span: name.span(),
        });

        if let Some(inner) = inner {
            flatten(path, inner, leaves)?;
        }
        path.pop();
    }
    Ok(())
}

/// Reads the key at the path `place`, or takes its default. An error is added to `problems`.
fn read_setting(
    key: &'static Key,
    place: &[&str],
    leaves: &LeavesByName<'_, '_>,
    production: bool,
    line: impl Fn(Range<usize>) -> usize,
    problems: &mut Vec<Problem>,
) -> Setting {
    let name = place.join(".");
    // `"min.insync.replicas"` in quotes is one TOML key and without them three; both name the same
    // setting.
    let spellings = || leaves.get(&name).into_iter().flatten();
    let written = spellings().find(|leaf| leaf.path == place).or_else(|| spellings().next());

    let at = written.map(|leaf| line(leaf.span.clone()));
    let default = match key.default {
        Default::Is(text) => Some(text),
        Default::By { production: text, .. } if production => Some(text),
        Default::By { development: text, .. } => Some(text),
        Default::Nothing | Default::Required => None,
    };

    let value = match (written.map(|leaf| &leaf.value), default) {
        (Some(Some(value)), _) => key.read(value.get_ref()).map(Some),
        // The profile has a table where a value belongs.
        (Some(None), _) => Err(key.allowed()),
        (None, Some(text)) => key.kind.accept(text).map(Some),
        (None, None) => {
            if matches!(key.default, Default::Required) {
                problems.push(Problem {
                    line: None,
                    key: name.clone(),
                    what: format!("missing; set it to {}", key.allowed()),
                });
            }
            Ok(None)
        }
    };
    let value = value.unwrap_or_else(|allowed| {
        problems.push(Problem { line: at, key: name.clone(), what: format!("must be {allowed}") });
        None
    });
    Setting { name, value, line: at }
}
