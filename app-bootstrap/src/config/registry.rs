//! Reads and validates the `[registry]` table of the configuration file, and builds the client of
//! that schema registry.

use super::Secret;
use super::keys;
use super::schema::{OptionalKey, types};
use super::values::Validation;
use super::values::Values;
use anyhow::Context as _;
use application_core::wire::Format;
use outbound_schema_registry::{Registry, RegistryLogin};
use secrecy::ExposeSecret as _;

/// The `[registry]` table.
#[derive(Debug, Clone)]
pub(crate) struct RegistrySettings {
    url: String,
    ca: Option<Secret>,
    certificate: Option<Secret>,
    key: Option<Secret>,
    basic_auth: Option<Secret>,
    bearer_token: Option<Secret>,
    ignored_rules: Vec<String>,
}

impl RegistrySettings {
    pub(super) fn of(values: Values<'_>) -> Option<Self> {
        let secret = |key: OptionalKey<types::Secret>| values.find(key).cloned();
        Some(Self {
            url: values.find(keys::REGISTRY_URL)?.to_owned(),
            ca: secret(keys::REGISTRY_CA),
            certificate: secret(keys::REGISTRY_CERTIFICATE),
            key: secret(keys::REGISTRY_KEY),
            basic_auth: secret(keys::REGISTRY_BASIC_AUTH),
            bearer_token: secret(keys::REGISTRY_BEARER_TOKEN),
            ignored_rules: values.list(keys::REGISTRY_IGNORED_RULES).to_vec(),
        })
    }
}

/// Rejects an unusable URL, conflicting credentials, and other keys that need a registry.
/// `find` gives a key's valid value, whereas `is_written` also holds for an invalid one.
pub(super) fn check(validation: &mut Validation<'_>) {
    let values = validation.values;
    let url_key = keys::REGISTRY_URL;
    match values.find(url_key) {
        None if !values.is_written(url_key) && values.written_in("registry").next().is_some() => {
            validation.reject(url_key, "missing; the other keys of [registry] need it")
        }
        Some(url)
            if url.contains(['@', '?', '#'])
                || !url.starts_with("https://") && !url.starts_with("http://") =>
        {
            validation
                .reject(url_key, "must be an http or https URL without credentials or a query");
        }
        Some(url) if values.is_production() && !url.starts_with("https://") => {
            validation.reject(url_key, "must be an https URL in production")
        }
        _ => {}
    }

    if values.is_written(keys::REGISTRY_BASIC_AUTH)
        && values.is_written(keys::REGISTRY_BEARER_TOKEN)
    {
        validation
            .reject(keys::REGISTRY_BEARER_TOKEN, "not allowed with basic-auth; remove one of them");
    }

    let certificate = keys::REGISTRY_CERTIFICATE;
    let private_key = keys::REGISTRY_KEY;
    for (given, other) in [(certificate, private_key), (private_key, certificate)] {
        if values.is_written(given) && !values.is_written(other) {
            validation.reject(other, format!("missing; {given} needs it"));
        }
    }

    let is_plain = |url: &str| url.starts_with("http://");
    if values.is_written(certificate) && values.find(url_key).is_some_and(is_plain) {
        validation.reject(certificate, "needs an https URL in registry.url");
    }

    if values.list(keys::REGISTRY_IGNORED_RULES).iter().any(|rule| !rule.contains('/')) {
        validation.reject(
            keys::REGISTRY_IGNORED_RULES,
            "each entry must be SUBJECT/RULE, such as \"orders-value/encryptPII\"",
        );
    }

    for name in values.subscriptions() {
        for (setting, value) in [
            (keys::SUBSCRIPTION_KEY_FORMAT.of(name), "registry"),
            (keys::SUBSCRIPTION_TYPE_FROM.of(name), "schema"),
            (keys::SUBSCRIPTION_UNIONS.of(name), "unwrap"),
        ] {
            if values.find(setting) == Some(value) && !values.is_written(url_key) {
                validation.reject(setting, "needs registry.url");
            }
        }
    }

    for (name, _) in values.each(keys::DESTINATION_SUBJECTS) {
        let format = values.find(keys::DESTINATION_FORMAT.of(name)).and_then(Format::from_name);
        if format.and_then(Format::schema_type).is_none() {
            validation.reject(
                keys::DESTINATION_SUBJECTS.of(name),
                "needs the format \"avro\", \"protobuf\" or \"json-schema\"",
            );
        }
    }
}

impl RegistrySettings {
    /// The registry's client. Its login is read again for each request.
    pub(super) fn into_client(self) -> anyhow::Result<Registry> {
        let ca = self.ca.map(|ca| ca.read().context(keys::REGISTRY_CA.name)).transpose()?;
        let mut registry = Registry::new(&self.url, ca.as_ref().map(|ca| ca.expose_secret()))?;
        if let (Some(chain), Some(key)) = (self.certificate, self.key) {
            registry = registry.with_client_certificate(move || {
                let chain = chain.read().context(keys::REGISTRY_CERTIFICATE.name)?;
                let key = key.read().context(keys::REGISTRY_KEY.name)?;
                Ok((chain.expose_secret().to_owned(), key))
            })?;
        }

        if let Some(secret) = self.basic_auth {
            registry = registry.with_login(move || {
                let login = secret.read().map(RegistryLogin::Basic);
                login.map_err(|error| format!("{}: {error}", keys::REGISTRY_BASIC_AUTH))
            });
        }
        if let Some(secret) = self.bearer_token {
            registry = registry.with_login(move || {
                let login = secret.read().map(RegistryLogin::Bearer);
                login.map_err(|error| format!("{}: {error}", keys::REGISTRY_BEARER_TOKEN))
            });
        }
        Ok(registry.ignoring_rules(self.ignored_rules))
    }
}
