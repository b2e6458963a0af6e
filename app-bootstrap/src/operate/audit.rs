//! `countersign audit`: who did what, and whether anybody has changed the record of it.

use super::{Way, list, refused, told};
use crate::cli::say;
use crate::config::Profile;
use crate::exit::Exit;
use anyhow::{Context as _, ensure};
use clap::{Args, Subcommand};
use domain_core::audit::{AuditCheck, AuditRow};
use inbound_operator_http::api::audit::{AuditLine, AuditQuery};
use std::fs::File;
use std::io::{BufRead as _, BufReader};
use std::path::{Path, PathBuf};
use std::process::ExitCode;

/// `countersign audit`.
#[derive(Debug, Args)]
pub(crate) struct Audit {
    #[command(flatten)]
    way: Way,
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// List what was done and what was denied, the last first
    List {
        /// Only about this: an event's id, a record key, a destination, a selection or outbox
        #[arg(long)]
        subject: Option<String>,
        /// Only done by this person
        #[arg(long)]
        operator: Option<String>,
        /// At most so many
        #[arg(long, default_value_t = 50)]
        limit: usize,
    },
    /// Print every row from the first on, one JSON object a line: keep it where nobody of here can change it
    Export,
    /// Prove that an export is unbroken and begins with everything that an older one has
    Verify {
        /// The older export
        old: PathBuf,
        /// The newer one
        new: PathBuf,
    },
}

impl Audit {
    pub(crate) async fn run(
        self,
        load: impl FnOnce() -> anyhow::Result<Profile>,
        json: bool,
    ) -> anyhow::Result<ExitCode> {
        let (query, limit, json) = match self.command {
            Command::Verify { old, new } => return verify(&old, &new),
            Command::Export => (AuditQuery::default(), usize::MAX, true),
            Command::List {
                subject,
                operator,
                limit,
            } => {
                let query = AuditQuery {
                    subject,
                    operator,
                    first: Some("newest".to_owned()),
                    ..AuditQuery::default()
                };
                (query, limit, json)
            }
        };
        let caller = self.way.open(load)?.caller;
        let listed = list(&caller, ("audit", "rows"), &query, limit, json, told::row).await;
        listed.or_else(refused)
    }
}

/// Reads both side by side, so that their size does not matter.
fn verify(old: &Path, new: &Path) -> anyhow::Result<ExitCode> {
    let (mut older, newer) = (rows(old)?.peekable(), rows(new)?);
    // An export that failed leaves an empty file, which anything would begin with.
    ensure!(older.peek().is_some(), "{} has no rows", old.display());
    let mut check = AuditCheck::default();
    let broken = || format!("{} does not hold", new.display());
    for row in newer {
        check
            .next(&row?, older.next().transpose()?.as_ref())
            .with_context(broken)?;
    }
    let count = check
        .end(older.next().transpose()?.as_ref())
        .with_context(broken)?;
    say(format_args!(
        "{count} rows are unbroken, and begin with all of {}",
        old.display()
    ))?;
    Ok(Exit::Done.into())
}

fn rows(path: &Path) -> anyhow::Result<impl Iterator<Item = anyhow::Result<AuditRow>> + use<>> {
    let file = File::open(path).with_context(|| path.display().to_string())?;
    let path = path.to_owned();
    let lines = BufReader::new(file).lines().zip(1..);
    Ok(lines.map(move |(line, number)| {
        let place = || format!("{}:{number}", path.display());
        let line: AuditLine = serde_json::from_str(&line?).with_context(place)?;
        line.row()
            .context("actedAt or seal is not what an export has")
            .with_context(place)
    }))
}
