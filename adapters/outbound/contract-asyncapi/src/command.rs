//! The offline `countersign bundle` subcommands. Each returns its output as a [`Report`]. A
//! contract's *server binding* names the NATS deployment that it runs on.

use crate::{
    Bundle, Finding, Generated, Language, Options, Refused, Resource, ResourcesError, sarif,
};
use clap::{Args, Subcommand, ValueEnum};
use serde::Serialize;
use std::collections::BTreeMap;
use std::fmt::Display;
use std::path::{Path, PathBuf};

/// An offline subcommand.
#[derive(Debug, Subcommand)]
pub enum Command {
    /// Write a working starter bundle, or add a starter profile to the asyncapi.yaml documents in a
    /// directory
    Init {
        /// Bundle directory; created if it is missing
        bundle: PathBuf,
    },
    /// Record the SHA-256 of every file in bundle.lock.json
    Lock {
        /// Bundle directory
        bundle: PathBuf,
        /// Previously distributed bundle; fail if a contract changed without a new version
        #[arg(long, value_name = "BUNDLE")]
        previous: Option<PathBuf>,
        /// First update the digests and versions of imports and artifacts to match the bundle's
        /// files
        #[arg(long)]
        update_imports: bool,
    },
    /// Verify offline that the contracts are compatible with each other and with their server
    /// binding
    Check {
        /// The bundle and its verification options.
        #[command(flatten)]
        check: CheckArgs,
        /// Output format for findings
        #[arg(long, conflicts_with = "json")]
        format: Option<Format>,
    },
    /// List pairs of senders and receivers, and whether each pair is linked and compatible
    Link {
        /// Bundle directory
        bundle: PathBuf,
    },
    /// Compare two bundles and report breaking changes
    Diff {
        /// Older bundle directory
        old: PathBuf,
        /// Newer bundle directory
        new: PathBuf,
    },
    /// Print a Mermaid flowchart of applications and subjects
    Topology {
        /// Bundle directory
        bundle: PathBuf,
    },
    /// Generate types for subjects, filters and interactions
    Generate {
        /// Target language
        language: TargetLanguage,
        /// The bundle and its verification options.
        #[command(flatten)]
        check: CheckArgs,
        /// Output directory
        #[arg(long, value_name = "DIR")]
        out: PathBuf,
    },
}

/// A bundle and its verification options.
#[derive(Debug, Args)]
pub struct CheckArgs {
    /// Bundle directory
    bundle: PathBuf,
    /// Expected SHA-256 of bundle.lock.json
    #[arg(long, value_name = "SHA256")]
    expect: Option<String>,
    /// Previously distributed bundle; fail if a contract changed without a new version
    #[arg(long, value_name = "BUNDLE")]
    previous: Option<PathBuf>,
    /// Allow payload schemas that cannot be proved compatible; each message must then be validated
    /// at run time
    #[arg(long)]
    runtime_schema_check: bool,
}

/// Selects the streams and consumers of a bundle for provisioning.
#[derive(Debug, Args)]
pub struct ResourceArgs {
    #[command(flatten)]
    check: CheckArgs,
    /// Server binding to provision, if the bundle has several
    #[arg(long, value_name = "NAME")]
    binding: Option<String>,
    /// Parameter value that gets its own consumer, such as peer=north; repeatable
    #[arg(long, value_name = "PARAMETER=VALUE", value_parser = parse_pair)]
    value: Vec<(String, String)>,
}

/// An output format for findings.
#[derive(Clone, Copy, Debug, ValueEnum)]
pub enum Format {
    /// SARIF 2.1.0, for editors and code scanning
    Sarif,
}

/// A language to generate code in.
#[derive(Clone, Copy, Debug, ValueEnum)]
pub enum TargetLanguage {
    /// A Rust module directory
    Rust,
    /// ES modules
    Typescript,
}

/// The output of a command.
#[derive(Debug)]
pub struct Report {
    /// Lines for standard output.
    pub lines: Vec<String>,
    /// Warnings for standard error.
    pub warnings: Vec<Finding>,
    /// False if there are findings or breaking changes.
    pub passed: bool,
}

impl Command {
    /// Runs the command. `json` selects JSON lines instead of text, except for `topology` and
    /// `generate`, which ignore it.
    ///
    /// # Errors
    /// [`Refused::Folder`] if a path cannot be read or written. Findings are part of the report.
    pub fn run(self, json: bool) -> Result<Report, Refused> {
        let json = json && !matches!(self, Self::Topology { .. } | Self::Generate { .. });
        match self.execute(json) {
            Err(Refused::Findings(findings)) => Ok(Report::of_findings(&findings, json)),
            result => result,
        }
    }

    /// Like [`Self::run`], but may return findings as an error. `init` and `lock` report theirs
    /// themselves, so that the lines about the files that they have written are kept.
    fn execute(self, json: bool) -> Result<Report, Refused> {
        let mut passed = true;
        let mut warnings = Vec::new();
        let mut verify = |bundle: &Bundle, options: &Options<'_>| {
            warnings = bundle.warnings();
            bundle.check(options)
        };

        let lines = match self {
            Self::Init { bundle } => {
                let mut lines = written_lines(&bundle, &crate::init(&bundle)?, json);
                let checked = lock_and_describe(&bundle, None, json).and_then(|locked| {
                    lines.push(locked);
                    Bundle::read(&bundle)?.check(&Options::default())
                });

                match checked {
                    Err(Refused::Findings(findings)) => {
                        passed = false;
                        lines.extend(rows(&findings, json));
                    }
                    proof => lines.extend(summary_line(&proof?, json)),
                }
                lines
            }
            Self::Lock { bundle, previous, update_imports } => {
                let mut lines = Vec::new();
                if update_imports {
                    lines = written_lines(&bundle, &crate::update_imports(&bundle)?, json);
                }

                match lock_and_describe(&bundle, previous.as_deref(), json) {
                    Err(Refused::Findings(findings)) => {
                        passed = false;
                        lines.extend(rows(&findings, json));
                    }
                    locked => lines.push(locked?),
                }
                lines
            }
            Self::Check { check, format: Some(Format::Sarif) } => {
                let findings = match check.with_bundle(&mut verify) {
                    Err(Refused::Findings(findings)) => findings,
                    result => result.map(|_| Vec::new())?,
                };
                passed = findings.is_empty();
                vec![sarif(&check.bundle.to_string_lossy(), &findings).to_string()]
            }
            Self::Check { check, .. } => {
                let proof = check.with_bundle(&mut verify)?;
                Vec::from_iter(summary_line(&proof, json))
            }
            Self::Link { bundle } => rows(&Bundle::read(&bundle)?.pairs()?, json),
            Self::Diff { old, new } => {
                let changes = Bundle::read(&old)?.changes(&Bundle::read(&new)?)?;
                passed = !changes.iter().any(|change| change.breaks);
                rows(&changes, json)
            }
            Self::Topology { bundle } => vec![Bundle::read(&bundle)?.topology()?],
            Self::Generate { language, check, out } => {
                let language = match language {
                    TargetLanguage::Rust => Language::Rust,
                    TargetLanguage::Typescript => Language::TypeScript,
                };
                let files =
                    check.with_bundle(|bundle, options| bundle.generate(language, options))?;
                write_generated(&out, &files)?
            }
        };
        Ok(Report { lines, warnings, passed })
    }
}

impl CheckArgs {
    /// Reads the bundle and the previous one, if any, and calls `work` with the bundle and options.
    fn with_bundle<T, E: From<Refused>>(
        &self,
        work: impl FnOnce(&Bundle, &Options<'_>) -> Result<T, E>,
    ) -> Result<T, E> {
        let previous = self.previous.as_deref().map(Bundle::read).transpose()?;
        let options = Options {
            expected: self.expect.as_deref(),
            previous: previous.as_ref(),
            runtime_schema_check: self.runtime_schema_check,
        };
        work(&Bundle::read(&self.bundle)?, &options)
    }
}

impl ResourceArgs {
    /// Verifies the bundle and lists its streams and consumers, the warnings about them, and the
    /// oldest server version that the binding's contracts allow.
    ///
    /// # Errors
    /// See [`ResourcesError`].
    pub fn resolve(self) -> Result<(Vec<Resource>, Vec<Finding>, String), ResourcesError> {
        let mut values: BTreeMap<String, Vec<String>> = BTreeMap::new();
        for (name, value) in self.value {
            values.entry(name).or_default().push(value);
        }

        let binding = self.binding.as_deref();
        self.check.with_bundle(|bundle, options| {
            Ok((
                bundle.resources(binding, &values, options)?,
                bundle.warnings(),
                bundle.minimum_server_version(binding),
            ))
        })
    }
}

impl Report {
    /// A failed report that lists `findings`.
    pub fn of_findings(findings: &[Finding], json: bool) -> Self {
        Self { lines: rows(findings, json), warnings: Vec::new(), passed: false }
    }
}

fn parse_pair(text: &str) -> Result<(String, String), &'static str> {
    let (name, value) = text.split_once('=').ok_or("expected PARAMETER=VALUE")?;
    Ok((name.to_owned(), value.to_owned()))
}

/// The summary of a successful check. JSON output lists only findings, and so has none.
fn summary_line(proof: &crate::Proof, json: bool) -> Option<String> {
    (!json).then(|| proof.to_string())
}

/// Writes the lock file, and returns the output line that describes it.
fn lock_and_describe(
    bundle: &Path,
    previous: Option<&Path>,
    json: bool,
) -> Result<String, Refused> {
    let bundle = Bundle::read(bundle)?;
    let locked = bundle.lock(previous.map(Bundle::read).transpose()?.as_ref())?;
    let path = locked.path.display();
    let files = locked.files;
    let sha256 = &locked.sha256;
    Ok(if json {
        serde_json::json!({"path": path.to_string(), "files": files, "sha256": sha256}).to_string()
    } else {
        format!("{path}: {files} files, sha256 {sha256}")
    })
}

/// One output line for each file that a command has written.
fn written_lines(bundle: &Path, files: &[String], json: bool) -> Vec<String> {
    let line = |file| match (bundle.join(file).display().to_string(), json) {
        (path, true) => serde_json::json!({"written": path}).to_string(),
        (path, false) => format!("{path}: written"),
    };
    files.iter().map(line).collect()
}

/// Writes the files into the directory `out`, and returns their paths.
fn write_generated(out: &Path, files: &[Generated]) -> Result<Vec<String>, Refused> {
    std::fs::create_dir_all(out).map_err(|error| Refused::Folder(out.to_owned(), error))?;
    let paths = files.iter().map(|file| {
        let path = out.join(&file.name);
        match std::fs::write(&path, &file.text) {
            Ok(()) => Ok(path.display().to_string()),
            Err(error) => Err(Refused::Folder(path, error)),
        }
    });
    paths.collect()
}

/// One output line for each item, as JSON or as text.
fn rows<T: Display + Serialize>(rows: &[T], json: bool) -> Vec<String> {
    let render = |row: &T| {
        if json {
            serde_json::to_string(row).expect("a row has only string keys")
        } else {
            row.to_string()
        }
    };
    rows.iter().map(render).collect()
}
