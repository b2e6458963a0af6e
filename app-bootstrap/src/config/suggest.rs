//! Suggests a declared key for an unknown one.

use super::read::Setting;

/// The similarity from which a declared key is suggested.
const RESEMBLANCE: f64 = 0.8;

/// Properties of Kafka's clients, and the keys that take their place.
const CLIENT_PROPERTIES: [(&str, &str); 17] = [
    ("bootstrap.server", "kafka.brokers"),
    ("bootstrap.servers", "kafka.brokers"),
    ("broker.list", "kafka.brokers"),
    ("compression.type", "kafka.compression"),
    ("request.timeout.ms", "kafka.timeout"),
    ("sasl.jaas.config", "kafka.username"),
    ("sasl.mechanism", "kafka.mechanism"),
    ("sasl.mechanisms", "kafka.mechanism"),
    ("sasl.password", "kafka.password"),
    ("sasl.username", "kafka.username"),
    ("schema.registry.url", "registry.url"),
    ("session.timeout.ms", "kafka.session-timeout"),
    ("ssl.ca.location", "kafka.ca"),
    ("ssl.certificate.location", "kafka.certificate"),
    ("ssl.key.location", "kafka.key"),
    ("ssl.keystore.location", "kafka.certificate"),
    ("ssl.truststore.location", "kafka.ca"),
];

/// The message for an unknown key.
pub(super) fn unknown_key(name: &str, settings: &[Setting]) -> String {
    if let ["destinations", first, _, .., key] = name.split('.').collect::<Vec<_>>()[..]
        && key == "topic"
    {
        return format!(
            "a destination's name has no dots, unlike its topic's; write [destinations.{first}], for example"
        );
    }

    let dotted = name.to_lowercase().replace(['-', '_'], ".");
    let property = CLIENT_PROPERTIES.iter().find(|(property, _)| dotted.ends_with(property));
    if let Some((_, known)) = property {
        return format!("unknown key; did you mean {known}?");
    }

    if let Some(known) = misplaced(name, settings) {
        return match known.split_once('.') {
            Some((table, key)) => format!("unknown key here; `{key}` belongs in [{table}]"),
            None => format!(
                "unknown key here; `{known}` belongs at the top of the profile, before the first table"
            ),
        };
    }

    match similar(name, settings) {
        Some(known) => format!("unknown key; did you mean {known}?"),
        None => "unknown key; see docs/reference/configuration.md for the valid keys".to_owned(),
    }
}

/// A key with a similar name.
fn similar<'s>(name: &str, settings: &'s [Setting]) -> Option<&'s str> {
    let similar = settings
        .iter()
        .map(|setting| (resemblance(name, &setting.name), setting.name.as_str()))
        .filter(|(resemblance, _)| *resemblance >= RESEMBLANCE)
        .max_by(|one, other| one.0.total_cmp(&other.0));
    similar.map(|(_, known)| known)
}

/// A key with the same name at the top level, or in just one other table.
fn misplaced<'s>(name: &str, settings: &'s [Setting]) -> Option<&'s str> {
    let last = name.rsplit('.').next()?;
    let known = settings.iter().map(|setting| setting.name.as_str());
    let mut namesakes =
        known.filter(|known| known.split_once('.').map_or(*known, |(_, key)| key) == last);

    let first = namesakes.next()?;
    (first == last || namesakes.next().is_none()).then_some(first)
}

/// Compares the names without their common tables, which would make all keys of a table look alike.
fn resemblance(name: &str, known: &str) -> f64 {
    match (name.split_once('.'), known.split_once('.')) {
        (Some((table, name)), Some((other, known))) if table == other => resemblance(name, known),
        _ => strsim::jaro_winkler(name, known),
    }
}
