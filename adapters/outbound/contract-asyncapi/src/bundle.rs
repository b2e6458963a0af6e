//! Reads, locks and checks a bundle: a directory of AsyncAPI contracts, with a lock file of their
//! SHA-256 digests. A contract's "profile" is its `x-nats-contract` extension.
//!
//! The checks run in this order, and stop after the first step that has findings:
//! 1. Reading validates each document against its schema.
//! 2. The files are compared with the lock.
//! 3. Each phase of [`crate::rules`] checks the model, which is the contracts with their references
//!    resolved.

use crate::documents::{Documents, is_application};
use crate::files::{Files, LOCK, sha256};
use crate::finding::{Finding, Findings};
use crate::model::Model;
use crate::profile::Profile;
use crate::proof::Proof;
use crate::rules::{DRAFT, PHASES, Phase, replies};
use crate::{application, lock, schema, size, validate};
use std::collections::{BTreeMap, HashSet};
use std::path::{Path, PathBuf};

/// A bundle whose documents have all been parsed and validated against their schemas.
#[derive(Debug)]
pub struct Bundle {
    folder: PathBuf,
    pub(crate) files: Files,
    pub(crate) documents: Documents,
    /// By the path of their document.
    pub(crate) profiles: BTreeMap<String, Profile>,
    /// Findings about symbolic links and file names, which are reported with the lock's.
    path_findings: Vec<Finding>,
}

/// Why a bundle cannot be read or fails its checks.
#[derive(Debug, thiserror::Error)]
pub enum Refused {
    /// The folder cannot be read or written.
    #[error("cannot read or write {}", .0.display())]
    Folder(PathBuf, #[source] std::io::Error),
    /// The rule violations; never empty.
    #[error("{} findings", .0.len())]
    Findings(Vec<Finding>),
}

/// The options of a check.
#[derive(Clone, Copy, Debug, Default)]
pub struct Options<'a> {
    /// Hex SHA-256 that the lock must have.
    pub expected: Option<&'a str>,
    /// The bundle that was distributed before.
    pub previous: Option<&'a Bundle>,
    /// Where a value that fills a payload field cannot be proved to fit that field's schema, defers
    /// the check to run time.
    pub runtime_schema_check: bool,
}

/// The lock file that [`Bundle::lock`] wrote.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Locked {
    /// The lock file.
    pub path: PathBuf,
    /// How many files it lists.
    pub files: usize,
    /// Hex SHA-256 of the lock file.
    pub sha256: String,
}

impl Bundle {
    /// Reads a directory and validates each document against its schema.
    pub fn read(folder: &Path) -> Result<Self, Refused> {
        let mut findings = Findings::default();
        let mut path_findings = Findings::default();
        let files = Files::open(folder, &mut findings, &mut path_findings)
            .map_err(|error| Refused::Folder(folder.to_owned(), error))?;

        let path_findings = path_findings.located(|file| files.text(file));
        Ok(Self { folder: folder.to_owned(), path_findings, ..Self::parse(files, findings)? })
    }

    /// Checks that files could be read and locked, before they are written.
    pub(crate) fn check_lockable(files: Files) -> Result<(), Refused> {
        Self::parse(files, Findings::default())?.check_contents(None, Findings::default())
    }

    /// Parses files into a bundle that has no folder. Fails if there are findings, including the
    /// given ones.
    fn parse(files: Files, mut findings: Findings) -> Result<Self, Refused> {
        let documents = Documents::parse(&files, &mut findings);
        let is_within_limits = size::check(&documents, &mut findings);
        let profiles = if is_within_limits {
            read_profiles(&documents, &mut findings)
        } else {
            BTreeMap::new()
        };

        let bundle =
            Self { folder: PathBuf::new(), files, documents, profiles, path_findings: Vec::new() };
        require_none(bundle.locate(findings))?;
        Ok(bundle)
    }

    /// Writes the lock, and the JSON Schemas of the profile beside it. It fails if a contract
    /// differs from the one with the same id and version in the `previous` bundle.
    pub fn lock(&self, previous: Option<&Self>) -> Result<Locked, Refused> {
        self.check_contents(previous, Findings::default())?;
        self.write_lock().map_err(|error| Refused::Folder(self.folder.clone(), error))
    }

    fn write_lock(&self) -> std::io::Result<Locked> {
        let listed = self.files.0.keys().filter(|path| *path != LOCK);
        let mut digests: BTreeMap<String, String> =
            listed.filter_map(|path| Some((path.clone(), self.files.sha256(path)?))).collect();

        std::fs::create_dir_all(self.folder.join("profile"))?;
        // A bundle carries a copy of the JSON Schemas that its profiles are validated against.
        for (path, schema) in validate::carried(self.profiles.values()) {
            std::fs::write(self.folder.join(path), schema)?;
            digests.insert(path.to_owned(), sha256(schema.as_bytes()));
        }

        let path = self.folder.join(LOCK);
        let text = lock::text(&digests)?;
        std::fs::write(&path, &text)?;
        Ok(Locked { path, files: digests.len(), sha256: sha256(text.as_bytes()) })
    }

    /// Runs every phase of checks, and then compares the replies of linked operations. A *link*
    /// declares that one contract's operation sends to another's. The proof summarizes what passed.
    pub fn check(&self, options: &Options<'_>) -> Result<Proof, Refused> {
        let model = self.proved(options)?;
        self.run_phases(&model, &[replies::check])?;
        Ok(Proof::of(&model))
    }

    /// Settings that are valid but probably mistakes. They do not fail [`check`](Self::check).
    pub fn warnings(&self) -> Vec<Finding> {
        let mut warnings = Findings::default();
        if let Ok(model) = self.draft() {
            crate::rules::native::warn(&model, &mut warnings);
            crate::rules::runnable::warn(&model, &mut warnings);
        }
        self.locate(warnings)
    }

    /// Checks the lock and runs every phase. Returns the model if all pass.
    pub(crate) fn proved(&self, options: &Options<'_>) -> Result<Model<'_>, Refused> {
        let mut findings = Findings::default();
        lock::check(self, options.expected, &mut findings);
        self.check_contents(options.previous, findings)?;

        let model = self.model(options);
        self.run_phases(&model, &PHASES)?;
        Ok(model)
    }

    /// The model of possibly unfinished contracts.
    /// Only names, references and token types are checked.
    pub(crate) fn draft(&self) -> Result<Model<'_>, Refused> {
        let model = self.model(&Options::default());
        self.run_phases(&model, &PHASES[..DRAFT])?;
        Ok(model)
    }

    fn model(&self, options: &Options<'_>) -> Model<'_> {
        Model::new(&self.files, &self.documents, &self.profiles, options.runtime_schema_check)
    }

    /// Fails with the findings of the first phase that has any.
    fn run_phases(&self, model: &Model<'_>, phases: &[Phase]) -> Result<(), Refused> {
        for phase in phases {
            let mut findings = Findings::default();
            phase(model, &mut findings);
            require_none(self.locate(findings))?;
        }
        Ok(())
    }

    /// Checks that the files and their names may be distributed. The given findings are reported
    /// with its own.
    fn check_contents(
        &self,
        previous: Option<&Self>,
        mut findings: Findings,
    ) -> Result<(), Refused> {
        lock::contents(self, previous, &mut findings);

        let mut located = self.locate(findings);
        located.extend(self.path_findings.iter().cloned());
        located.sort();
        require_none(located)
    }

    /// Gives each finding its line and column.
    fn locate(&self, findings: Findings) -> Vec<Finding> {
        findings.located(|file| self.files.text(file))
    }
}

/// The profile of each valid application document, by its path. Also checks the schemas that those
/// documents use.
fn read_profiles(documents: &Documents, findings: &mut Findings) -> BTreeMap<String, Profile> {
    let mut profiles = BTreeMap::new();
    let mut checked_schemas = HashSet::new();
    for (path, document) in documents.0.iter().filter(|(path, _)| is_application(path)) {
        if let Some(profile) = application::read(document, path, findings) {
            profiles.insert(path.clone(), profile);
            schema::check(documents, path, &mut checked_schemas, findings);
        }
    }
    profiles
}

fn require_none(findings: Vec<Finding>) -> Result<(), Refused> {
    if findings.is_empty() { Ok(()) } else { Err(Refused::Findings(findings)) }
}
