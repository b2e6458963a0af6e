//! Converts a profile of layout 1, the first prototype, and the YAML manifests that it names.
//!
//! Invariant: schemas keep their bytes, so their hashes still match the stored events. Every old
//! key is either carried over or named in the notes, and the result has passed the current checks.

use super::Problem;
use anyhow::{Context as _, anyhow, bail, ensure};
use contracts::Contract;
use domain_core::duration;
use inbound_cli::ConvertedProfile;
use library_input::{CONTRACT, Limit, PROFILE, SCHEMA};
use serde::Deserialize;
use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::path::{Path, PathBuf};
use toml::{Table, Value};

/// Keys whose values carry over unchanged, and their current names.
const RENAMED: [(&str, &str); 13] = [
    ("environment", "environment"),
    ("expected-state", "expected-state"),
    ("store.url", "database"),
    ("kafka.bootstrap-servers", "kafka.brokers"),
    ("kafka.security.username", "kafka.username"),
    ("kafka.security.password", "kafka.password"),
    ("kafka.security.ca", "kafka.ca"),
    ("kafka.provisioning.trusted-keys", "kafka.evidence-keys"),
    ("outbox.window.records", "relay.batch-size"),
    ("outbox.capacity.maximum-unresolved", "backlog.maximum-events"),
    ("outbox.capacity.maximum-oldest-age", "backlog.maximum-age"),
    ("outbox.capacity.maximum-growth-per-second", "backlog.maximum-growth"),
    ("outbox.capacity.maximum-store-bytes", "backlog.maximum-bytes"),
];
/// The same within a destination.
const RENAMED_IN_DESTINATION: [(&str, &str); 3] = [
    ("topic", "topic"),
    ("minimum-in-sync-replicas", "minimum-in-sync-replicas"),
    ("topic-maximum-bytes", "record-bytes"),
];

#[derive(Deserialize)]
#[serde(rename_all = "kebab-case")]
struct Manifest {
    contract_id: String,
    payload_version: u32,
    logical_destination: String,
    aggregate_type: String,
    payload_schema: SchemaFile,
    ordering: String,
    sensitivity: String,
    same_event_requeue_horizon: String,
}

#[derive(Deserialize)]
struct SchemaFile {
    file: PathBuf,
    sha256: String,
}

/// Values by their dotted names.
type Keys = BTreeMap<String, Value>;

/// Rejects a layout 1 profile with one problem that names the remedy, instead of one for each of
/// its keys.
pub(super) fn reject(text: &str) -> Result<(), Vec<Problem>> {
    if text.parse().ok().and_then(old_keys).is_none() {
        return Ok(());
    }
    Err(vec![Problem {
        line: None,
        key: "app.messaging".to_owned(),
        what: "this is a layout 1 profile; convert it and its contracts with `countersign config convert FILE --to DIRECTORY`"
            .to_owned(),
    }])
}

/// Reads the old profile and its manifests, and returns the files that replace them.
pub(crate) fn convert(file: &Path) -> anyhow::Result<ConvertedProfile> {
    let text = read(file, PROFILE)?;
    // The error's own text quotes the line, which may hold a secret.
    let table = text.parse().map_err(|error: toml::de::Error| {
        let before = error.span().and_then(|span| text.get(..span.start));
        let line = before.unwrap_or_default().matches('\n').count() + 1;
        anyhow!("{}: line {line}: invalid TOML: {}", file.display(), error.message())
    })?;

    let mut old = old_keys(table).with_context(|| {
        let file = file.display();
        format!("{file} is not a layout 1 profile: expected TOML with an [app.messaging] table")
    })?;
    let folder = file.parent().unwrap_or(Path::new(""));
    let Some(Value::Array(manifests)) = old.remove("contracts.manifests") else {
        bail!(
            "{} names no contracts.manifests; convert the active profile, and set expected-state in the result",
            file.display()
        );
    };

    let mut converted = ConvertedProfile::default();
    for manifest in &manifests {
        let manifest = manifest.as_str().context("contracts.manifests: must be a list of paths")?;
        let manifest = folder.join(manifest);
        let files = contract(&manifest)
            .with_context(|| format!("cannot convert {}", manifest.display()))?;
        converted.contracts.extend(files);
    }

    // This key selected SQLite, for which there are no profiles any more.
    if old.contains_key("store.path") {
        converted.notes.push(
            "No profile was written: `serve` needs PostgreSQL and Kafka. \
             A program that embeds the relay imports the SQLite file when it opens it."
                .to_owned(),
        );
        return Ok(converted);
    }

    let profile = render(&current_keys(&mut old, folder, &mut converted.notes)?)?;
    if let Err(problems) = super::load::parse(&profile, file) {
        let problems: Vec<_> = problems.iter().map(ToString::to_string).collect();
        bail!(
            "the converted profile would be invalid; fix the old values of:\n  {}",
            problems.join("\n  ")
        );
    }

    converted.profile = Some(profile);
    if !old.is_empty() {
        converted.notes.push(format!(
            "These keys were not carried over, because the current defaults replace them: {}.",
            old.into_keys().collect::<Vec<_>>().join(", ")
        ));
    }
    Ok(converted)
}

/// Moves every key that has an equivalent out of `old`.
fn current_keys(old: &mut Keys, folder: &Path, notes: &mut Vec<String>) -> anyhow::Result<Keys> {
    let mut new = Keys::new();
    for (from, to) in RENAMED {
        new.extend(old.remove(from).map(|value| (to.to_owned(), value)));
    }

    for key in old.keys().cloned().collect::<Vec<_>>() {
        if let Some((destination, name)) = key.rsplit_once('.')
            && destination.starts_with("destinations.")
            && let Some((_, to)) = RENAMED_IN_DESTINATION.iter().find(|renamed| renamed.0 == name)
        {
            new.extend(old.remove(&key).map(|value| (format!("{destination}.{to}"), value)));
        }
    }

    if let Some(Value::String(path)) = old.remove("kafka.provisioning.evidence") {
        let path = std::path::absolute(folder.join(path))?;
        new.insert("kafka.evidence".into(), path.display().to_string().into());
    }

    // The old profile could keep the addresses in a separate file.
    if let Some(Value::String(path)) = old.remove("endpoints-file") {
        let mut endpoints = Keys::new();
        if let Some(table) =
            read(&folder.join(&path), CONTRACT).ok().and_then(|text| text.parse().ok())
        {
            flatten("", table, &mut endpoints);
        }

        let brokers = endpoints.remove("kafka.bootstrap-servers").unwrap_or_else(|| {
            notes.push(format!("{path} could not be read: set kafka.brokers."));
            vec!["localhost:9092"].into()
        });
        new.insert("kafka.brokers".into(), brokers);
        new.insert("database".into(), "secret://env/DATABASE_URL".into());
        notes.push(format!("Set DATABASE_URL to the database.url of {path}."));
    }

    // One retention period replaces two, so it is the longer one.
    let periods = ["audit-retention", "replay-horizon"]
        .into_iter()
        .filter_map(|key| old.remove(&format!("outbox.retention.{key}")));

    let period = periods
        .max_by_key(|period| period.as_str().and_then(duration::parse))
        .unwrap_or_else(|| {
            notes.push(
                "The old profile deleted no events, so retention.period is the maximum.".to_owned(),
            );
            "3650d".into()
        });
    new.insert("retention.period".into(), period);
    Ok(new)
}

/// Converts one manifest into a contract's two files, its terms in TOML and its schema.
/// Returns the name and the content of each.
fn contract(file: &Path) -> anyhow::Result<[(String, String); 2]> {
    let manifest: Manifest = serde_saphyr::from_str(&read(file, CONTRACT)?)?;
    let schema_file = file.with_file_name("").join(&manifest.payload_schema.file);
    let schema = read(&schema_file, SCHEMA)?;
    let ordering = match manifest.ordering.as_str() {
        "aggregate-sequence" => "aggregate",
        other => other,
    };

    let mut terms = String::new();
    for (key, value) in [
        ("destination", manifest.logical_destination.as_str()),
        ("aggregate", &manifest.aggregate_type),
        ("ordering", ordering),
        ("requeue-horizon", &manifest.same_event_requeue_horizon),
        ("sensitivity", &manifest.sensitivity),
    ] {
        writeln!(terms, "{key} = {}", Value::from(value))?;
    }

    let stem = format!("{}.v{}", manifest.contract_id, manifest.payload_version);
    let contract = Contract::read(&stem, &terms, schema)?;
    ensure!(
        contract.schema_sha256 == manifest.payload_schema.sha256,
        "{} does not match payload-schema.sha256; restore the schema that the manifest was written for",
        schema_file.display()
    );

    Ok([(format!("{stem}.toml"), terms), (format!("{stem}.schema.json"), contract.schema)])
}

/// TOML with a heading for each table.
fn render(keys: &Keys) -> anyhow::Result<String> {
    let mut tables: BTreeMap<&str, String> = BTreeMap::new();
    for (key, value) in keys {
        let (table, name) = key.rsplit_once('.').unwrap_or(("", key));
        writeln!(tables.entry(table).or_default(), "{name} = {value}")?;
    }
    let sections = tables.into_iter().map(|(table, lines)| match table {
        "" => lines,
        _ => format!("\n[{table}]\n{lines}"),
    });
    Ok(sections.collect())
}

/// The keys under `[app.messaging]`, or `None` if this is no layout 1 profile.
fn old_keys(table: Table) -> Option<Keys> {
    let mut keys = Keys::new();
    flatten("", table.get("app")?.get("messaging")?.as_table()?.clone(), &mut keys);
    Some(keys)
}

fn flatten(prefix: &str, table: Table, keys: &mut Keys) {
    for (name, value) in table {
        match value {
            Value::Table(inner) => flatten(&format!("{prefix}{name}."), inner, keys),
            value => drop(keys.insert(format!("{prefix}{name}"), value)),
        }
    }
}

fn read(file: &Path, limit: Limit) -> anyhow::Result<String> {
    limit.read_to_string(file).with_context(|| format!("cannot read {}", file.display()))
}
