//! The schema registry's part in `contracts add`, `contracts publish` and `preflight`. Publishing
//! *pins* a contract version: it stores the version's schema id in the database, so that the relay
//! sends without the registry. The rules are in `application_core::catalog::registry`.
//!
//! Invariant: the registry is called before the publishing transaction, and only `--register` looks
//! a pinned version up.

use crate::config::Profile;
use anyhow::{Context as _, Error, anyhow, bail, ensure};
use application_core::catalog::Catalog;
use application_core::catalog::registry::{Candidate, PinError, Subjects, schema_id};
use application_core::wire::{Format, RegistrySchema, SchemaPin, SchemaType};
use contracts::Contract;
use contracts::command::withdrawal_advice;
use inbound_cli::{AddContract, print_line, print_stderr};
use outbound_persistence_postgres::PostgresStore;
use outbound_schema_registry::{
    Registry, RegistryError, contract_of, encoder, ignored_logical_types, is_union, read_avro,
    read_protobuf,
};
use serde_json::Value;
use std::collections::BTreeMap;

/// Which other systems a publication uses.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum PublishMode {
    /// Neither the brokers nor the registry.
    Offline,
    /// Both, and it only reads the registry.
    Online,
    /// Both, and it registers the schemas that the registry lacks.
    Register,
}

/// A contract version that is sent in a registry format.
pub(super) struct Registration<'c> {
    contract: &'c Contract,
    subject: String,
    schema: RegistrySchema,
}

/// Runs `contracts add`.
pub(super) async fn add(profile: &Profile, add: AddContract) -> anyhow::Result<()> {
    let project = super::publish::project(profile);

    // Take the schema from `--proto`, `--subject`, `--avro` or `--schema`. A contract without a
    // registry schema needs nothing more from this module.
    let mut schema = match (&add.proto, &add.subject) {
        (Some(file), _) => read_protobuf(file).map_err(Error::msg)?,
        (_, Some(subject)) => {
            let latest = client(profile)?.latest(subject).await;
            let (schema, rules) = latest.with_context(|| format!("subject {subject}"))?;
            // The relay does not run the registry's data rules, such as field encryption.
            rules.require_none(subject)?;
            schema
        }
        _ if !add.avro.is_empty() => {
            read_avro(&add.avro, add.message.as_deref()).map_err(Error::msg)?
        }
        _ => match original_json_schema(profile, &add) {
            Some(schema) => schema,
            None => return project.add(add),
        },
    };
    ensure!(
        schema.schema_type != SchemaType::Json
            || is_self_contained(&serde_json::from_str(&schema.schema)?),
        "a JSON Schema with references cannot be copied from a subject; save its files and use --schema"
    );

    // Derive the contract's own JSON Schema, which validates the payloads that are appended.
    schema.message = add.message.clone().unwrap_or_default();
    let derived = contract_of(&mut schema).map_err(Error::msg)?;
    if let Some(name) = add.to.as_deref().filter(|name| {
        profile.destination_format(name).format.schema_type() != Some(schema.schema_type)
    }) {
        print_stderr(format_args!(
            "note: events are sent under this schema only once destinations.{name}.format names its format"
        ));
    }

    for warning in ignored_logical_types(&schema) {
        print_stderr(format_args!("warning: {warning}"));
    }
    project.add_registered(add, &schema, derived)
}

/// The text of `--schema` for a `json-schema` destination, because importing changes its dialect.
/// The import reports a bad file.
fn original_json_schema(profile: &Profile, add: &AddContract) -> Option<RegistrySchema> {
    let file = add.schema.as_ref()?;
    // Without `--to`, a new version keeps the destination of the contract's earlier ones.
    let destination = add.to.clone().or_else(|| {
        let mut earlier = contracts::load(&profile.contracts).ok()?.into_iter();
        Some(
            earlier
                .find(|contract| Some(contract.id.as_str()) == add.name.as_deref())?
                .destination
                .to_string(),
        )
    })?;
    if profile.destination_format(&destination).format != Format::JsonSchema {
        return None;
    }

    let text = library_input::SCHEMA.read_to_string(file).ok()?;
    is_self_contained(&serde_json::from_str(&text).ok()?)
        .then(|| RegistrySchema::new(SchemaType::Json, text))
}

/// Whether every `$ref` points into the document itself.
fn is_self_contained(schema: &Value) -> bool {
    let mut inner = schema
        .as_object()
        .into_iter()
        .flat_map(|members| members.values())
        .chain(schema.as_array().into_iter().flatten());
    schema["$ref"].as_str().is_none_or(|target| target.starts_with('#'))
        && inner.all(is_self_contained)
}

/// Gives the versions of a desired catalog their registry schemas.
pub(super) fn add_schemas(catalog: &mut Catalog, registrations: &[Registration<'_>]) {
    for registration in registrations {
        catalog
            .add_registry_schema(&version_key(registration.contract), registration.schema.clone());
    }
}

/// Looks up the ids of the contract versions that are not pinned yet, by destination.
pub(super) async fn new_pins(
    profile: &Profile,
    store: &PostgresStore,
    mut registrations: Vec<Registration<'_>>,
    mode: PublishMode,
) -> anyhow::Result<BTreeMap<String, Vec<SchemaPin>>> {
    let pins = store.schema_pins().await?;
    let mut new_pins = BTreeMap::<_, Vec<_>>::new();

    // The registry checks each version against the earlier ones.
    registrations.sort_by_key(|registration| registration.contract.version.value());

    for mut registration in registrations {
        let pin = registration.pin_in(&pins);
        let registers = mode == PublishMode::Register;
        if pin.is_some() && !registers {
            continue;
        }

        let (subject, schema) = (&registration.subject, &registration.schema);
        let id = schema_id(&client(profile)?, subject, schema, pin, registers).await;
        let id = id.map_err(|error| registration.explain(profile, error, pin.is_some()))?;

        if registers {
            let stem = registration.contract.stem();
            print_line(format_args!(
                "{stem} has schema id {id} under subject {}",
                registration.subject
            ))?;
        }

        if pin.is_none() {
            registration.schema.subject = Some(registration.subject);
            let destination = new_pins.entry(registration.contract.destination.to_string());
            let pin = SchemaPin::new(version_key(registration.contract), id, registration.schema);
            destination.or_default().push(pin);
        }
    }
    Ok(new_pins)
}

/// The contracts that need a schema id, each with its subject.
pub(super) fn registrations<'c>(
    profile: &Profile,
    contracts: &'c [Contract],
) -> anyhow::Result<Vec<Registration<'c>>> {
    let mut all = Vec::new();
    let mut subjects = Subjects::default();
    for destination in &profile.destinations {
        let id = destination.id.as_str();
        let format = profile.destination_format(id).format;
        let Some(wanted) = format.schema_type() else {
            continue;
        };

        let strategy = destination.records.subjects;
        // A tombstone has no value, so it needs no schema.
        let terms = contracts::formats(&profile.contracts, contracts)?;
        for contract in contracts.iter().filter(|contract| {
            contract.destination == destination.id && !terms[&version_key(contract)].tombstone
        }) {
            let schema = match contracts::registry_schema(&profile.contracts, contract)? {
                Some(schema) if schema.schema_type == wanted => schema,
                _ if wanted == SchemaType::Json => {
                    RegistrySchema::new(wanted, contract.schema.clone())
                }
                _ => bail!(
                    "{} has no schema for the format \"{}\" of destination {id}; add it with --avro, --proto or --subject, or remove its files",
                    contract.stem(),
                    format.as_str()
                ),
            };

            // Fail now if the relay could not encode with this schema.
            encoder(&schema).map_err(|error| anyhow!("{}: {error}", contract.stem()))?;

            let subject = subjects.assign(Candidate {
                destination: id,
                topic: &destination.topic,
                strategy,
                contract: contract.id.as_str(),
                schema: &schema,
                is_union: is_union(&schema),
            })?;
            all.push(Registration { contract, subject, schema });
        }
    }
    Ok(all)
}

impl Registration<'_> {
    /// This version's pin for its type of schema, if it has one.
    pub(super) fn pin_in<'p>(&self, pins: &'p [SchemaPin]) -> Option<&'p SchemaPin> {
        pins.iter().find(|pin| {
            pin.contract == version_key(self.contract)
                && pin.schema.schema_type == self.schema.schema_type
        })
    }

    /// Adds the remedy to an error. A version that is not pinned yet can still be withdrawn.
    fn explain(&self, profile: &Profile, error: PinError<RegistryError>, is_pinned: bool) -> Error {
        let advise = |error: Error| match withdrawal_advice(&profile.contracts, self.contract) {
            Some(advice) if !is_pinned => anyhow!("{error:#}\n{advice}"),
            _ => error,
        };

        match error {
            PinError::LookUp(error @ RegistryError::Rejected(_)) => advise(self.failure(&error)),
            PinError::LookUp(error) => self.failure(&error),
            PinError::Check(error) => error.into(),
            PinError::Rules(rules) => advise(Error::new(rules).context("nothing was published")),
            PinError::Conflict { pinned, found } => anyhow!(
                "nothing was published. {} is sent with schema id {pinned}, but this registry has its schema as id {found}. \
                 Import the schema under its former id, or publish a new contract version and remove the files of this one",
                self.contract.stem()
            ),
        }
    }

    fn failure(&self, error: &RegistryError) -> Error {
        let remedy = match error {
            RegistryError::NotFound => {
                ". Pass --register, or copy the registered text with `countersign contracts add --subject`"
            }
            _ => "",
        };
        anyhow!(
            "nothing was published. The schema of {} under subject {}: {error}{remedy}",
            self.contract.stem(),
            self.subject
        )
    }
}

fn version_key(contract: &Contract) -> (String, u32) {
    (contract.id.to_string(), contract.version.value())
}

fn client(profile: &Profile) -> anyhow::Result<Registry> {
    profile
        .registry()?
        .context("registry.url: missing; set it to the address of the schema registry")
}
