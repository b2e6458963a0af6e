//! The settings that are derived from several tables of a profile.

use super::formats::Records;
use super::registry::RegistrySettings;
use super::{Destination, Environment, Login, Profile, Subscription};
use application_core::debezium::cdc;
use application_core::history::reconcile::Setting;
use application_core::wire::{DestinationFormat, DestinationOptions};
use domain_core::lane::Partitioner;
use inbound_operator_http::{Authenticator, Installation};
use outbound_schema_registry::Registry;
use std::collections::BTreeMap;

impl Profile {
    /// The format and key that `contracts publish` sets for a destination.
    pub fn destination_format(&self, destination: &str) -> DestinationFormat {
        let records = self.records(destination);
        DestinationFormat {
            format: records.and_then(|records| records.format).unwrap_or_default(),
            key: records.and_then(|records| records.key).unwrap_or_default(),
        }
    }

    /// The other settings that `contracts publish` stores, by destination.
    pub(crate) fn destination_options(&self) -> BTreeMap<String, DestinationOptions> {
        let entry = |destination: &Destination| {
            let options = DestinationOptions {
                partitioner: destination.records.partitioner.unwrap_or_default(),
                headers: destination.records.headers.clone(),
                normalizes_request_ids: self.normalizes_request_ids,
                ..DestinationOptions::default()
            };
            (destination.id.to_string(), options)
        };
        self.destinations.iter().map(entry).collect()
    }

    pub(crate) fn partitioner(&self, destination: &str) -> Partitioner {
        self.records(destination).and_then(|records| records.partitioner).unwrap_or_default()
    }

    /// Whether the profile states a destination's setting, instead of leaving it at its default.
    pub(crate) fn sets(&self, destination: &str, setting: Setting) -> bool {
        self.records(destination).is_some_and(|records| match setting {
            Setting::Format => records.format.is_some(),
            Setting::Key => records.key.is_some(),
            Setting::Partitioner => records.partitioner.is_some(),
        })
    }

    /// Whether a destination may have a compacted topic and tombstone contracts.
    pub fn allows_compaction(&self, destination: &str) -> bool {
        self.destination(destination).is_some_and(|destination| destination.allows_compaction)
    }

    fn records(&self, destination: &str) -> Option<&Records> {
        Some(&self.destination(destination)?.records)
    }

    /// The login that produces events.
    pub fn relay_login(&self) -> Login {
        self.kafka.login.clone()
    }

    /// The login that consumes for a subscription; the relay's by default.
    pub fn subscription_login(&self, subscription: &Subscription) -> Login {
        self.relay_login().overridden_by(subscription.login.clone())
    }

    /// The login that produces a subscription's dead letters; the subscription's by default.
    pub fn dead_letter_login(&self, subscription: &Subscription) -> Login {
        self.subscription_login(subscription).overridden_by(subscription.dead_letter_login.clone())
    }

    /// Rejects a URL that would be read as a file name.
    /// Loading accepts it, so that a relay with such a profile still starts.
    pub(crate) fn check_token_keys(&self) -> anyhow::Result<()> {
        let source = self.sign_in.token_keys.as_deref().unwrap_or_default();
        anyhow::ensure!(
            source.starts_with("https://") || !source.contains("://"),
            "{}: operators.keys: must be a file or an https:// URL; if the provider has no TLS, save its keys in a file",
            self.file.display()
        );
        Ok(())
    }

    /// The deployment's name as operators see it.
    /// Staging needs a production profile too, so that has no default name.
    pub(crate) fn installation(&self) -> Installation {
        let default = (self.environment == Environment::Development).then_some("development");
        let name = self.sign_in.environment_name.as_deref().or(default);
        Installation::new(name, self.broker().name())
    }

    /// Verifies operators' tokens. `None` without an issuer.
    pub(crate) fn authenticator(&self) -> Option<Authenticator> {
        Some(self.sign_in.authenticator(self.operators.as_ref()?.issuer.clone()?))
    }

    /// The registry's client, if the profile has one.
    pub(crate) fn registry(&self) -> anyhow::Result<Option<Registry>> {
        self.registry.clone().map(RegistrySettings::into_client).transpose()
    }

    /// The CDC settings, with `cdc.properties` as it is now.
    pub(crate) fn cdc_settings(&self) -> cdc::Settings {
        let limits = self.destinations.iter().map(|destination| destination.record_bytes);
        let is_production = self.environment == Environment::Production;
        self.cdc.settings(limits.max().unwrap_or_default(), is_production)
    }
}
