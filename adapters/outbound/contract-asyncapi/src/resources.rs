//! Lists the JetStream streams and consumers to provision for a binding, the contracts' name for
//! one NATS deployment.

use crate::bundle::{Bundle, Options, Refused};
use crate::model::{Contract, Model};
use crate::profile::Source;
use crate::rules::native::{self, Consumer, Stream};
use nats_core::subject::Segment;
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};

/// A stream, or a consumer of it.
#[derive(Clone, Debug, PartialEq)]
pub struct Resource {
    /// The stream's name.
    pub stream: String,
    /// The consumer's name, if it is one.
    pub consumer: Option<String>,
    /// Whether a contract owns it and it may be created.
    pub owned: bool,
    /// The configuration in the JSON form of the JetStream API, which this crate calls *native*.
    pub config: Value,
}

/// Why the resources cannot be listed.
#[derive(Debug, thiserror::Error)]
pub enum ResourcesError {
    /// The bundle fails its checks.
    #[error(transparent)]
    Refused(#[from] Refused),
    /// No binding of the bundle was selected.
    #[error("no matching binding was selected; the bundle has these bindings: {0}")]
    Binding(String),
    /// A consumer is created per value of a parameter, but no values were given.
    #[error("consumer {0} is created once for each value of `{1}`; specify the values")]
    Values(String, String),
    /// A value does not match the parameter's token type.
    #[error("`{value}` is not a valid `{parameter}`; expected {domain}")]
    Value {
        /// The given value.
        value: String,
        /// The parameter's name.
        parameter: String,
        /// A description of the token type.
        domain: String,
    },
}

impl Bundle {
    /// The highest `minimumServerVersion` among the contracts of a binding, or of all bindings.
    pub(crate) fn minimum_server_version(&self, binding: Option<&str>) -> String {
        let numbers =
            |version: &&String| -> Vec<u32> { version.split('.').flat_map(str::parse).collect() };
        let deployments = self.profiles.values().map(|profile| &profile.deployment);
        let versions = deployments
            .filter(|deployment| binding.is_none_or(|name| deployment.binding == name))
            .map(|deployment| &deployment.minimum_server_version);
        versions.max_by_key(numbers).cloned().unwrap_or_default()
    }

    /// Lists one binding's streams and then its consumers. A consumer that is created per parameter
    /// value needs `values`, unless the parameter is an enumeration.
    pub fn resources(
        &self,
        binding: Option<&str>,
        values: &BTreeMap<String, Vec<String>>,
        options: &Options<'_>,
    ) -> Result<Vec<Resource>, ResourcesError> {
        // The contracts with their references resolved, if the bundle passes its checks.
        let model = self.proved(options)?;
        let contracts = model.contracts.iter();
        let bindings: BTreeSet<&str> =
            contracts.map(|contract| contract.profile.deployment.binding.as_str()).collect();
        let binding = match binding {
            Some(name) if bindings.contains(name) => name,
            None if bindings.len() == 1 => bindings.first().copied().unwrap_or_default(),
            _ => {
                let bindings = Vec::from_iter(bindings).join(", ");
                return Err(ResourcesError::Binding(bindings));
            }
        };

        // Several contracts may describe one resource, all identically.
        // It is owned if any of them owns it.
        // The key starts with whether it is a consumer, so that streams come first.
        let mut resources: BTreeMap<(bool, String, Option<String>), Resource> = BTreeMap::new();
        for contract in
            model.contracts.iter().filter(|contract| contract.profile.deployment.binding == binding)
        {
            for resource in resources_of(&model, contract, values)? {
                let key = (
                    resource.consumer.is_some(),
                    resource.stream.clone(),
                    resource.consumer.clone(),
                );
                let owned = resource.owned;
                resources.entry(key).or_insert(resource).owned |= owned;
            }
        }
        Ok(resources.into_values().collect())
    }
}

/// One contract's streams and consumers.
fn resources_of(
    model: &Model<'_>,
    contract: &Contract<'_>,
    values: &BTreeMap<String, Vec<String>>,
) -> Result<Vec<Resource>, ResourcesError> {
    let owned = |source: &Source| matches!(source, Source::Contract { .. });
    let mut resources = Vec::new();
    for native in contract.profile.streams.values() {
        if let Some(config) = native::config(model, native) {
            resources.push(Resource {
                stream: Stream(config).text("name").to_owned(),
                consumer: None,
                owned: owned(&native.source),
                config: config.clone(),
            });
        }
    }

    for (name, native) in &contract.profile.consumers {
        let Some(consumer) = Consumer::of(model, contract, name) else {
            continue;
        };

        for (consumer_name, filter) in expand_consumer(contract, name, &consumer, values)? {
            let mut config = consumer.config.clone();
            config["durable_name"] = consumer_name.clone().into();
            config["filter_subject"] = filter.into();
            resources.push(Resource {
                stream: consumer.stream.text("name").to_owned(),
                consumer: Some(consumer_name),
                owned: owned(&native.source),
                config,
            });
        }
    }
    Ok(resources)
}

/// The consumer's name and filter. A name with a placeholder, such as `worker-{peer}`, gives one
/// pair for each value of that parameter. `key` is the consumer's key in the contract.
fn expand_consumer(
    contract: &Contract<'_>,
    key: &str,
    consumer: &Consumer<'_>,
    values: &BTreeMap<String, Vec<String>>,
) -> Result<Vec<(String, String)>, ResourcesError> {
    let name = consumer.name();
    let filter = consumer.filter();
    let placeholder = name.split_once('{').and_then(|(_, rest)| rest.split_once('}'));
    let Some((parameter, _)) = placeholder else {
        return Ok(vec![(name.to_owned(), filter.to_owned())]);
    };

    // Parsing the placeholder alone as a filter yields its domain: the values that it allows.
    let braced = format!("{{{parameter}}}");
    let pattern = native::filter(contract, key, &braced);
    let domain = match pattern.as_ref().map(|pattern| pattern.segments()) {
        Ok([Segment::Token(domain)]) => domain,
        _ => return Ok(Vec::new()),
    };
    let given = values.get(parameter).cloned();
    let listed = || Some(domain.listed()?.iter().cloned().collect());
    let Some(given) = given.or_else(listed) else {
        return Err(ResourcesError::Values(name.to_owned(), parameter.to_owned()));
    };

    if let Some(value) = given.iter().find(|value| !domain.contains(value)) {
        return Err(ResourcesError::Value {
            value: value.clone(),
            parameter: parameter.to_owned(),
            domain: domain.to_string(),
        });
    }

    let filled = |text: &str, value: &str| text.replace(&braced, value);
    Ok(given.iter().map(|value| (filled(name, value), filled(filter, value))).collect())
}
