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

const CLASS_KEY: &str = "connector.class";
/// The parts of a Kafka record, each of which has its own converter.
const RECORD_PARTS: [&str; 3] = ["key", "value", "header"];
const EXPECTED_FORMATS: &str = "expected a JSON object that registers the connector, its .properties file, a Strimzi \
                        KafkaConnector or Debezium Server's application.properties";

/// The connector's settings in Kafka Connect's terms, and the syntax of the placeholders in them.
pub(super) fn read(file: &str) -> anyhow::Result<(ConnectorConfig, Syntax)> {
    let text = library_input::CONNECTOR
        .read_to_string(file)
        .with_context(|| format!("--connector: cannot read {file}"))?;
    parse(&file.to_lowercase(), &text).with_context(|| file.to_owned())
}

fn parse(file_name: &str, text: &str) -> anyhow::Result<(ConnectorConfig, Syntax)> {
    // A pipe has no extension, so the content also decides the format.
    let is_yaml = file_name.ends_with(".yaml")
        || file_name.ends_with(".yml")
        || text.lines().any(|line| line.starts_with("kind:"));
    let is_json = file_name.ends_with(".json") || text.trim_start().starts_with(['{', '[']);

    let mut settings = if is_yaml {
        select_connector(parse_yaml(text)?)?
    } else if is_json {
        select_connector(vec![serde_json::from_str(text).context("invalid JSON")?])?
    } else {
        parse_properties(text)?
    };

    let is_debezium_server = settings.keys().any(|key| key.contains("debezium.source."))
        && !settings.contains_key(CLASS_KEY);
    let (settings, syntax) = if is_debezium_server {
        // The properties of Quarkus's `prod` profile override the plain ones.
        settings.extend(reprefixed(&settings, "%prod.", ""));
        (from_server(&settings)?, Syntax::Server(settings))
    } else {
        (settings, Syntax::Connect)
    };
    ensure!(settings.contains_key(CLASS_KEY), "it has no {CLASS_KEY}; {EXPECTED_FORMATS}");

    Ok((ConnectorConfig(settings), syntax))
}

fn parse_yaml(text: &str) -> anyhow::Result<Vec<Value>> {
    serde_saphyr::from_multiple(text).map_err(|error| {
        let place =
            error.location().map(|at| format!(" at line {} column {}", at.line(), at.column()));
        anyhow!(
            "invalid YAML{}; check the indentation, quotes and duplicate keys, \
             and render a template first",
            place.unwrap_or_default()
        )
    })
}

fn parse_properties(text: &str) -> anyhow::Result<Properties> {
    let settings = properties::parse(text)?;
    let is_quoted_class = |(key, value): (&String, &String)| {
        key.ends_with(CLASS_KEY) && value.starts_with(['"', '\''])
    };
    ensure!(
        !settings.iter().any(is_quoted_class),
        "{CLASS_KEY} is in quotes, which are part of a value in a .properties file; remove them"
    );
    Ok(settings)
}

/// The settings of the only connector among the documents, or of the only one with the event
/// router.
fn select_connector(documents: Vec<Value>) -> anyhow::Result<Properties> {
    // A Kubernetes list or an array holds several documents.
    let items = |document: Value| {
        document
            .get("items")
            .unwrap_or(&document)
            .as_array()
            .cloned()
            .unwrap_or_else(|| vec![document])
    };
    let documents: Vec<_> = documents.into_iter().flat_map(items).collect();
    let connector_settings = |document: &Value| match document["kind"].as_str() {
        Some("KafkaConnector") => Some(from_strimzi(document, &documents)),
        None if document.is_object() => Some(flatten(document.get("config").unwrap_or(document))),
        _ => None,
    };

    let mut found: Vec<_> = documents.iter().filter_map(connector_settings).collect();
    if found.len() > 1 {
        found.retain(|settings| settings.values().any(|value| value.ends_with(".EventRouter")));
        ensure!(
            found.len() == 1,
            "it has {} connectors with the outbox event router; pass a file with the one for this table",
            found.len()
        );
    }
    found.pop().context(EXPECTED_FORMATS)
}

/// A connector inherits converters from its `KafkaConnect` resource, if that is in the same file.
fn from_strimzi(connector: &Value, documents: &[Value]) -> Properties {
    let mut settings = flatten(&connector["spec"]["config"]);
    if let Some(class) = connector["spec"]["class"].as_str() {
        settings.insert(CLASS_KEY.to_owned(), class.to_owned());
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
            settings.extend(reprefixed(&worker, converter, converter));
        }
    }
    settings
}

/// The Kafka Connect settings that give the same records as Debezium Server's Kafka sink.
fn from_server(server: &Properties) -> anyhow::Result<Properties> {
    if server.get("debezium.sink.type").is_some_and(|sink| sink.trim() != "kafka") {
        bail!("debezium.sink.type must be kafka, because an adopted table is published to Kafka");
    }

    let mut settings = reprefixed(server, "debezium.source.", "");
    settings.extend(reprefixed(server, "debezium.transforms", "transforms"));
    settings.extend(reprefixed(server, "debezium.sink.kafka.producer.", "producer.override."));

    for part in RECORD_PARTS {
        add_converter(&mut settings, server, part);
    }

    // The `converter.` options have been copied to each converter. The sink does not pass the
    // router's timestamp on.
    settings.retain(|key, _| {
        !key.starts_with("converter.") && !key.ends_with(".table.field.event.timestamp")
    });
    Ok(settings)
}

/// Translates Debezium Server's format for one of the [`RECORD_PARTS`] into a converter's class
/// and options.
fn add_converter(settings: &mut Properties, server: &Properties, part: &str) {
    let format_key = format!("debezium.format.{part}");
    let prefix = format!("{part}.converter.");

    // The options come from three places, in rising precedence: the source's `converter.` options,
    // those that all formats share, and those of this part's format.
    for (key, value) in reprefixed(settings, "converter.", &prefix) {
        settings.entry(key).or_insert(value);
    }
    let mut shared = reprefixed(server, "debezium.format.", "");
    shared.retain(|key, _| !RECORD_PARTS.iter().any(|part| key.starts_with(part)));
    settings.extend(reprefixed(&shared, "", &prefix));
    settings.extend(reprefixed(server, &format!("{format_key}."), &prefix));

    let uses_apicurio = settings.contains_key(&format!("{prefix}apicurio.registry.url"));
    let default_class = match server.get(&format_key).map_or("json", |name| name.trim()) {
        _ if uses_apicurio => "ExtJsonConverter",
        "json" | "jsonbytearray" => "JsonConverter",
        "simplestring" => "StringConverter",
        "binary" => "BinaryDataConverter",
        other => other,
    };
    let class = settings.remove(&format!("{prefix}class"));
    settings.insert(format!("{part}.converter"), class.unwrap_or_else(|| default_class.to_owned()));
}

/// The properties whose keys start with `from`, with that prefix replaced by `to`.
fn reprefixed(properties: &Properties, from: &str, to: &str) -> Properties {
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
            Value::Object(_) => {
                properties.extend(reprefixed(&flatten(value), "", &format!("{key}.")))
            }
            Value::Array(items) => properties
                .extend([(key.clone(), items.iter().map(text).collect::<Vec<_>>().join(","))]),
            _ => properties.extend([(key.clone(), text(value))]),
        }
    }
    properties
}
