//! The JSON documents of the Kafka Connect REST API.

use application_core::debezium::ports::connect::{
    ConnectorConfig, ConnectorStatus, RunState, SourceOffset,
};
use serde::Deserialize;
use serde_json::{Map, Value};
use std::collections::BTreeMap;

const MAX_MESSAGE_CHARS: usize = 1_000;
const MAX_EXCEPTION_NAMES: usize = 8;
/// Parts of the names of properties whose values are secret.
const SECRET_KEYS: [&str; 6] = ["password", "secret", "jaas", "token", "credential", "user.info"];

#[derive(Deserialize)]
pub(crate) struct Config(BTreeMap<String, Option<String>>);

#[derive(Deserialize)]
pub(crate) struct Worker {
    pub(crate) version: String,
}

#[derive(Deserialize)]
pub(crate) struct Plugin {
    pub(crate) class: String,
    #[serde(default)]
    pub(crate) version: String,
}

#[derive(Deserialize)]
pub(crate) struct Status {
    connector: State,
    tasks: Vec<State>,
}

#[derive(Deserialize)]
struct State {
    state: String,
    trace: Option<String>,
}

#[derive(Deserialize)]
pub(crate) struct Offsets {
    offsets: Vec<Offset>,
}

#[derive(Deserialize)]
struct Offset {
    partition: Map<String, Value>,
    offset: Option<Map<String, Value>>,
}

#[derive(Deserialize)]
pub(crate) struct Validation {
    configs: Vec<ValidatedProperty>,
}

#[derive(Deserialize)]
struct ValidatedProperty {
    value: Option<ValidatedValue>,
}

#[derive(Deserialize)]
struct ValidatedValue {
    name: String,
    errors: Vec<String>,
}

impl From<Config> for ConnectorConfig {
    fn from(config: Config) -> Self {
        config.0.into_iter().filter_map(|(key, value)| Some((key, value?))).collect()
    }
}

impl From<Status> for ConnectorStatus {
    fn from(status: Status) -> Self {
        Self {
            connector: status.connector.into(),
            tasks: status.tasks.into_iter().map(Into::into).collect(),
        }
    }
}

impl From<State> for RunState {
    fn from(state: State) -> Self {
        match state.state.as_str() {
            "RUNNING" => Self::Running,
            "PAUSED" => Self::Paused,
            "STOPPED" => Self::Stopped,
            "FAILED" => Self::Failed(exception_names(&state.trace.unwrap_or_default())),
            _ => Self::Starting,
        }
    }
}

impl From<Offsets> for Vec<SourceOffset> {
    fn from(offsets: Offsets) -> Self {
        let committed =
            |Offset { partition, offset }| offset.map(|offset| SourceOffset { partition, offset });
        offsets.offsets.into_iter().filter_map(committed).collect()
    }
}

impl Validation {
    pub(crate) fn problems(self, config: &ConnectorConfig) -> Vec<String> {
        let mut problems = Vec::new();
        for value in self.configs.into_iter().filter_map(|property| property.value) {
            let line =
                |error: &String| format!("{}: {}", value.name, sanitize(error, Some(config)));
            problems.extend(value.errors.iter().map(line));
        }
        problems
    }
}

/// `: MESSAGE` of an error response, or nothing if it has none.
pub(crate) fn error_message(body: &[u8], config: Option<&ConnectorConfig>) -> String {
    let body: Value = serde_json::from_slice(body).unwrap_or_default();
    let message = body["message"].as_str();
    message.map_or_else(String::new, |text| format!(": {}", sanitize(text, config)))
}

/// Removes the configuration's secrets and control characters, and bounds the length.
fn sanitize(message: &str, config: Option<&ConnectorConfig>) -> String {
    let mut message = message.to_owned();
    for (key, value) in config.iter().flat_map(|config| &config.0) {
        if !value.is_empty() && SECRET_KEYS.iter().any(|part| key.contains(part)) {
            message = message.replace(value, "[redacted]");
        }
    }
    let printable = |letter: char| if letter.is_control() { ' ' } else { letter };
    message.chars().take(MAX_MESSAGE_CHARS).map(printable).collect()
}

/// The simple class names in a Java stack trace's chain of causes.
fn exception_names(trace: &str) -> String {
    let causes = trace.lines().filter_map(|line| line.strip_prefix("Caused by: "));
    let names: Vec<_> = (trace.lines().take(1).chain(causes))
        .filter_map(|line| line.split(':').next()?.rsplit('.').next())
        .filter(|name| name.ends_with("Exception") || name.ends_with("Error"))
        .filter(|name| name.chars().all(|letter| letter.is_ascii_alphanumeric() || letter == '$'))
        .take(MAX_EXCEPTION_NAMES)
        .collect();
    if names.is_empty() {
        return "unknown error".to_owned();
    }
    names.join(", caused by ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reports_exception_names_without_their_messages() {
        let trace = "org.apache.kafka.connect.errors.ConnectException: Tolerance exceeded\n\tat a.B.c(B.java:1)\n\
                     Caused by: org.apache.kafka.connect.errors.DataException: bad value 4111-1111";
        assert_eq!(exception_names(trace), "ConnectException, caused by DataException");
    }

    #[test]
    fn removes_secrets_from_error_messages() {
        let config = ConnectorConfig::from_iter([("database.password", "hunter2")]);
        let body = br#"{"message": "Invalid value hunter2\nfor a key"}"#;
        assert_eq!(error_message(body, Some(&config)), ": Invalid value [redacted] for a key");
    }
}
