//! The `[cdc]` table of a profile.

use super::{Profile, Secret, Values};
use application_core::debezium::cdc::{EXTRA_PROPERTIES, Settings, is_extra_property};
use application_core::debezium::ports::cdc::Policy;
use application_core::debezium::ports::connect::ConnectorConfig;
use secrecy::ExposeSecret as _;

const URL: &str = "cdc.connect-url";
/// Only commands that create or update a connector read this secret.
pub(crate) const PROPERTIES: &str = "cdc.properties";

impl Profile {
    /// The URL and credentials of Kafka Connect, if the profile has a `[cdc]` table.
    pub(crate) fn connect_endpoint(&self) -> Option<(&str, Option<Secret>)> {
        let values = Values(&self.settings);
        Some((values.maybe_text(URL)?, values.secret("cdc.connect-auth")))
    }

    /// The CDC settings, with `cdc.properties` as it is now.
    pub(crate) fn cdc_settings(&self) -> Settings {
        let values = Values(&self.settings);
        let prefix = values.text("cdc.name");
        let allowed = |key| values.text(key) == "allow";
        let topic = |key, suffix| {
            values
                .maybe_text(key)
                .map_or_else(|| format!("{prefix}.{suffix}"), str::to_owned)
        };
        let source = values
            .secret(PROPERTIES)
            .ok_or_else(|| "missing; it tells Debezium how to reach the database".to_owned());
        let source = source.and_then(|secret| {
            properties(
                secret
                    .read()
                    .map_err(|error| error.to_string())?
                    .expose_secret(),
            )
        });
        Settings {
            prefix: prefix.to_owned(),
            source: source.map_err(|problem| format!("{PROPERTIES}: {problem}")),
            heartbeat_topic: topic("cdc.heartbeat-topic", "heartbeat"),
            shadow_topic: topic("cdc.shadow-topic", "shadow"),
            record_bytes: self
                .destinations
                .iter()
                .map(|one| one.record_bytes)
                .max()
                .unwrap_or_default(),
            policy: Policy {
                allow_ordered: allowed("cdc.ordered-contracts"),
                allow_unvalidated: allowed("cdc.unvalidated-payloads"),
            },
            allow_other_slots: allowed("cdc.other-slots"),
            production: self.environment == super::Environment::Production,
            maximum_lag: values.span("cdc.maximum-lag"),
            maximum_retained_wal: values.count("cdc.maximum-retained-wal"),
        }
    }
}

/// Checks the keys of the table together.
pub(super) fn check(values: &Values<'_>, production: bool, refuse: &mut impl FnMut(&str, &str)) {
    match values.maybe_text(URL) {
        None if [PROPERTIES, "cdc.connect-auth"]
            .iter()
            .any(|key| values.find(key).is_some()) =>
        {
            refuse(
                URL,
                "missing; cdc.properties and cdc.connect-auth require it",
            )
        }
        Some(url) if production && !url.starts_with("https://") => {
            refuse(URL, "must be an https URL in production")
        }
        Some(url)
            if !url.starts_with("https://") && !url.starts_with("http://")
                || url.contains(['@', '?', '#']) =>
        {
            refuse(
                URL,
                "must be an http or https URL without credentials or a query, such as https://connect.internal:8083",
            )
        }
        _ => {}
    }
    let slot_character = |byte: u8| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'_');
    if values
        .maybe_text("cdc.name")
        .is_some_and(|name| !name.bytes().all(slot_character))
    {
        refuse(
            "cdc.name",
            "may contain only a-z, 0-9 and _, because it starts the names of replication slots",
        );
    }
}

/// Parses one `key=value` per line. Errors name the line only, because any part of it may be a secret.
fn properties(text: &str) -> Result<ConnectorConfig, String> {
    let lines = text
        .trim_start_matches('\u{feff}')
        .lines()
        .map(str::trim)
        .zip(1..);
    let property = |(line, number): (&str, u32)| match line.split_once('=') {
        Some((key, value)) if is_extra_property(key.trim()) => {
            Ok((key.trim().to_owned(), value.trim().to_owned()))
        }
        _ => Err(format!(
            "line {number} must be KEY=VALUE with one of these keys: {}",
            EXTRA_PROPERTIES.join(", ")
        )),
    };
    lines
        .filter(|(line, _)| !line.is_empty() && !line.starts_with('#'))
        .map(property)
        .collect()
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
        for line in [
            "errors.tolerance=all",
            "producer.override.acks=0",
            "hunter2",
        ] {
            let error = properties(&format!("database.port=1\n{line}")).unwrap_err();
            assert!(
                error.starts_with("line 2 ") && !error.contains(line),
                "{error}"
            );
        }
    }
}
