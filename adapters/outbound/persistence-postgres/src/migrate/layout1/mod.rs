//! Imports layout 1, the tables of the first prototype, from the schema in which its migrations
//! created them.
//!
//! The import first stops the old relay's claims and waits for it (`DRAINING`). It then *fences*
//! the old tables, which makes their states final, checks them again (`PLANNING`), copies them
//! (`INBOX`, `EVENTS` and `AUDIT`), and switches over (`DONE`). Each step's SQL file stores the
//! next phase.
//!
//! Invariant: every step is one transaction that also records the import's progress, and all rows
//! are copied inside the server. Ids, envelopes, hashes and keys do not change, and nothing is
//! fenced until every row has been checked.

use super::connection::Connection;
use super::{Step, Task, step_with_retries};
use crate::PostgresStore;
use crate::columns::{from_row, scalar};
use crate::errors::Fault;
use crate::migrate::MigrationProgress::{self, Notice};
use application_core::store::StoreError;
use sqlx::{FromRow as _, Row as _};
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// Rows per transaction.
const BATCH: &str = "5000";
/// How long the old relay may keep events in flight. Its leases last about 90 s.
const DRAIN_LIMIT: Duration = Duration::from_secs(300);

pub(super) const DISCOVER: &str = include_str!("discover.sql");

/// Which schemas to import layout 1 from.
/// A schema that is left out is remembered and no longer reported.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum Layout1 {
    /// The only schema that has it; several are an error.
    #[default]
    Detect,
    /// This schema.
    Schema(String),
    /// None, apart from finishing an import that has begun.
    Skip,
}

/// The result of [`PostgresStore::import_layout1`].
#[derive(Debug, Clone, PartialEq, Eq)]
#[must_use]
pub enum Layout1Import {
    /// Nothing is left to import.
    Complete,
    /// Contracts must be published first; the text says which.
    NeedsContracts(String),
}

/// A schema that holds layout 1, with its name quoted as an SQL identifier and as a literal.
/// `phase` is the import's saved progress, and `None` before it begins.
struct Source {
    name: String,
    identifier: String,
    literal: String,
    phase: Option<String>,
}
from_row!(Source: name, identifier, literal, phase);

impl PostgresStore {
    /// Imports layout 1 into a migrated schema, or resumes the import, and passes its progress to
    /// `report`.
    ///
    /// # Errors
    /// [`StoreError::Refused`] lists rows that cannot be imported without a guess.
    /// Completed steps stay applied.
    #[expect(clippy::disallowed_methods, reason = "the old relay can only be polled")]
    pub async fn import_layout1(
        &self,
        from: &Layout1,
        mut report: impl FnMut(MigrationProgress) + Send,
    ) -> Result<Layout1Import, StoreError> {
        let mut connection = Connection::open(self).await?;
        let mut waiting_since = None;
        let outcome = loop {
            match step_with_retries(self, &mut connection, Task::Layout1(from), &mut report).await?
            {
                Step::More(changes) => changes.into_iter().for_each(&mut report),
                Step::Last(changes) => {
                    changes.into_iter().for_each(&mut report);
                    break Layout1Import::Complete;
                }
                Step::Rejected(reason) => return Err(Fault::Refused(reason).into()),
                Step::NeedsContracts(reason) => break Layout1Import::NeedsContracts(reason),
                Step::Waiting(reason) => {
                    let since = waiting_since.get_or_insert_with(|| {
                        report(Notice(reason.clone()));
                        Instant::now()
                    });
                    if since.elapsed() > DRAIN_LIMIT {
                        let remedy = "stop it and run `countersign migrate` again";
                        let reason = format!("timed out {reason}; {remedy}");
                        return Err(Fault::Unavailable(reason).into());
                    }
                    sleep(Duration::from_millis(500)).await;
                }
            }
        };

        connection.close().await;
        Ok(outcome)
    }
}

/// Performs the next step of the import in the open transaction.
pub(super) async fn step(connection: &mut Connection, from: &Layout1) -> sqlx::Result<Step> {
    let sources: Vec<Source> = connection.all(&format!("{DISCOVER} ORDER BY 1")).await?;
    // Compiling a batch's statements would take longer than running them.
    connection.run("SET LOCAL jit = off").await?;
    if let Some(source) = sources.iter().find(|source| source.is_in_progress()) {
        return source.advance(connection).await;
    }

    let unstarted: Vec<_> = sources.iter().filter(|source| source.phase.is_none()).collect();
    match (from, unstarted.as_slice()) {
        (Layout1::Detect, [source]) => return source.begin(connection).await,
        (Layout1::Detect, [_, _, ..]) => {
            let names: Vec<_> = unstarted.iter().map(|source| source.name.as_str()).collect();
            return Ok(Step::Rejected(format!(
                "the schemas {} each hold a layout 1 outbox; choose one with `countersign migrate --import-from \
                 SCHEMA`, or none with --skip-import",
                names.join(", ")
            )));
        }
        (Layout1::Schema(name), _) => match sources.iter().find(|source| source.name == *name) {
            None => {
                let reason = format!("schema {name} does not hold a layout 1 outbox");
                return Ok(Step::Rejected(reason));
            }
            Some(source) if source.phase.as_deref() == Some("DONE") => {}
            Some(source) => return source.begin(connection).await,
        },
        _ => {}
    }

    // The remaining schemas were not chosen. Remember them, so that they are no longer reported.
    let mut changes = Vec::new();
    for source in unstarted {
        let skip = "INSERT INTO layout1_import (source, phase) VALUES ({name}, 'SKIPPED') \
                    RETURNING format('left the layout 1 outbox in schema %I alone', source)";
        changes.extend(connection.texts(&source.sql(skip)).await?.into_iter().map(Notice));
    }
    Ok(Step::Last(changes))
}

impl Source {
    fn is_in_progress(&self) -> bool {
        !matches!(self.phase.as_deref(), None | Some("SKIPPED" | "DONE"))
    }

    /// Checks every row, and then stops the old relay's claims.
    async fn begin(&self, connection: &mut Connection) -> sqlx::Result<Step> {
        match self.find_obstacle(connection, "nothing was imported").await? {
            Some(refusal) => Ok(refusal),
            None => self.apply(connection, include_str!("stop_claims.sql")).await,
        }
    }

    /// Runs one step of the saved phase. The phase that follows `AUDIT` is the final switch.
    async fn advance(&self, connection: &mut Connection) -> sqlx::Result<Step> {
        let sql = match self.phase.as_deref().unwrap_or_default() {
            "DRAINING" => {
                // Checked before locking, so that appends do not queue while the old relay
                // finishes.
                let claims = self.sql(include_str!("claims.sql"));
                if let Some(reason) = connection.texts(&claims).await?.pop() {
                    return Ok(Step::Waiting(reason));
                }

                let lock = "LOCK TABLE {old}.outbox_event, {old}.outbox_delivery IN SHARE ROW EXCLUSIVE MODE";
                connection.run(&self.sql(lock)).await?;
                if let Some(reason) = connection.texts(&claims).await?.pop() {
                    return Ok(Step::Waiting(reason));
                }
                include_str!("fence.sql")
            }
            // The first check did not see the rows that were written before the fence.
            "PLANNING" => match self.find_obstacle(connection, INTERRUPTED).await? {
                Some(refusal) => return Ok(refusal),
                None => include_str!("plan.sql"),
            },
            "INBOX" => include_str!("inbox.sql"),
            "EVENTS" => include_str!("events.sql"),
            "AUDIT" => include_str!("audit.sql"),
            _ => include_str!("switch.sql"),
        };
        self.apply(connection, sql).await
    }

    /// Checks every row. `consequence` tells the user what state a refusal leaves.
    async fn find_obstacle(
        &self,
        connection: &mut Connection,
        consequence: &str,
    ) -> sqlx::Result<Option<Step>> {
        let mut problems = connection.texts(&self.sql(include_str!("access.sql"))).await?;
        if problems.is_empty() {
            let unpublished = self.sql(include_str!("unpublished.sql"));
            if let Some(missing) = connection.texts(&unpublished).await?.pop() {
                return Ok(Some(Step::NeedsContracts(format!(
                    "the layout 1 outbox in schema {} cannot be imported without {missing}; convert the old profile \
                     with `countersign config convert`, or run `countersign migrate --skip-import` to leave it alone",
                    self.name
                ))));
            }
            problems = connection.texts(&self.sql(include_str!("mismatch.sql"))).await?;
        }
        Ok((!problems.is_empty()).then(|| self.rejection(consequence, &problems)))
    }

    /// Runs a step's statements. Each row is a line of progress; a second column that is not null
    /// rejects the step.
    async fn apply(&self, connection: &mut Connection, sql: &str) -> sqlx::Result<Step> {
        let mut changes = Vec::new();
        for row in connection.run(&self.sql(sql)).await? {
            if row.len() > 1
                && let (_, Some(problem)) = <(Option<&str>, _)>::from_row(&row)?
            {
                return Ok(self.rejection(INTERRUPTED, &[problem]));
            }
            changes.push(Notice(scalar(&row)?));
        }
        Ok(Step::More(changes))
    }

    fn rejection(&self, consequence: &str, problems: &[String]) -> Step {
        Step::Rejected(format!(
            "cannot import the layout 1 outbox in schema {}; {consequence}:\n  {}",
            self.name,
            problems.join("\n  ")
        ))
    }

    /// Fills in a template. The schema's name goes in last and in one pass, so that it is never
    /// read as a placeholder. `{old}` is that name as an identifier, and `{name}` as a literal.
    /// `{next}` is the query for the next batch of events, `{source}` the query for the old events
    /// with their states, and `{batch}` the batch size.
    fn sql(&self, template: &str) -> String {
        let sql = template
            .replace("{next}", include_str!("batch.sql"))
            .replace("{source}", include_str!("source.sql"))
            .replace("{batch}", BATCH);
        let parts: Vec<_> =
            sql.split("{old}").map(|part| part.replace("{name}", &self.literal)).collect();
        parts.join(&self.identifier)
    }
}

/// The consequence of a refusal once the import has begun.
const INTERRUPTED: &str =
    "the step was rolled back, and delivery stays paused until `countersign migrate` completes";
