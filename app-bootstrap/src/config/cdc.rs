//! Reads and validates a profile's `[cdc]` table, which lets a Debezium connector publish the
//! outbox.

use super::values::Validation;
use super::values::Values;
use super::{Secret, keys};
use application_core::debezium::cdc::{EXTRA_PROPERTIES, Settings, is_extra_property};
use application_core::debezium::ports::cdc::Policy;
use application_core::debezium::ports::connect::ConnectorConfig;
use secrecy::ExposeSecret as _;
use std::time::Duration;

/// The `[cdc]` table.
#[derive(Debug, Clone)]
pub(crate) struct Cdc {
    pub(super) connect_url: Option<String>,
    pub(super) connect_auth: Option<Secret>,
    /// The connector's extra properties.
    properties: Option<Secret>,
    /// The start of the connectors' and slots' names.
    name: String,
    heartbeat_topic: String,
    shadow_topic: String,
    policy: Policy,
    allows_other_slots: bool,
    maximum_lag: Duration,
    maximum_retained_wal: u64,
}

impl Cdc {
    pub(super) fn of(values: Values<'_>) -> Self {
        let name = values.get(keys::CDC_NAME);
        let topic = |key, suffix| {
            values.find(key).map_or_else(|| format!("{name}.{suffix}"), str::to_owned)
        };

        Self {
            connect_url: values.find(keys::CDC_CONNECT_URL).map(str::to_owned),
            connect_auth: values.find(keys::CDC_CONNECT_AUTH).cloned(),
            properties: values.find(keys::CDC_PROPERTIES).cloned(),
            name: name.to_owned(),
            heartbeat_topic: topic(keys::CDC_HEARTBEAT_TOPIC, "heartbeat"),
            shadow_topic: topic(keys::CDC_SHADOW_TOPIC, "shadow"),
            policy: Policy {
                allow_ordered: values.get(keys::CDC_ORDERED_CONTRACTS) == "allow",
                allow_unvalidated: values.get(keys::CDC_UNVALIDATED_PAYLOADS) == "allow",
            },
            allows_other_slots: values.get(keys::CDC_OTHER_SLOTS) == "allow",
            maximum_lag: values.get(keys::CDC_MAXIMUM_LAG),
            maximum_retained_wal: values.get(keys::CDC_MAXIMUM_RETAINED_WAL),
        }
    }
}

/// Checks the keys of the table together.
pub(super) fn check(validation: &mut Validation<'_>) {
    let values = validation.values;
    let secrets = [keys::CDC_PROPERTIES, keys::CDC_CONNECT_AUTH];

    let error = match values.find(keys::CDC_CONNECT_URL) {
        None if secrets.iter().any(|key| values.find(*key).is_some()) => {
            Some("missing; cdc.properties and cdc.connect-auth require it")
        }
        Some(url) if validation.is_production() && !url.starts_with("https://") => {
            Some("must be an https URL in production")
        }
        Some(url)
            if !url.starts_with("https://") && !url.starts_with("http://")
                || url.contains(['@', '?', '#']) =>
        {
            Some(
                "must be an http or https URL without credentials or a query, such as https://connect.internal:8083",
            )
        }
        _ => None,
    };
    if let Some(error) = error {
        validation.reject(keys::CDC_CONNECT_URL, error);
    }

    let slot_character = |byte: u8| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'_');
    if values.find(keys::CDC_NAME).is_some_and(|name| !name.bytes().all(slot_character)) {
        validation.reject(
            keys::CDC_NAME,
            "may contain only a-z, 0-9 and _, because it starts the names of replication slots",
        );
    }
}

/// Parses one `key=value` per line.
/// Errors name the line only, because any part of it may be a secret.
fn properties(text: &str) -> Result<ConnectorConfig, String> {
    let lines = text.lines().map(str::trim).zip(1..);
    let property = |(line, number): (&str, u32)| match line.split_once('=') {
        Some((key, value)) if is_extra_property(key.trim()) => {
            Ok((key.trim().to_owned(), value.trim().to_owned()))
        }
        _ => Err(format!(
            "line {number} must be KEY=VALUE with one of these keys: {}",
            EXTRA_PROPERTIES.join(", ")
        )),
    };
    lines.filter(|(line, _)| !line.is_empty() && !line.starts_with('#')).map(property).collect()
}

impl Cdc {
    /// The URL and credentials of Kafka Connect, if the profile has a `[cdc]` table.
    pub(crate) fn connect_endpoint(&self) -> Option<(&str, Option<Secret>)> {
        Some((self.connect_url.as_deref()?, self.connect_auth.clone()))
    }

    /// The CDC settings, with `cdc.properties` as it is now.
    pub(super) fn settings(&self, record_bytes: u32, is_production: bool) -> Settings {
        let source = match self.properties.as_ref().map(Secret::read) {
            Some(Ok(text)) => properties(text.expose_secret()),
            Some(Err(error)) => Err(error.to_string()),
            None => Err("missing; it tells Debezium how to reach the database".to_owned()),
        };

        Settings {
            prefix: self.name.clone(),
            source: source.map_err(|problem| format!("{}: {problem}", keys::CDC_PROPERTIES)),
            heartbeat_topic: self.heartbeat_topic.clone(),
            shadow_topic: self.shadow_topic.clone(),
            record_bytes,
            policy: self.policy,
            allow_other_slots: self.allows_other_slots,
            production: is_production,
            maximum_lag: self.maximum_lag,
            maximum_retained_wal: self.maximum_retained_wal,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn accepts_connection_properties_and_rejects_pinned_ones() {
        let config =
            properties("# login\r\ndatabase.user = cdc\r\n\r\ndatabase.password=a=b").unwrap();
        assert_eq!(
            [config.get("database.user"), config.get("database.password")],
            [Some("cdc"), Some("a=b")]
        );
        for line in ["errors.tolerance=all", "producer.override.acks=0", "hunter2"] {
            let error = properties(&format!("database.port=1\n{line}")).unwrap_err();
            assert!(error.starts_with("line 2 ") && !error.contains(line), "{error}");
        }
    }
}
