//! Reads, locks and checks a bundle: a directory of AsyncAPI contracts, with a lock file of their
//! SHA-256 digests. The checks run in phases: READ, LOCK and then `rules`. "Profile" means a
//! contract's `x-nats-contract` extension.

use crate::code::{READ_ASYNCAPI, READ_PROFILE};
use crate::documents::{Documents, is_application};
use crate::files::{Files, LOCK};
use crate::finding::{Finding, Findings};
use crate::model::Model;
use crate::profile::Profile;
use crate::rules::{DRAFT, PHASES, Phase, replies};
use crate::{lock, schema, size, validate};
use serde::Deserialize as _;
use std::collections::{BTreeMap, HashSet};
use std::path::{Path, PathBuf};

/// Objects whose members are valid or invalid independently of each other.
const ASYNCAPI_MAPS: [&str; 7] = [
    "/servers",
    "/channels",
    "/operations",
    "/components/schemas",
    "/components/messages",
    "/components/channels",
    "/components/operations",
];
const PROFILE_MAPS: [&str; 7] = [
    "/tokenTypes",
    "/channels",
    "/operations",
    "/streams",
    "/consumers",
    "/interactions",
    "/pipelines",
];

/// The oldest nats-server version with the guarantees that the profile relies on.
const OLDEST_SERVER: [u32; 3] = [2, 11, 0];

/// A bundle whose documents have all been parsed and validated against their schemas.
#[derive(Debug)]
pub struct Bundle {
    folder: PathBuf,
    pub(crate) files: Files,
    pub(crate) documents: Documents,
    pub(crate) profiles: BTreeMap<String, Profile>,
    /// Findings about symbolic links and file names, which the LOCK phase reports.
    paths: Vec<Finding>,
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
    /// Defers bindings whose compatibility cannot be proved to a check at run time.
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
        let mut paths = Findings::default();
        let unusable = |error| Refused::Folder(folder.to_owned(), error);
        let files = Files::open(folder, &mut findings, &mut paths).map_err(unusable)?;
        Self::parse(folder, files, findings, paths)
    }

    /// Checks that files could be read and locked, before they are written.
    pub(crate) fn check_lockable(files: Files) -> Result<(), Refused> {
        let bundle = Self::parse(Path::new(""), files, Findings::default(), Findings::default())?;
        let mut findings = Findings::default();
        lock::contents(&bundle, None, &mut findings);
        bundle.refuse(findings, true)
    }

    fn parse(
        folder: &Path,
        files: Files,
        mut findings: Findings,
        paths: Findings,
    ) -> Result<Self, Refused> {
        let documents = Documents::parse(&files, &mut findings);
        let fits = size::check(&documents, &mut findings);
        let mut profiles = BTreeMap::new();
        let mut seen = HashSet::new();
        for path in documents.0.keys().filter(|path| fits && is_application(path)) {
            if let Some(profile) = application(&documents, path, &mut findings) {
                profiles.insert(path.clone(), profile);
                schema::check(&documents, path, &mut seen, &mut findings);
            }
        }

        let text = |file: &str| files.text(file);
        let paths = paths.located(text);
        let found = findings.located(text);
        if !found.is_empty() {
            return Err(Refused::Findings(found));
        }
        Ok(Self { folder: folder.to_owned(), files, documents, profiles, paths })
    }

    /// Writes the lock, and the profile's schemas beside it.
    pub fn lock(&self, previous: Option<&Self>) -> Result<Locked, Refused> {
        let mut findings = Findings::default();
        lock::contents(self, previous, &mut findings);
        self.refuse(findings, true)?;

        let mut entries: BTreeMap<String, String> = self
            .files
            .0
            .keys()
            .filter(|path| *path != LOCK)
            .filter_map(|path| Some((path.clone(), self.files.sha256(path)?)))
            .collect();
        let schemas = validate::carried(self.profiles.values());
        for (path, text) in schemas {
            entries.insert(path.to_owned(), crate::files::sha256(text.as_bytes()));
        }

        let path = self.folder.join(LOCK);
        let text = lock::text(&entries).map_err(std::io::Error::from).and_then(|text| {
            std::fs::create_dir_all(self.folder.join("profile"))?;
            for (path, text) in schemas {
                std::fs::write(self.folder.join(path), text)?;
            }
            std::fs::write(&path, &text)?;
            Ok(text)
        });
        let text = text.map_err(|error| Refused::Folder(self.folder.clone(), error))?;
        Ok(Locked { path, files: entries.len(), sha256: crate::files::sha256(text.as_bytes()) })
    }

    /// Runs every phase of checks, and then compares the replies of linked operations.
    pub fn check(&self, options: &Options<'_>) -> Result<Proof, Refused> {
        let model = self.proved(options)?;

        let mut findings = Findings::default();
        replies::check(&model, &mut findings);
        self.refuse(findings, false)?;
        Ok(Proof::of(&model))
    }

    /// Settings that are valid but probably mistakes. They do not fail [`check`](Self::check).
    pub fn warnings(&self) -> Vec<Finding> {
        let mut warnings = Findings::default();
        if let Ok(model) = self.draft() {
            crate::rules::native::warn(&model, &mut warnings);
            crate::rules::runnable::warn(&model, &mut warnings);
        }
        warnings.located(|file| self.files.text(file))
    }

    /// Runs every phase, and returns the model if all pass.
    pub(crate) fn proved(&self, options: &Options<'_>) -> Result<Model<'_>, Refused> {
        let mut findings = Findings::default();
        lock::check(self, options.expected, &mut findings);
        lock::contents(self, options.previous, &mut findings);
        self.refuse(findings, true)?;
        self.model(&PHASES, options.runtime_schema_check)
    }

    /// The model of possibly unfinished contracts.
    /// Only names, references and token types are checked.
    pub(crate) fn draft(&self) -> Result<Model<'_>, Refused> {
        self.model(&PHASES[..DRAFT], false)
    }

    fn model(&self, phases: &[Phase], runtime_schema_check: bool) -> Result<Model<'_>, Refused> {
        let model = Model::new(&self.files, &self.documents, &self.profiles, runtime_schema_check);
        for phase in phases {
            let mut findings = Findings::default();
            phase(&model, &mut findings);
            self.refuse(findings, false)?;
        }
        Ok(model)
    }

    fn refuse(&self, findings: Findings, with_paths: bool) -> Result<(), Refused> {
        let mut found = findings.located(|file| self.files.text(file));
        if with_paths {
            found.extend(self.paths.iter().cloned());
            found.sort();
        }
        if found.is_empty() { Ok(()) } else { Err(Refused::Findings(found)) }
    }
}

/// Validates one application document against AsyncAPI and then the profile, stopping at the first
/// stage that fails.
fn application(documents: &Documents, path: &str, findings: &mut Findings) -> Option<Profile> {
    let document = documents.0.get(path)?;
    let errors = validate::errors_by_member(&validate::ASYNCAPI, document, &ASYNCAPI_MAPS);
    for (pointer, reason) in &errors {
        findings.add(READ_ASYNCAPI, (path, pointer), reason);
    }

    if !errors.is_empty() {
        return None;
    }

    if document.get("id").is_none() {
        findings.add(
            READ_PROFILE,
            (path, ""),
            "The document has no `id`; add one so that other contracts can import it.",
        );
    }

    let Some(extension) = document.get("x-nats-contract") else {
        let reason = "The document has no `x-nats-contract`; add it to describe how the application uses NATS.";
        findings.add(READ_PROFILE, (path, ""), reason);
        return None;
    };

    let errors = validate::errors_by_member(&validate::CONTRACT, extension, &PROFILE_MAPS);
    for (pointer, reason) in &errors {
        let at = format!("/x-nats-contract{pointer}");
        findings.add(READ_PROFILE, (path, at), reason);
    }

    if !errors.is_empty() {
        return None;
    }

    let server = extension
        .pointer("/deployment/minimumServerVersion")
        .and_then(|version| version.as_str())
        .unwrap_or_default();
    let server: Vec<u32> = server.split('.').filter_map(|part| part.parse().ok()).collect();
    if server < OLDEST_SERVER.to_vec() {
        let at = "/x-nats-contract/deployment/minimumServerVersion";
        findings.add(READ_PROFILE, (path, at), "minimumServerVersion must be 2.11.0 or later.");
    }

    let misread = |error| {
        findings.add(
            READ_PROFILE,
            (path, "/x-nats-contract"),
            format!("Invalid x-nats-contract: {error}."),
        );
    };
    Profile::deserialize(extension).map_err(misread).ok()
}

/// A summary of a successful check, with the obligations left to the deployment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Proof {
    counts: Vec<(usize, &'static str)>,
    /// Pairs of a deployment binding's name and a permission rule that its NATS server must
    /// enforce.
    left: Vec<(String, String)>,
    /// The number of channels that belong to other protocols.
    ignored: usize,
}

impl Proof {
    fn of(model: &Model<'_>) -> Self {
        let contracts = &model.contracts;
        let count = |size: fn(&Profile) -> usize| {
            contracts.iter().map(|contract| size(contract.profile)).sum()
        };
        let counts = vec![
            (contracts.len(), "contract"),
            (count(|profile| profile.links.len()), "link"),
            (count(|profile| profile.interactions.len()), "interaction"),
            (count(|profile| profile.pipelines.len()), "pipeline"),
            (count(|profile| profile.workflows.len()), "workflow"),
        ];

        let mut left = Vec::new();
        for contract in contracts {
            let binding = &contract.profile.deployment.binding;
            for (name, channel) in &contract.channels {
                let profile = contract.profile.channels.get(*name);
                let identity = profile.and_then(|profile| profile.publisher_identity.as_ref());
                if let (Some(identity), Some(address)) = (identity, channel.address) {
                    let peer = format!("{{{}}}", identity.peer_parameter);
                    let address = address.replace(&peer, "P");
                    left.push((binding.clone(), format!("only peer P may publish to {address}")));
                }
            }

            for (name, operation) in &contract.profile.operations {
                if operation.request_reply.is_some() {
                    let text = format!("only the responders of `{name}` may reply to it");
                    left.push((binding.clone(), text));
                }
            }
        }

        left.sort();
        left.dedup();
        let ignored = contracts.iter().map(|contract| contract.ignored.channels).sum();
        Self { counts, left, ignored }
    }
}

impl std::fmt::Display for Proof {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let counts: Vec<_> = self
            .counts
            .iter()
            .filter(|(count, _)| *count > 0)
            .map(|(count, name)| format!("{count} {name}{}", if *count == 1 { "" } else { "s" }))
            .collect();
        write!(f, "{}: verified offline", counts.join(", "))?;
        for (binding, text) in &self.left {
            write!(f, "\nbinding `{binding}` must enforce: {text}")?;
        }

        if self.ignored > 0 {
            let plural = if self.ignored == 1 { "" } else { "s" };
            write!(f, "\nignored {} channel{plural} without a NATS server", self.ignored)?;
        }
        Ok(())
    }
}
