//! `countersign contracts` and `countersign config check`: add, check, lock and publish contracts.
//! To *lock* a version is to record it in `contracts.lock`, after which it must not change.

use super::compatibility::RequiredCompatibility;
use crate::command::{Database, SecretRef};
use crate::operator::contract_actions::ContractAction;
use crate::output::print_unescaped;
use crate::{print_line, print_stderr};
use anyhow::{Context as _, ensure};
use application_core::wire::RegistrySchema;
use clap::{ArgGroup, Args, Subcommand};
use contracts::command::{EncodingRules, ListedVersion, Origin};
use contracts::{Contract, Findings, command, load, locked, retention_periods};
use domain_core::duration::WithUnit;
use domain_core::identity::LogicalDestinationId;
use serde_json::json;
use std::collections::{BTreeSet, HashMap, HashSet};
use std::path::{Path, PathBuf};

/// A subcommand of `contracts`.
#[derive(Debug, Subcommand)]
pub enum ContractsCommand<S: SecretRef> {
    /// Generate a contract from a JSON Schema, Avro, Protobuf, sample payloads or a Rust type
    /// with #[event(…)], or one without a schema
    Add(Add),
    /// Validate the profile and its contracts, check that no locked version has changed, and
    /// compare each version with the previous one
    Check(RequiredCompatibility),
    /// Record new contract versions in contracts.lock, which makes them immutable
    Lock,
    /// Store the contracts and the destinations' topics in the database, so that events can be
    /// appended
    ///
    /// In production, run `contracts lock` first.
    /// In development, publishing also locks the contracts.
    Publish {
        /// The database user.
        #[command(flatten)]
        user: Database<S>,
        /// Do not connect to Kafka: keep the published partition counts, and assume one partition
        /// for a new topic
        #[arg(long)]
        offline: bool,
        /// With --offline, for a test database: do not write contracts.lock
        #[arg(long, requires = "offline")]
        no_lock: bool,
        /// Send to the partitions that were added to a topic in use. This moves most keys, and
        /// cannot be undone
        #[arg(long, conflicts_with = "offline")]
        use_added_partitions: bool,
        /// With --use-added-partitions: go on although a consumer group that the profile does not
        /// list has unread records
        #[arg(long, requires = "use_added_partitions")]
        ignore_lagging_groups: bool,
        /// Register the schemas that the schema registry lacks
        #[arg(long, conflicts_with = "offline")]
        register: bool,
    },
    /// List the contract versions, each with its destination and whether it is locked
    List,
    /// The operator actions, such as `retire`.
    #[command(flatten)]
    Action(ContractAction<S>),
}

/// The arguments of `contracts add`.
#[derive(Debug, Args)]
#[command(group = ArgGroup::new("registry").requires("name").conflicts_with_all(["source", "sample", "schema", "no_schema"]))]
#[command(override_usage = "countersign contracts add [OPTIONS] --name <NAME> --sample <FILE>
       countersign contracts add [OPTIONS] --name <NAME> --schema <FILE>
       countersign contracts add [OPTIONS] --name <NAME> <--avro|--proto|--subject|--no-schema>
       countersign contracts add [OPTIONS] <SOURCE> <TYPE_NAME>    (a Rust type)")]
pub struct Add {
    /// Rust source file that defines the type
    #[arg(required_unless_present_any = ["sample", "schema", "no_schema", "registry"], requires = "type_name")]
    source: Option<PathBuf>,
    /// Name of the Rust type
    type_name: Option<String>,
    /// Sample JSON payload; repeatable. A field that is missing from any sample becomes optional
    #[arg(long, value_name = "FILE", conflicts_with = "source", requires = "name")]
    sample: Vec<PathBuf>,
    /// JSON Schema of the payload, as Pydantic, zod or another tool exports it; files that it
    /// refers to are bundled, and every conversion is reported
    #[arg(long, value_name = "FILE", conflicts_with_all = ["source", "sample"], requires = "name")]
    pub schema: Option<PathBuf>,
    /// Avro schema of the payload, and any files with the types that it uses
    #[arg(long, value_name = "FILE", num_args = 1.., group = "registry")]
    pub avro: Vec<PathBuf>,
    /// Protobuf file with the payload's message; imports are looked up in its directory and above
    #[arg(long, value_name = "FILE", group = "registry")]
    pub proto: Option<PathBuf>,
    /// Copy the latest schema of this subject from the profile's schema registry
    #[arg(long, group = "registry")]
    pub subject: Option<String>,
    /// With --avro, --proto or --subject: the event's record or message, if there are several
    #[arg(long, value_name = "NAME", requires = "registry")]
    pub message: Option<String>,
    /// Accept any JSON object as the payload; a later version can add a schema
    #[arg(long, conflicts_with_all = ["source", "sample", "schema"], requires = "name")]
    no_schema: bool,
    /// With --schema or --sample: let objects accept undeclared fields, unless the schema forbids
    /// them
    #[arg(long, conflicts_with = "source")]
    open: bool,
    /// Except for a Rust type: contract name, such as shop.order.placed
    #[arg(long)]
    pub name: Option<String>,
    /// Except for a Rust type: payload version
    #[arg(long, default_value_t = 1)]
    version: u32,
    /// The profile's destination for the events, such as shop-events; not the topic's name
    #[arg(long, value_name = "DESTINATION")]
    pub to: Option<String>,
    /// Type of the entity that the events are about, such as order
    #[arg(long, value_name = "TYPE")]
    aggregate: Option<String>,
}

/// The part of a profile that concerns contracts.
#[derive(Debug)]
pub struct Project<'a> {
    /// The profile's path.
    pub profile: &'a Path,
    /// The directory of the contract files.
    pub contracts: &'a Path,
    /// The destinations that the profile binds to topics.
    pub destinations: Vec<&'a LogicalDestinationId>,
    /// Whether the environment is development, where publishing also locks.
    pub development: bool,
}

/// A destination as published.
#[derive(Debug)]
pub struct Binding {
    /// The destination's name.
    pub destination: String,
    /// Its topic.
    pub topic: String,
    /// The topic's partition count.
    pub partitions: i32,
}

#[derive(Debug, thiserror::Error)]
#[error(
    "{file} is source code, not a JSON Schema; write the result of `{export}` to a .json file, and pass that to --schema"
)]
struct ModelSource {
    file: String,
    export: &'static str,
}

/// Rejects a TypeScript, JavaScript or Python file, with the call that exports its JSON Schema.
fn refuse_model_source(file: &Path) -> Result<(), ModelSource> {
    let export = match file.extension().and_then(|extension| extension.to_str()) {
        Some("ts" | "mts" | "cts" | "tsx" | "js" | "mjs" | "cjs") => {
            "JSON.stringify(z.toJSONSchema(Model))"
        }
        Some("py") => "json.dumps(Model.model_json_schema(mode=\"serialization\"))",
        _ => return Ok(()),
    };
    Err(ModelSource { file: file.display().to_string(), export })
}

impl Project<'_> {
    /// Runs `contracts add`.
    ///
    /// # Errors
    /// An input is invalid, or the contract cannot be written.
    pub fn add(&self, add: Add) -> anyhow::Result<()> {
        // A program with schema registry support passes these options to `add_registered` instead.
        ensure!(
            add.avro.is_empty() && add.proto.is_none() && add.subject.is_none(),
            "this program has no schema registry support"
        );

        self.validate_destination(&add)?;
        add.schema.iter().chain(&add.source).try_for_each(|file| refuse_model_source(file))?;
        let report = match (add.source.zip(add.type_name), add.name) {
            (Some((source, type_name)), _) => command::add_type(
                self.contracts,
                &source,
                &type_name,
                add.to.as_deref(),
                add.aggregate.as_deref(),
            ),
            (None, Some(name)) => command::add(
                self.contracts,
                match &add.schema {
                    Some(file) => Origin::Schema { file, open: add.open },
                    None if add.no_schema => Origin::NoSchema,
                    None => Origin::Samples { files: &add.sample, open: add.open },
                },
                &name,
                add.version,
                add.to.as_deref(),
                add.aggregate.as_deref(),
            ),
            (None, None) => unreachable!("clap requires a type or a named sample"),
        };
        print_line(report.map_err(one_per_line)?)?;

        self.warn_of_undefined_destinations();
        Ok(())
    }

    fn validate_destination(&self, add: &Add) -> anyhow::Result<()> {
        let parsed = add.to.as_deref().map(str::parse::<LogicalDestinationId>);
        parsed.transpose().map(drop).with_context(|| {
            format!(
                "nothing was written, because --to takes a destination, not a topic ({})",
                self.defined_destinations()
            )
        })
    }

    /// Only warns, because the destination may be added to the profile later.
    fn warn_of_undefined_destinations(&self) {
        // A profile that only consumes has no destinations.
        if self.destinations.is_empty() {
            return;
        }

        let versions = command::list(self.contracts).unwrap_or_default();
        let mut undefined: BTreeSet<_> =
            versions.into_iter().filter_map(|version| version.destination).collect();
        undefined.retain(|name| self.destinations.iter().all(|id| id.as_str() != name));
        for name in undefined {
            print_stderr(format_args!(
                "warning: the destination {name} is undefined ({}); add [destinations.{name}] with its topic, or add \
                 the contract again with another --to",
                self.defined_destinations()
            ));
        }
    }

    fn defined_destinations(&self) -> String {
        let names: Vec<_> = self.destinations.iter().map(|id| id.as_str()).collect();
        let names = if names.is_empty() { "none".to_owned() } else { names.join(", ") };
        format!("{} defines {names}", self.profile.display())
    }

    /// Runs `contracts list`.
    ///
    /// # Errors
    /// The contract directory cannot be read.
    pub fn list(&self, json: bool) -> anyhow::Result<()> {
        let versions = command::list(self.contracts).map_err(one_per_line)?;
        if versions.is_empty() {
            let folder = self.contracts.display();
            print_stderr(format_args!(
                "{folder} has no contracts yet; create one with `countersign contracts add`"
            ));
        }

        for ListedVersion { name, version, destination, locked, .. } in versions {
            if json {
                print_unescaped(
                    json!({ "name": name, "version": version, "destination": destination, "locked": locked }),
                )?;
            } else {
                let destination = destination.as_deref().unwrap_or("(no destination)");
                let state = if locked { "locked" } else { "not locked" };
                print_line(format_args!("{name}.v{version}  {destination}  {state}"))?;
            }
        }
        Ok(())
    }

    /// Runs `contracts add` for a registry schema. For Avro and Protobuf, `derived` is the
    /// contract's JSON Schema and an example payload.
    ///
    /// # Errors
    /// The contract cannot be written.
    pub fn add_registered(
        &self,
        add: Add,
        schema: &RegistrySchema,
        derived: Option<(serde_json::Value, serde_json::Value)>,
    ) -> anyhow::Result<()> {
        self.validate_destination(&add)?;
        let stem = format!("{}.v{}", add.name.unwrap_or_default(), add.version);
        let (contract, example) = derived.unzip();
        print_line(
            command::add_registered(
                self.contracts,
                stem,
                schema,
                contract.as_ref(),
                add.open,
                add.to,
                add.aggregate,
            )
            .map_err(one_per_line)?,
        )?;

        self.warn_of_undefined_destinations();
        if let Some(example) = example {
            print_line(format_args!("Example payload:\n{example:#}"))?;
        }
        Ok(())
    }

    /// Runs `contracts lock`.
    ///
    /// # Errors
    /// A contract is invalid, or a locked version has changed.
    pub fn lock(&self) -> anyhow::Result<()> {
        Ok(print_line(command::lock(self.contracts).map_err(one_per_line)?)?)
    }

    /// Runs `contracts check` or `config check`, and compares registry schemas by `rules`.
    /// It omits the compatibility of the `published` versions.
    /// `check_build` verifies that this build supports the profile.
    ///
    /// # Errors
    /// The problems found by the first check that fails.
    pub fn check(
        &self,
        rules: Option<EncodingRules>,
        published: &[String],
        check_build: impl FnOnce() -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        let report =
            command::check_beside(self.contracts, rules, published).map_err(one_per_line)?;
        self.check_destinations(&load(self.contracts).map_err(one_per_line)?)?;
        print_line(report)?;
        check_build()?;
        Ok(print_line(format_args!("{} is valid", self.profile.display()))?)
    }

    /// Runs `contracts publish`, and reports which versions are new. `store` writes the contracts
    /// to the database. It returns the bindings, and the versions that the database had before,
    /// each with whether it is retired. With `lock`, a development profile's contracts are locked.
    ///
    /// # Errors
    /// A contract is invalid or, in production, not locked; or `store` fails.
    pub async fn publish(
        &self,
        lock: bool,
        store: impl AsyncFnOnce(&[Contract]) -> anyhow::Result<(Vec<Binding>, Vec<(String, bool)>)>,
    ) -> anyhow::Result<()> {
        let read = if self.development { load } else { locked };
        let contracts = read(self.contracts).map_err(one_per_line)?;
        let (bindings, existing) = store(&contracts).await?;
        let is_retired: HashMap<_, _> = existing.into_iter().collect();
        for binding in bindings {
            print_line(format_args!(
                "bound destination {} to topic {} with {} partitions",
                binding.destination, binding.topic, binding.partitions
            ))?;
        }

        let periods = retention_periods(self.contracts, &contracts).map_err(one_per_line)?;
        for contract in contracts {
            let period = periods.get(&(contract.id.to_string(), contract.version.value()));
            let retention = period.copied().flatten().map_or_else(String::new, |period| {
                format!(", with a retention period of {}", WithUnit(period))
            });
            let (action, state) = match is_retired.get(&contract.stem()) {
                None => ("published", ""),
                Some(false) => ("kept", "; its schema is unchanged"),
                Some(true) => ("kept", "; it is still retired"),
            };

            print_line(format_args!(
                "{action} contract {} for destination {}{retention}{state}",
                contract.stem(),
                contract.destination
            ))?;
        }

        // Locking comes last, so that a version the database rejected stays editable.
        if lock && self.development {
            self.lock()?;
        }
        Ok(())
    }

    /// Checks that the profile defines every contract's destination.
    ///
    /// # Errors
    /// One line for each contract whose destination is undefined.
    pub fn check_destinations(&self, contracts: &[Contract]) -> anyhow::Result<()> {
        let defined: HashSet<&str> = self.destinations.iter().map(|id| id.as_str()).collect();
        let missing: Vec<_> = contracts
            .iter()
            .filter(|contract| !defined.contains(contract.destination.as_str()))
            .map(|contract| {
                format!(
                    "{}: contract {} uses the undefined destination {name}; \
                     add [destinations.{name}] with its topic",
                    self.profile.display(),
                    contract.stem(),
                    name = contract.destination
                )
            })
            .collect();
        ensure!(missing.is_empty(), missing.join("\n"));

        Ok(())
    }
}

pub(super) fn one_per_line(Findings(findings): Findings) -> anyhow::Error {
    anyhow::Error::msg(findings.join("\n"))
}
