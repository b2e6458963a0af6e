//! Converts one application of a checked, locked bundle into the executor's definitions and ports.
//!
//! Invariant: every check has passed, and every schema is compiled, before anything runs.

mod definitions;
mod evidence;
mod payload;
mod permissions;

pub use evidence::{Evidence, EvidenceError, Trust, WithoutEvidence};
pub(crate) use payload::self_contained;

use crate::bundle::{Bundle, Options, Refused};
use crate::documents::reference;
use crate::files::{LOCK, sha256};
use crate::model::{self, Model};
use crate::rules::runnable::aggregation_mismatch;
use definitions::Converter;
use nats_core::definition::Contract;
use nats_core::ports::Schemas;
use permissions::Boundary;
use std::collections::BTreeMap;
use std::sync::Arc;

/// An application that is ready to run.
#[derive(Debug)]
pub struct Runtime {
    contract: Contract,
    schemas: Arc<payload::Validators>,
    /// The subjects that only certain NATS users may use, against which evidence is verified.
    boundary: Boundary,
    /// The contracts' name for the NATS deployment.
    binding: String,
    minimum_server_version: String,
    lock_sha256: String,
    aggregation_mismatches: BTreeMap<String, String>,
}

/// Why an application cannot run.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// The bundle is unreadable or fails a check.
    #[error(transparent)]
    Refused(#[from] Refused),
    /// The selection matches no application, or several.
    #[error("select one application by its id or directory; the bundle has: {0}")]
    Application(String),
    /// The contract passes the checks, but uses something that the executor cannot run.
    #[error("cannot run {file}: {reason}")]
    Unsupported {
        /// The application's file.
        file: String,
        /// The part of the contract, and the problem.
        reason: String,
    },
}

impl Bundle {
    /// Checks the bundle and prepares the application with this id or directory. The default is the
    /// only application, or else the only one with interactions, pipelines or requests.
    ///
    /// # Errors
    /// See [`Error`].
    pub fn runtime(
        &self,
        application: Option<&str>,
        options: &Options<'_>,
    ) -> Result<Runtime, Error> {
        let model = self.proved(options)?;
        let contract = select(&model, application)?;
        let mut converter = Converter::new(&model, contract);
        let converted = converter.contract(closure_digest(&model, contract));
        let unsupported = |reason| Error::Unsupported { file: contract.file.to_owned(), reason };
        let interactions = contract.profile.interactions.iter();

        Ok(Runtime {
            aggregation_mismatches: interactions
                .filter_map(|(name, it)| Some((name.clone(), aggregation_mismatch(contract, it)?)))
                .collect(),
            contract: converted.map_err(unsupported)?,
            boundary: Boundary::of(contract),
            schemas: Arc::new(converter.validators),
            binding: contract.profile.deployment.binding.clone(),
            minimum_server_version: self
                .minimum_server_version(Some(&contract.profile.deployment.binding)),
            lock_sha256: model.sha256(LOCK).unwrap_or_default(),
        })
    }
}

impl Runtime {
    /// The interactions, pipelines and sending operations.
    pub fn contract(&self) -> &Contract {
        &self.contract
    }

    /// Validators for the schemas that [`Self::contract`] names.
    pub fn schemas(&self) -> Arc<dyn Schemas> {
        self.schemas.clone()
    }

    /// The interactions whose results are combined by a built-in adapter that returns a type which
    /// their output schema forbids, each with the reason.
    pub fn aggregation_mismatches(&self) -> &BTreeMap<String, String> {
        &self.aggregation_mismatches
    }

    /// The name of the contract's deployment binding.
    pub fn binding(&self) -> &str {
        &self.binding
    }

    /// The oldest nats-server version that all contracts of the binding allow.
    pub fn minimum_server_version(&self) -> &str {
        &self.minimum_server_version
    }
}

/// The one contract that matches `wanted`, as [`Bundle::runtime`] describes.
fn select<'m, 'a>(
    model: &'m Model<'a>,
    wanted: Option<&str>,
) -> Result<&'m model::Contract<'a>, Error> {
    let matches = |contract: &&model::Contract<'_>| match wanted {
        Some(name) => contract.id == name || std::path::Path::new(contract.file).starts_with(name),
        None => {
            let profile = contract.profile;
            let requests =
                profile.operations.values().any(|operation| operation.request_reply.is_some());
            model.contracts.len() == 1
                || requests
                || !profile.interactions.is_empty()
                || !profile.pipelines.is_empty()
        }
    };
    if let [contract] = model.contracts.iter().filter(matches).collect::<Vec<_>>()[..] {
        return Ok(contract);
    }

    let all = model.contracts.iter().map(|contract| format!("{} ({})", contract.id, contract.file));
    Err(Error::Application(all.collect::<Vec<_>>().join(", ")))
}

/// A digest of the contract's file and all files that it reaches through imports and `$ref`.
/// Other files, such as a stream's configuration, are covered by the digests in those files.
fn closure_digest(model: &Model<'_>, contract: &model::Contract<'_>) -> String {
    let mut digests = BTreeMap::new();
    let mut files = vec![contract.file];
    while let Some(file) = files.pop() {
        if digests.contains_key(file) {
            continue;
        }

        digests.insert(file, model.sha256(file).unwrap_or_default());
        let imports =
            model.contract(file).into_iter().flat_map(|found| found.profile.imports.values());
        files.extend(imports.map(|import| import.path.as_str()));
        let Some(root) = model.documents.node(file, "") else {
            continue;
        };

        let mut values = vec![root.value];
        while let Some(value) = values.pop() {
            files.extend(
                reference(value).and_then(|to| root.target(to).ok()).map(|target| target.file),
            );
            values.extend(value.as_object().into_iter().flat_map(|members| members.values()));
            values.extend(value.as_array().into_iter().flatten());
        }
    }

    let lines = digests.iter().map(|(file, digest)| format!("{digest} {file}\n"));
    sha256(lines.collect::<String>().as_bytes())
}
