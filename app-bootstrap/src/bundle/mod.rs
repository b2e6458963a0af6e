//! `countersign bundle`: contracts of NATS applications, proved before anything runs.
//!
//! Invariant: only `provision` opens a connection, and what is asked for goes to standard output.

mod provision;

use crate::cli::say;
use clap::{Args, Subcommand, ValueEnum};
use outbound_contract_asyncapi::{Bundle, Finding, Generated, Language, Options, Refused, sarif};
use serde::Serialize;
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::process::ExitCode;

/// How commands end, for their help.
pub(crate) const EXIT_CODES: &str =
    "Exit codes: 0 done, or proved; 1 there are findings, differences or breaking changes;
2 a wrong call, or a folder that cannot be used; 9 the server refused, or gave no answer.";

const FINDINGS: u8 = 1;
const UNUSABLE: u8 = 2;

/// What to do with a bundle.
#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// List every file with its digest in bundle.lock.json
    Lock {
        /// The bundle's folder
        bundle: PathBuf,
        /// The bundle distributed before: no version of it may have changed
        #[arg(long, value_name = "BUNDLE")]
        previous: Option<PathBuf>,
    },
    /// Prove that the contracts fit each other and their server, offline
    Check {
        /// The bundle, and what it is compared with
        #[command(flatten)]
        proof: ProofArgs,
        /// Print findings in another form
        #[arg(long, conflicts_with = "json")]
        format: Option<Format>,
    },
    /// Show whose messages fit whom, linked or not
    Link {
        /// The bundle's folder
        bundle: PathBuf,
    },
    /// Show what changed between two bundles and what that breaks
    Diff {
        /// The older bundle
        old: PathBuf,
        /// The newer bundle
        new: PathBuf,
    },
    /// Print a Mermaid flowchart of applications and subjects
    Topology {
        /// The bundle's folder
        bundle: PathBuf,
    },
    /// Write types for subjects, filters and interactions
    Generate {
        /// The language
        language: GeneratedLanguage,
        /// The bundle, and what it is compared with
        #[command(flatten)]
        proof: ProofArgs,
        /// The folder for the files
        #[arg(long, value_name = "DIR")]
        out: PathBuf,
    },
    /// Compare a server with the contracts, or create what they own and the server lacks
    Provision(provision::ProvisionArgs),
}

/// What a proof is made of.
#[derive(Debug, Args)]
pub(crate) struct ProofArgs {
    /// The bundle's folder
    bundle: PathBuf,
    /// The SHA-256 that bundle.lock.json must have
    #[arg(long, value_name = "SHA256")]
    expect: Option<String>,
    /// The bundle distributed before: no version of it may have changed
    #[arg(long, value_name = "BUNDLE")]
    previous: Option<PathBuf>,
    /// Leave payloads that may not fit to a runtime that judges each of them
    #[arg(long)]
    runtime_schema_check: bool,
}

/// Other forms of findings.
#[derive(Clone, Copy, Debug, ValueEnum)]
pub(crate) enum Format {
    /// SARIF 2.1.0, for editors and code hosts
    Sarif,
}

/// Languages that code is generated for.
#[derive(Clone, Copy, Debug, ValueEnum)]
pub(crate) enum GeneratedLanguage {
    /// A module folder
    Rust,
    /// ES modules
    Typescript,
}

/// Runs a command and says how the process ends.
pub(crate) async fn run(command: Command, json: bool) -> anyhow::Result<ExitCode> {
    match command {
        Command::Lock { bundle, previous } => {
            let locked = read(&bundle).and_then(|read_bundle| {
                let previous = previous.as_deref().map(read).transpose()?;
                read_bundle.lock(previous.as_ref())
            });
            shown(locked, json, |locked| {
                let (path, files, sha256) = (locked.path.display(), locked.files, &locked.sha256);
                if json {
                    let line = serde_json::json!({"path": path.to_string(), "files": files, "sha256": sha256});
                    return say(line);
                }
                say(format_args!("{path}: {files} files, sha256 {sha256}"))
            })
        }
        Command::Check { proof, format } => {
            let checked = proof.with(|bundle, options| bundle.check(options));
            if let Some(Format::Sarif) = format {
                return as_sarif(&proof.bundle, checked.map(|_| ()));
            }
            shown(
                checked,
                json,
                |proof| if json { Ok(()) } else { say(proof) },
            )
        }
        Command::Link { bundle } => shown(
            read(&bundle).and_then(|bundle| bundle.pairs()),
            json,
            |pairs| rows(pairs, json),
        ),
        Command::Diff { old, new } => {
            let changes = read(&old).and_then(|old| old.changes(&read(&new)?));
            let breaks = changes.iter().flatten().any(|change| change.breaks);
            let code = shown(changes, json, |changes| rows(changes, json))?;
            Ok(if breaks {
                ExitCode::from(FINDINGS)
            } else {
                code
            })
        }
        Command::Topology { bundle } => shown(
            read(&bundle).and_then(|bundle| bundle.topology()),
            false,
            |text| say(text),
        ),
        Command::Generate {
            language,
            proof,
            out,
        } => {
            let language = match language {
                GeneratedLanguage::Rust => Language::Rust,
                GeneratedLanguage::Typescript => Language::TypeScript,
            };
            let written = proof
                .with(|bundle, options| bundle.generate(language, options))
                .and_then(|files| write(&out, &files));
            shown(written, false, |paths| {
                for path in paths {
                    say(path.display())?;
                }
                Ok(())
            })
        }
        Command::Provision(args) => provision::run(args).await,
    }
}

impl ProofArgs {
    fn with<T>(
        &self,
        work: impl FnOnce(&Bundle, &Options<'_>) -> Result<T, Refused>,
    ) -> Result<T, Refused> {
        let previous = self.previous.as_deref().map(read).transpose()?;
        let options = Options {
            expected: self.expect.as_deref(),
            previous: previous.as_ref(),
            runtime_schema_check: self.runtime_schema_check,
        };
        work(&read(&self.bundle)?, &options)
    }
}

fn read(folder: &Path) -> Result<Bundle, Refused> {
    Bundle::read(folder)
}

/// Writes generated files; says where they are, or what cannot be used.
fn write(out: &Path, files: &[Generated]) -> Result<Vec<PathBuf>, Refused> {
    std::fs::create_dir_all(out).map_err(|error| Refused::Folder(out.to_owned(), error))?;
    let paths = files.iter().map(|file| {
        let path = out.join(&file.name);
        match std::fs::write(&path, &file.text) {
            Ok(()) => Ok(path),
            Err(error) => Err(Refused::Folder(path, error)),
        }
    });
    paths.collect()
}

/// Prints the answer, or the findings instead.
fn shown<T>(
    answer: Result<T, Refused>,
    json: bool,
    show: impl FnOnce(&T) -> io::Result<()>,
) -> anyhow::Result<ExitCode> {
    match answer {
        Ok(answer) => {
            show(&answer)?;
            Ok(ExitCode::SUCCESS)
        }
        Err(Refused::Findings(findings)) => {
            rows(&findings, json)?;
            Ok(ExitCode::from(FINDINGS))
        }
        Err(error) => {
            writeln!(io::stderr(), "countersign: {}", crate::chain(&error))?;
            Ok(ExitCode::from(UNUSABLE))
        }
    }
}

fn as_sarif(folder: &Path, checked: Result<(), Refused>) -> anyhow::Result<ExitCode> {
    let print = |findings: &[Finding]| say(sarif(&folder.to_string_lossy(), findings));
    match checked {
        Err(Refused::Findings(findings)) => {
            print(&findings)?;
            Ok(ExitCode::from(FINDINGS))
        }
        checked => shown(checked, false, |()| print(&[])),
    }
}

fn rows<T: std::fmt::Display + Serialize>(rows: &[T], json: bool) -> io::Result<()> {
    for row in rows {
        if json {
            say(serde_json::to_string(row)?)?;
        } else {
            say(row)?;
        }
    }
    Ok(())
}
