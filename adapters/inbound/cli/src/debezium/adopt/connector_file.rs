//! Reads a connector's settings from Kafka Connect's JSON or properties, Strimzi's resources or
//! Debezium Server's file.
//!
//! Invariant: an error never quotes the file, which may hold passwords.

use super::properties;
use super::providers::Syntax;
use anyhow::{Context as _, anyhow, bail, ensure};
use application_core::debezium::ports::connect::ConnectorConfig;
use serde_json::Value;
use std::collections::BTreeMap;

type Properties = BTreeMap<String, String>;

const CLASS: &str = "connector.class";
const EXPECTED: &str = "expected a JSON object that registers the connector, its .properties file, a Strimzi \
                        KafkaConnector or Debezium Server's application.properties";

pub(super) fn read(file: &str) -> anyhow::Result<(ConnectorConfig, Syntax)> {
    let text = library_input::CONNECTOR
        .read_to_string(file)
        .with_context(|| format!("--connector: cannot read {file}"))?;
    parse(&file.to_lowercase(), &text).with_context(|| file.to_owned())
}

fn parse(name: &str, text: &str) -> anyhow::Result<(ConnectorConfig, Syntax)> {
    // A pipe has no extension.
    let is_resource = text.lines().any(|line| line.starts_with("kind:"));

    let mut settings = if name.ends_with(".yaml") || name.ends_with(".yml") || is_resource {
        select(serde_saphyr::from_multiple(text).map_err(|error| {
            let place =
                error.location().map(|at| format!(" at line {} column {}", at.line(), at.column()));
            anyhow!(
                "invalid YAML{}; check the indentation, quotes and duplicate keys, \
                     and render a template first",
                place.unwrap_or_default()
            )
        })?)?
    } else if name.ends_with(".json") || text.trim_start().starts_with(['{', '[']) {
        select(vec![serde_json::from_str(text).context("invalid JSON")?])?
    } else {
        let settings = properties::parse(text)?;
        let is_quoted = |(key, value): (&String, &String)| {
            key.ends_with(CLASS) && value.starts_with(['"', '\''])
        };
        ensure!(
            !settings.iter().any(is_quoted),
            "{CLASS} is in quotes, which are part of a value in a .properties file; remove them"
        );
        settings
    };

    let (settings, syntax) = if settings.keys().any(|key| key.contains("debezium.source."))
        && !settings.contains_key(CLASS)
    {
        settings.extend(moved(&settings, "%prod.", ""));
        (from_server(&settings)?, Syntax::Server(settings))
    } else {
        (settings, Syntax::Connect)
    };
    ensure!(settings.contains_key(CLASS), "it has no {CLASS}; {EXPECTED}");

    Ok((ConnectorConfig(settings), syntax))
}

/// The settings of the only connector among the documents, or of the only one with the event
/// router.
fn select(documents: Vec<Value>) -> anyhow::Result<Properties> {
    let items = |document: Value| {
        document
            .get("items")
            .unwrap_or(&document)
            .as_array()
            .cloned()
            .unwrap_or_else(|| vec![document])
    };
    let documents: Vec<_> = documents.into_iter().flat_map(items).collect();
    let settings = |document: &Value| match document["kind"].as_str() {
        Some("KafkaConnector") => Some(from_strimzi(document, &documents)),
        None if document.is_object() => Some(flatten(document.get("config").unwrap_or(document))),
        _ => None,
    };

    let mut found: Vec<_> = documents.iter().filter_map(settings).collect();
    if found.len() > 1 {
        found.retain(|settings| settings.values().any(|value| value.ends_with(".EventRouter")));
        ensure!(
            found.len() == 1,
            "it has {} connectors with the outbox event router; pass a file with the one for this table",
            found.len()
        );
    }
    found.pop().context(EXPECTED)
}

/// A connector inherits converters from its `KafkaConnect` resource, if that is in the same file.
fn from_strimzi(connector: &Value, documents: &[Value]) -> Properties {
    let mut settings = flatten(&connector["spec"]["config"]);
    if let Some(class) = connector["spec"]["class"].as_str() {
        settings.insert(CLASS.to_owned(), class.to_owned());
    }

    let cluster = &connector["metadata"]["labels"]["strimzi.io/cluster"];
    let worker = documents
        .iter()
        .find(|other| other["kind"] == "KafkaConnect" && other["metadata"]["name"] == *cluster);
    let worker = worker.map(|worker| flatten(&worker["spec"]["config"])).unwrap_or_default();
    for converter in ["key.converter", "value.converter", "header.converter"] {
        if worker.contains_key(converter) && !settings.contains_key(converter) {
            // Kafka Connect takes a converter's options from where it takes its class.
            settings.retain(|key, _| !key.starts_with(converter));
            settings.extend(moved(&worker, converter, converter));
        }
    }
    settings
}

/// The Kafka Connect settings that give the same records as Debezium Server's Kafka sink.
fn from_server(server: &Properties) -> anyhow::Result<Properties> {
    if server.get("debezium.sink.type").is_some_and(|sink| sink.trim() != "kafka") {
        bail!("debezium.sink.type must be kafka, because an adopted table is published to Kafka");
    }

    let mut settings = moved(server, "debezium.source.", "");
    settings.extend(moved(server, "debezium.transforms", "transforms"));
    settings.extend(moved(server, "debezium.sink.kafka.producer.", "producer.override."));

    let parts = ["key", "value", "header"];
    let mut shared = moved(server, "debezium.format.", "");
    shared.retain(|key, _| !parts.iter().any(|part| key.starts_with(part)));

    for part in parts {
        let (format, options) = (format!("debezium.format.{part}"), format!("{part}.converter."));
        for (key, value) in moved(&settings, "converter.", &options) {
            settings.entry(key).or_insert(value);
        }

        settings.extend(moved(&shared, "", &options));
        settings.extend(moved(server, &format!("{format}."), &options));
        let class = match server.get(&format).map_or("json", |name| name.trim()) {
            _ if settings.contains_key(&format!("{options}apicurio.registry.url")) => {
                "ExtJsonConverter"
            }
            "json" | "jsonbytearray" => "JsonConverter",
            "simplestring" => "StringConverter",
            "binary" => "BinaryDataConverter",
            other => other,
        };
        let class = settings.remove(&format!("{options}class")).unwrap_or_else(|| class.to_owned());
        settings.insert(format!("{part}.converter"), class);
    }

    // The sink does not pass the router's timestamp on.
    settings.retain(|key, _| {
        !key.starts_with("converter.") && !key.ends_with(".table.field.event.timestamp")
    });
    Ok(settings)
}

/// The properties that start with `from`, which `to` replaces.
fn moved(properties: &Properties, from: &str, to: &str) -> Properties {
    let renamed = |(key, value): (&String, &String)| {
        Some((format!("{to}{}", key.strip_prefix(from)?), value.clone()))
    };
    properties.iter().filter_map(renamed).collect()
}

/// An object's members as properties. Nested names are joined with dots, and lists with commas.
fn flatten(object: &Value) -> Properties {
    let text = |value: &Value| value.as_str().map_or_else(|| value.to_string(), str::to_owned);
    let mut properties = Properties::new();
    for (key, value) in object.as_object().into_iter().flatten() {
        match value {
            Value::Null => {}
            Value::Object(_) => properties.extend(moved(&flatten(value), "", &format!("{key}."))),
            Value::Array(items) => properties
                .extend([(key.clone(), items.iter().map(text).collect::<Vec<_>>().join(","))]),
            _ => properties.extend([(key.clone(), text(value))]),
        }
    }
    properties
}
