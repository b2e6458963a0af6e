//! Stores idempotent commands as *updates*: the numbered entries of a session, from acceptance to
//! outcome. A session's `head` is the number of its latest update. To *admit* a command is to
//! append its `ACCEPTED` update. The *identity* is this store's random id, by which a client
//! notices that the store was replaced.
//!
//! Invariant: a unique key decides which of several identical submissions is admitted.
//! The others read its saved result.

use crate::PostgresStore;
use crate::columns::Rows;
use crate::errors::{Fault, Result};
use crate::store::Tx;
use application_core::operator::ports::rows;
use application_core::operator::ports::rows::Row as _;
use application_core::store::StoreError;
use domain_core::command::{Command, Receipt, Update, UpdateKind};
use domain_core::identity::{ClaimToken, CommandId, CommandName, SessionId};
use sessions_core::Session;
use sessions_core::ports::{CommandStatus, CommandStore, Dispatched, Report, Reported};
use std::time::Duration;

const IDENTITY: &str = "SELECT replace(id::text, '-', '') AS id FROM countersign.command_host";
/// The start of every query for updates.
const SELECT_UPDATES: &str = "SELECT sequence, command_id, kind, name, data, \
                             (extract(epoch FROM written_at) * 1000000)::bigint AS written_at \
                        FROM countersign.command_update ";

#[async_trait::async_trait]
impl CommandStore for PostgresStore {
    async fn identity(&self) -> Result<Option<String>, StoreError> {
        Ok(Some(identity(&self.look_up(IDENTITY).await?)?))
    }

    /// Creates the session if it is new, and returns its head; `None` if it exists with another
    /// actor or profile.
    async fn open(&self, session: &Session) -> Result<Option<i64>, StoreError> {
        self.run(async |mut tx| {
            let open = "INSERT INTO countersign.command_session (session, actor, profile, \
                        capacity) \
                        VALUES ($1, $2, $3, $4) ON CONFLICT DO NOTHING";
            let open = sqlx::query(open)
                .bind(session.id.as_str())
                .bind(session.actor.as_str())
                .bind(&session.profile)
                .bind(session.capacity);
            tx.execute(open).await?;

            let head = "SELECT head FROM countersign.command_session \
                         WHERE session = $1 AND actor = $2 AND profile = $3";
            let head = sqlx::query(head)
                .bind(session.id.as_str())
                .bind(session.actor.as_str())
                .bind(&session.profile);
            let head = tx.fetch_and_commit(head).await?;
            head.first(|row| row.get("head"))
        })
        .await
    }

    async fn admit(
        &self,
        identity: Option<&str>,
        command: &Command,
    ) -> Result<Receipt, StoreError> {
        self.run(async |mut tx| {
            require_identity(&mut tx, identity).await?;
            let receipt = admit(&mut tx, command).await?;
            let Receipt::Accepted(sequence) = receipt else {
                return tx.rollback().await.map(|()| receipt);
            };

            let pending = "INSERT INTO countersign.command_pending (session, sequence, \
                           command_id) VALUES ($1, $2, $3)";
            let pending = sqlx::query(pending)
                .bind(command.session.as_str())
                .bind(sequence)
                .bind(command.id.as_str());
            tx.execute(pending).await?;
            tx.commit().await?;
            Ok(receipt)
        })
        .await
    }

    /// Renews the worker's current lease in the session, and leases it the next command if it may.
    async fn dispatch(
        &self,
        session: &SessionId,
        worker: ClaimToken,
        lease: Duration,
    ) -> Result<Option<Dispatched>, StoreError> {
        self.require_service().await?;
        self.run(async |mut tx| {
            let renew = "UPDATE countersign.command_pending \
                            SET owned_until = clock_timestamp() + $3 * interval '1 second' \
                          WHERE session = $1 AND owner = $2 AND owned_until > clock_timestamp()";

            let dispatch = include_str!("sql/dispatch_command.sql");
            let [renew, dispatch] = [renew, dispatch].map(|sql| {
                sqlx::query(sql)
                    .bind(session.as_str())
                    .bind(&worker.as_bytes()[..])
                    .bind(lease.as_secs_f64())
            });
            tx.execute(renew).await?;
            let next = tx.fetch_and_commit(dispatch).await?;
            next.first(|row| Dispatched::from_row(row, session))
        })
        .await
    }

    /// Appends an update from the worker that holds the command. An outcome also dequeues it.
    async fn report(
        &self,
        worker: ClaimToken,
        command: &CommandId,
        report: &Report,
    ) -> Result<Reported, StoreError> {
        self.run(async |mut tx| {
            // The row lock serializes this report with a takeover by another worker.
            let held = "SELECT session, sequence, owner = $2 AS held \
                          FROM countersign.command_pending WHERE command_id = $1 FOR UPDATE";
            let held = sqlx::query(held).bind(command.as_str()).bind(&worker.as_bytes()[..]);
            let rows = tx.fetch(held).await?;

            let reported = match rows.iter().next() {
                None => outcome(&mut tx, command).await?.map(Reported::Ended),
                Some(row) if row.get::<Option<bool>>("held")? != Some(true) => None,
                Some(row) => {
                    let session: SessionId = row.id("session")?;
                    let name = report.name.as_ref();
                    let saved = append(&mut tx, &session, command, report.kind, name, &report.data);
                    let Some(sequence) = saved.await? else {
                        return tx.rollback().await.map(|()| Reported::Full);
                    };

                    if report.kind.is_outcome() {
                        let end = "DELETE FROM countersign.command_pending WHERE command_id = $1";
                        tx.execute(sqlx::query(end).bind(command.as_str())).await?;
                    }
                    Some(Reported::Saved(sequence))
                }
            };

            tx.commit().await?;
            Ok(reported.unwrap_or(Reported::NotYours))
        })
        .await
    }

    async fn updates(
        &self,
        session: &SessionId,
        after: i64,
        limit: u32,
    ) -> Result<Option<(Vec<Update>, i64)>, StoreError> {
        self.run(async |mut tx| {
            let head = "SELECT head FROM countersign.command_session WHERE session = $1";
            let head = sqlx::query(head).bind(session.as_str());
            let Some((head,)) = tx.optional::<(i64,)>(head).await? else {
                return tx.commit().await.map(|()| None);
            };

            let updates = format!(
                "{SELECT_UPDATES} WHERE session = $1 AND sequence > $2 AND sequence <= $3 \
                 ORDER BY sequence LIMIT $4"
            );
            let updates = sqlx::query(sqlx::AssertSqlSafe(updates))
                .bind(session.as_str())
                .bind(after)
                .bind(head)
                .bind(i64::from(limit));
            let updates = tx.fetch_and_commit(updates).await?;
            Ok(Some((updates.each(rows::update)?, head)))
        })
        .await
    }

    async fn command_status(
        &self,
        session: &SessionId,
        command: &CommandId,
    ) -> Result<Option<CommandStatus>, StoreError> {
        self.run(async |mut tx| {
            let accepted = format!(
                "{SELECT_UPDATES} WHERE session = $1 AND command_id = $2 AND kind = 'ACCEPTED'"
            );
            let accepted = sqlx::query(sqlx::AssertSqlSafe(accepted))
                .bind(session.as_str())
                .bind(command.as_str());
            let accepted = tx.fetch(accepted).await?.first(rows::update)?;
            let status = match accepted {
                None => None,
                Some(accepted) => {
                    Some(CommandStatus { accepted, outcome: outcome(&mut tx, command).await? })
                }
            };
            tx.commit().await?;
            Ok(status)
        })
        .await
    }
}

/// The store's identity, from a result with the row of `command_host`.
pub(super) fn identity(rows: &Rows) -> Result<String> {
    rows.first(|row| row.get("id"))?.ok_or_else(|| {
        Fault::Unready("table command_host is empty; run `countersign migrate`".to_owned())
    })
}

pub(super) async fn require_identity(tx: &mut Tx, expected: Option<&str>) -> Result<()> {
    if let Some(expected) = expected
        && identity(&tx.fetch(sqlx::query(IDENTITY)).await?)? != expected
    {
        return Err(Fault::Unavailable("the host's source changed during the request".to_owned()));
    }
    Ok(())
}

/// Admits a command unless its id is in use.
/// Locks the session, so a concurrent duplicate waits for this transaction.
pub(crate) async fn admit(tx: &mut Tx, command: &Command) -> Result<Receipt> {
    let lock = "SELECT FROM countersign.command_session WHERE session = $1 FOR NO KEY UPDATE";
    let lock = sqlx::query(lock).bind(command.session.as_str());
    if !tx.exists(lock).await? {
        return Ok(Receipt::NoSession);
    }
    if let Some(known) = known(tx, command).await? {
        return Ok(known);
    }

    Ok(match append_admission(tx, command).await? {
        Some(sequence) => Receipt::Accepted(sequence),
        // Another session took the id concurrently, or this session is full.
        None => known(tx, command).await?.unwrap_or(Receipt::Full),
    })
}

/// Appends a command's `accepted` update; see [`append`].
pub(super) async fn append_admission(tx: &mut Tx, command: &Command) -> Result<Option<i64>> {
    let name = Some(&command.name);
    append(tx, &command.session, &command.id, UpdateKind::Accepted, name, &command.input).await
}

/// The receipt of a command that was admitted before.
pub(crate) async fn known(tx: &mut Tx, command: &Command) -> Result<Option<Receipt>> {
    let known = "SELECT sequence, (session, name, data) = ($2, $3, $4) AS equal \
                   FROM countersign.command_update WHERE command_id = $1 AND kind = 'ACCEPTED'";
    let known = sqlx::query(known)
        .bind(command.id.as_str())
        .bind(command.session.as_str())
        .bind(command.name.as_str())
        .bind(&command.input);
    tx.fetch(known).await?.first(rows::receipt)
}

/// A command's last update, once it has ended.
pub(crate) async fn outcome(tx: &mut Tx, command: &CommandId) -> Result<Option<Update>> {
    let outcome = format!(
        "{SELECT_UPDATES} WHERE command_id = $1 AND kind IN ('COMPLETED', 'FAILED', 'CANCELLED', 'UNCERTAIN')"
    );
    let outcome = sqlx::query(sqlx::AssertSqlSafe(outcome)).bind(command.as_str());
    tx.fetch(outcome).await?.first(rows::update)
}

/// Appends an update and returns its sequence number. `None` means that the session is full or a
/// concurrent transaction wrote the update first; the caller must then roll back.
pub(crate) async fn append(
    tx: &mut Tx,
    session: &SessionId,
    command: &CommandId,
    kind: UpdateKind,
    name: Option<&CommandName>,
    data: &str,
) -> Result<Option<i64>> {
    let append = sqlx::query(include_str!("sql/append_update.sql"))
        .bind(session.as_str())
        .bind(command.as_str())
        .bind(kind.as_str())
        .bind(name.map(|name| name.as_str()))
        .bind(data)
        // The capacity that it uses. An admission also reserves room for its outcome.
        .bind(kind.room());
    tx.fetch(append).await?.first(|row| row.get("sequence"))
}
