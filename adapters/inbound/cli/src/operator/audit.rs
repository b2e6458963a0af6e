//! `countersign audit`: lists, exports and verifies the audit log.

use super::render;
use super::session::Session;
use crate::output::{print_data, print_unescaped};
use crate::{Exit, print_line};
use anyhow::{Context as _, ensure};
use clap::Subcommand;
use domain_core::audit::{AuditCheck, AuditRow};
use library_operator_api::approvals::AuditSearch;
use library_operator_api::audit::AuditLine;
use library_operator_api::audit::AuditPage;
use library_operator_api::view::PauseLine;
use serde::Serialize;
use std::path::{Path, PathBuf};

#[derive(Debug, Subcommand)]
pub enum Audit {
    /// List operator actions and denied requests, newest first
    List {
        /// Filter by subject: an event ID, a paused aggregate's ID or ordering key, a destination,
        /// a bulk action ID or "outbox"
        #[arg(long)]
        subject: Option<String>,
        /// Filter by operator name
        #[arg(long)]
        operator: Option<String>,
        /// Filter by action: as the list shows it, such as "Pause publishing" or denied, or by its
        /// command, such as skip or requeue
        #[arg(long)]
        action: Option<String>,
        /// Filter by incident or change ticket
        #[arg(long, value_name = "ID")]
        reference: Option<String>,
        /// Only actions at or after this time, such as 2026-01-31T03:00:00Z
        #[arg(long, value_name = "TIME")]
        since: Option<String>,
        /// Only actions before this time
        #[arg(long, value_name = "TIME")]
        until: Option<String>,
        /// Maximum number of rows to list
        #[arg(long, value_name = "COUNT", default_value_t = 50)]
        limit: usize,
    },
    /// Print the whole log as JSON Lines; store it where database administrators cannot change it
    Export,
    /// Check offline that an export's hash chain is intact and that it extends an older export
    Verify {
        /// Older export file
        old: PathBuf,
        /// Newer export file
        new: PathBuf,
    },
}

impl Audit {
    pub(crate) async fn run(
        self,
        connect: impl FnOnce() -> anyhow::Result<Session>,
    ) -> anyhow::Result<Exit> {
        match self {
            Self::Verify { old, new } => verify(&old, &new),
            Self::Export => {
                let mut session = connect()?;
                session.json = true;
                let all = AuditSearch::default();
                // An export is always JSON, so this is never called.
                let render = |_: &AuditLine| String::new();
                session.list("audit", "rows", &all, usize::MAX, render).await
            }
            Self::List { subject, operator, action, reference, since, until, limit } => {
                let query = AuditSearch {
                    subject,
                    operator,
                    action,
                    reference,
                    since,
                    until,
                    first: Some("newest".to_owned()),
                    ..AuditSearch::default()
                };
                list(&connect()?, &query, limit).await
            }
        }
    }
}

/// A row with its aggregate and approval. Exports omit those, which are derived and not covered by
/// the hash chain.
#[derive(Serialize)]
struct Listed<'a> {
    #[serde(flatten)]
    row: &'a AuditLine,
    #[serde(skip_serializing_if = "Option::is_none")]
    aggregate: Option<&'a String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    tenant: Option<&'a String>,
    #[serde(rename = "approvedBy", skip_serializing_if = "Option::is_none")]
    approved_by: Option<&'a String>,
    #[serde(rename = "unverifiedReference", skip_serializing_if = "Option::is_none")]
    unverified_reference: Option<&'a String>,
}

async fn list(session: &Session, query: &AuditSearch, limit: usize) -> anyhow::Result<Exit> {
    let print = |page| {
        let page: AuditPage = serde_json::from_value(page)?;
        for row in &page.rows {
            let approval = page.approval(row.number);
            let pause = page.pause(row);
            let listed = Listed {
                row,
                aggregate: pause.and_then(|pause| pause.aggregate.as_ref()),
                tenant: pause.and_then(|pause| pause.tenant.as_ref()),
                approved_by: approval.and_then(|approval| approval.approved_by.as_ref()),
                unverified_reference: approval
                    .and_then(|approval| approval.unverified_reference.as_ref()),
            };
            if session.json {
                print_unescaped(serde_json::to_string(&listed)?)?;
            } else {
                let subject = pause.and_then(PauseLine::aggregate_in_words);
                let subject = subject.as_ref().unwrap_or(&row.subject);
                print_data(render::audit_row(row, subject, approval))?;
            }
        }
        Ok(page.rows.len())
    };
    session.pages("audit", query, limit, print).await?;
    Ok(Exit::Done)
}

/// Checks that each row of the export `new` has the hash that chains it to the previous one, and
/// that `new` starts with the rows of `old`. It streams both in step, so memory use is constant.
fn verify(old: &Path, new: &Path) -> anyhow::Result<Exit> {
    let mut older = rows(old)?.peekable();
    let newer = rows(new)?;
    let old = old.display();
    let new = new.display();

    // A failed export leaves an empty file, which would be a prefix of anything.
    ensure!(
        older.peek().is_some(),
        "{old} is empty, so its export may have failed; verify against another export"
    );

    let mut check = AuditCheck::default();
    let failed = || format!("{new} failed verification against {old}");
    for row in newer {
        check.next(&row?, older.next().transpose()?.as_ref()).with_context(failed)?;
    }

    // A row that is left in the older export is missing from the newer one.
    let count = check.end(older.next().transpose()?.as_ref()).with_context(failed)?;
    print_line(format_args!(
        "{new}: the hash chain of {count} rows is intact and starts with every row of {old}"
    ))?;
    Ok(Exit::Done)
}

/// Parses an export line by line, and skips blank lines. A row's `seal` is its hash in the chain.
fn rows(path: &Path) -> anyhow::Result<impl Iterator<Item = anyhow::Result<AuditRow>> + use<>> {
    let lines = library_input::AUDIT_LINE
        .lines(path)
        .with_context(|| format!("cannot read {}", path.display()))?;
    let is_blank = |line: &String| line.trim().is_empty();
    let lines = lines.zip(1..).filter(move |(line, _)| !line.as_ref().is_ok_and(is_blank));

    let path = path.to_owned();
    Ok(lines.map(move |(line, number)| {
        let place = || format!("{}:{number}: not a row of `audit export`", path.display());
        let line = line.with_context(|| format!("cannot read {}:{number}", path.display()))?;
        let line: AuditLine = serde_json::from_str(line.trim_end()).with_context(place)?;
        line.row().context("`actedAt` or `seal` is malformed").with_context(place)
    }))
}
