//! Stores idempotent commands. A *session* is a log of numbered *updates*, whose last number is its
//! `head`. To *admit* a command is to append its `ACCEPTED` update. A worker then leases the
//! command, and reports further updates until one is an outcome.
//!
//! Invariant: SQLite has one writer at a time, so a later transaction sees every earlier admission.

use crate::SqliteStore;
use crate::columns::fetch;
use crate::errors::{Fault, Result};
use crate::store::commit;
use application_core::operator::ports::rows;
use application_core::operator::ports::rows::{Column as _, Row as _};
use application_core::store::StoreError;
use domain_core::command::{Command, Receipt, Update, UpdateKind};
use domain_core::identity::{ClaimToken, CommandId, CommandName, SessionId};
use sessions_core::Session;
use sessions_core::ports::{CommandStatus, CommandStore, Dispatched, Report, Reported};
use sqlx::{Row as _, SqliteConnection, SqliteExecutor};
use std::time::Duration;

#[async_trait::async_trait]
impl CommandStore for SqliteStore {
    async fn identity(&self) -> Result<Option<String>, StoreError> {
        let identity = fetch(self.reads(), sqlx::query("SELECT id FROM command_host")).await?;
        Ok(identity.first(|row| row.get("id"))?)
    }

    async fn open(&self, session: &Session) -> Result<Option<i64>, StoreError> {
        let mut tx = self.begin().await?;
        let open = "INSERT INTO command_session (session, actor, profile, capacity) \
                    VALUES ($1, $2, $3, $4) ON CONFLICT DO NOTHING";

        let head =
            "SELECT head FROM command_session WHERE session = $1 AND actor = $2 AND profile = $3";
        // The query finds no row if the session exists with another actor or profile.
        let [open, head] = [open, head].map(|sql| {
            sqlx::query(sql)
                .bind(session.id.as_str())
                .bind(session.actor.as_str())
                .bind(&session.profile)
        });
        fetch(&mut *tx, open.bind(session.capacity)).await?;

        let head = fetch(&mut *tx, head).await?;
        commit(tx).await?;
        Ok(head.first(|row| row.get("head"))?)
    }

    async fn admit(&self, _: Option<&str>, command: &Command) -> Result<Receipt, StoreError> {
        let mut tx = self.begin().await?;
        let receipt = admit(&mut tx, command).await?;
        if let Receipt::Accepted(sequence) = receipt {
            let pending =
                "INSERT INTO command_pending (session, sequence, command_id) VALUES ($1, $2, $3)";
            let pending = sqlx::query(pending)
                .bind(command.session.as_str())
                .bind(sequence)
                .bind(command.id.as_str());
            fetch(&mut *tx, pending).await?;
            commit(tx).await?;
        }
        Ok(receipt)
    }

    /// Leases the session's next command to the worker, if there is one that it may take.
    async fn dispatch(
        &self,
        session: &SessionId,
        worker: ClaimToken,
        lease: Duration,
    ) -> Result<Option<Dispatched>, StoreError> {
        let mut tx = self.begin().await?;
        let take = "UPDATE command_pending SET owner = $2, owned_until = (SELECT now FROM outbox_clock) + $3 \
                     WHERE session = $1 AND sequence = $4";
        let [next, take] = [include_str!("sql/dispatch_command.sql"), take].map(|sql| {
            sqlx::query(sql)
                .bind(session.as_str())
                .bind(&worker.as_bytes()[..])
                .bind(i64::try_from(lease.as_micros()).unwrap_or(i64::MAX))
        });

        let next = fetch(&mut *tx, next).await?;
        let next = next.first(|row| Dispatched::from_row(row, session))?;
        if let Some(next) = &next {
            fetch(&mut *tx, take.bind(next.sequence)).await?;
        }

        commit(tx).await?;
        Ok(next)
    }

    async fn report(
        &self,
        worker: ClaimToken,
        command: &CommandId,
        report: &Report,
    ) -> Result<Reported, StoreError> {
        let mut tx = self.begin().await?;
        // Only the worker that holds the command may report. A command that is no longer pending
        // may have ended.
        let held = "SELECT session, owner IS $2 AS held FROM command_pending WHERE command_id = $1";
        let held = sqlx::query(held).bind(command.as_str()).bind(&worker.as_bytes()[..]);
        let held = fetch(&mut *tx, held).await?;
        let session = match held.first(|row| Ok((row.get("held")?, row.id("session")?)))? {
            Some((true, session)) => session,
            Some((false, _)) => return Ok(Reported::NotYours),
            None => {
                let outcome = outcome(&mut *tx, command).await?;
                return Ok(outcome.map_or(Reported::NotYours, Reported::Ended));
            }
        };

        let name = report.name.as_ref();
        let saved = append(&mut tx, &session, command, report.kind, name, &report.data).await?;
        let Some(sequence) = saved else {
            return Ok(Reported::Full);
        };

        if report.kind.is_outcome() {
            let end = sqlx::query("DELETE FROM command_pending WHERE command_id = $1");
            fetch(&mut *tx, end.bind(command.as_str())).await?;
        }

        commit(tx).await?;
        Ok(Reported::Saved(sequence))
    }

    async fn updates(
        &self,
        session: &SessionId,
        after: i64,
        limit: u32,
    ) -> Result<Option<(Vec<Update>, i64)>, StoreError> {
        let mut tx = self.reads().begin().await.map_err(Fault::from)?;
        let head = sqlx::query("SELECT head FROM command_session WHERE session = $1");
        let head = fetch(&mut *tx, head.bind(session.as_str())).await?;
        let Some(head) = head.first(|row| row.get("head"))? else {
            return Ok(None);
        };
        let find = "SELECT * FROM command_update WHERE session = $1 AND sequence > $2 ORDER BY sequence LIMIT $3";
        let find = sqlx::query(find).bind(session.as_str()).bind(after);
        let updates = fetch(&mut *tx, find.bind(limit)).await?;
        Ok(Some((updates.each(rows::update)?, head)))
    }

    async fn command_status(
        &self,
        session: &SessionId,
        command: &CommandId,
    ) -> Result<Option<CommandStatus>, StoreError> {
        let find = "SELECT * FROM command_update WHERE session = $1 AND command_id = $2 AND kind = 'ACCEPTED'";
        let find = sqlx::query(find).bind(session.as_str());
        let found = fetch(self.reads(), find.bind(command.as_str())).await?;
        let Some(accepted) = found.first(rows::update)? else {
            return Ok(None);
        };
        let outcome = outcome(self.reads(), command).await?;
        Ok(Some(CommandStatus { accepted, outcome }))
    }
}

/// Records a command's admission, unless its id is already known.
pub(crate) async fn admit(tx: &mut SqliteConnection, command: &Command) -> Result<Receipt> {
    let known = "SELECT sequence, (session, name, data) = ($2, $3, $4) AS equal \
                   FROM command_update WHERE command_id = $1 AND kind = 'ACCEPTED'";
    let known = sqlx::query(known)
        .bind(command.id.as_str())
        .bind(command.session.as_str())
        .bind(command.name.as_str())
        .bind(&command.input);
    if let Some(receipt) = fetch(&mut *tx, known).await?.first(rows::receipt)? {
        return Ok(receipt);
    }

    let kind = UpdateKind::Accepted;
    let name = Some(&command.name);
    let admitted = append(tx, &command.session, &command.id, kind, name, &command.input).await?;
    if let Some(sequence) = admitted {
        return Ok(Receipt::Accepted(sequence));
    }

    // Nothing was appended, so the session is either missing or full.
    let session = sqlx::query("SELECT 1 FROM command_session WHERE session = $1")
        .bind(command.session.as_str())
        .fetch_optional(tx)
        .await?;
    Ok(session.map_or(Receipt::NoSession, |_| Receipt::Full))
}

/// A command's last update, once it has ended.
pub(crate) async fn outcome(
    from: impl SqliteExecutor<'_>,
    command: &CommandId,
) -> Result<Option<Update>> {
    let outcome = "SELECT * FROM command_update \
                    WHERE command_id = $1 AND kind IN ('COMPLETED', 'FAILED', 'CANCELLED', 'UNCERTAIN')";
    let outcome = sqlx::query(outcome).bind(command.as_str());
    fetch(from, outcome).await?.first(rows::update)
}

/// Appends the session's next update, and returns its number, or `None` if the session is full.
/// `taken` is the used part of its capacity; an admission also reserves room for its outcome.
pub(crate) async fn append(
    tx: &mut SqliteConnection,
    session: &SessionId,
    command: &CommandId,
    kind: UpdateKind,
    name: Option<&CommandName>,
    data: &str,
) -> Result<Option<i64>> {
    let next = "UPDATE command_session SET head = head + 1, taken = taken + $2 \
                 WHERE session = $1 AND taken + $2 <= capacity RETURNING head";
    let next =
        sqlx::query(next).bind(session.as_str()).bind(kind.room()).fetch_optional(&mut *tx).await?;
    let Some(next) = next else {
        return Ok(None);
    };

    let sequence: i64 = next.try_get("head")?;
    let append = "INSERT INTO command_update (session, sequence, command_id, kind, name, data) \
                  VALUES ($1, $2, $3, $4, $5, $6)";
    let append = sqlx::query(append)
        .bind(session.as_str())
        .bind(sequence)
        .bind(command.as_str())
        .bind(kind.as_str())
        .bind(name.map(|name| name.as_str()))
        .bind(data);
    append.execute(tx).await?;
    Ok(Some(sequence))
}
