//! The sample application's business tables, and the transactions that change them.
//!
//! A *command* is one line of input. It changes a work log or a poster, and appends an event to the
//! outbox. A consumer counts those events in `portfolio_activity`, the read model.
//!
//! Invariant: a command is executed once even if its line is repeated, and an event is applied once
//! even if it is redelivered.

use crate::command::Command;
use crate::use_case::{Action, Aggregates, apply};
use application_core::inbox::ports::Handler;
use countersign::{AppendError, WriterAppender};
use shared_contract::findings::Findings;
use sqlx::sqlite::SqliteConnectOptions;
use sqlx::{PgPool, Postgres, Sqlite, SqlitePool, Transaction};
use std::path::Path;
use std::sync::Arc;

const TABLES: &str = "
    CREATE TABLE IF NOT EXISTS portfolio_command (event_id TEXT PRIMARY KEY, line TEXT NOT NULL);
    CREATE TABLE IF NOT EXISTS portfolio_work_log
        (id TEXT PRIMARY KEY, title TEXT NOT NULL, minutes BIGINT NOT NULL, status TEXT, version BIGINT NOT NULL);
    CREATE TABLE IF NOT EXISTS portfolio_poster
        (id TEXT PRIMARY KEY, title TEXT NOT NULL, edition BIGINT NOT NULL, version BIGINT NOT NULL);
    CREATE TABLE IF NOT EXISTS portfolio_activity
        (aggregate TEXT PRIMARY KEY, events BIGINT NOT NULL, version BIGINT NOT NULL);";

// Each changes one aggregate, where the business allows it, and returns its new version.
const RESERVE: &str = "INSERT INTO portfolio_work_log AS w (id, title, minutes, version) VALUES ($1, $2, $3, 1)
    ON CONFLICT (id) DO UPDATE SET title = excluded.title, minutes = excluded.minutes, version = w.version + 1
     WHERE w.status IS NULL RETURNING version";
const COMPLETE: &str =
    "UPDATE portfolio_work_log SET status = $2, minutes = $3, version = version + 1
     WHERE id = $1 AND status IS NULL RETURNING version";
const PUBLISH: &str = "INSERT INTO portfolio_poster AS p (id, title, edition, version) VALUES ($1, $2, $3, 1)
    ON CONFLICT (id) DO UPDATE SET title = excluded.title, edition = excluded.edition, version = p.version + 1
     WHERE p.edition < excluded.edition RETURNING version";

/// The sample application's database, which has an outbox.
#[derive(Debug, Clone)]
pub enum Business {
    /// A SQLite file.
    Sqlite(SqlitePool),
    /// A PostgreSQL database.
    Postgres(PgPool),
}

/// Why a command was not executed.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// A business rule or the outbox rejected it.
    #[error("{0}")]
    Refused(Findings),
    /// The append failed.
    #[error("cannot append the event to the outbox")]
    Outbox(#[source] AppendError),
    /// A query failed.
    #[error("a query on the business tables failed")]
    Database(#[from] sqlx::Error),
}

impl From<AppendError> for Error {
    fn from(error: AppendError) -> Self {
        match error {
            AppendError::Refused { findings, .. } => Self::Refused(findings),
            other => Self::Outbox(other),
        }
    }
}

/// Expands `$code` once for each database, because their pools have different types.
macro_rules! with_pool {
    ($business:expr, $pool:ident => $code:expr) => {
        match $business {
            Business::Sqlite($pool) => $code,
            Business::Postgres($pool) => $code,
        }
    };
}

/// The change that a command makes to its aggregate's row.
struct RowChange<'a> {
    /// `RESERVE`, `COMPLETE` or `PUBLISH`.
    statement: &'static str,
    /// `$1`.
    aggregate_id: &'a String,
    /// `$2`: the title or the status.
    text: &'a String,
    /// `$3`: the minutes or the edition.
    number: i64,
    /// The business rule that is broken if the statement changes no row.
    rule: &'static str,
}

impl<'a> RowChange<'a> {
    fn of(action: &'a Action) -> Self {
        match action {
            Action::Reserve(event) => Self {
                statement: RESERVE,
                aggregate_id: &event.work_log_id,
                text: &event.title,
                number: event.minutes,
                rule: "/workLogId: the work log is already completed",
            },
            Action::Complete(event) => Self {
                statement: COMPLETE,
                aggregate_id: &event.work_log_id,
                text: &event.status,
                number: event.minutes_spent,
                rule: "/workLogId: no work log that is open has this ID",
            },
            Action::Publish(event) => Self {
                statement: PUBLISH,
                aggregate_id: &event.poster_id,
                text: &event.title,
                number: event.edition,
                rule: "/edition: greater than the current edition is required",
            },
        }
    }
}

/// Implements the use case's storage port on each database's transaction.
macro_rules! aggregates {
    ($($database:ty)*) => {$(
        impl Aggregates for WriterAppender<'_, Transaction<'_, $database>> {
            type Error = Error;

            async fn change(&mut self, action: &Action) -> Result<i64, Error> {
                let RowChange { statement, aggregate_id: id, text, number, rule } =
                    RowChange::of(action);
                let change = sqlx::query_scalar(statement).bind(id).bind(text).bind(number);
                change.fetch_optional(&mut **self.writer()).await?.ok_or_else(|| refused(rule))
            }
        }
    )*};
}
aggregates!(Postgres Sqlite);

impl Business {
    /// Opens a SQLite file that has an outbox, and creates the business tables.
    ///
    /// # Errors
    /// A database error.
    pub async fn in_file(file: &Path) -> Result<Self, sqlx::Error> {
        let pool = SqlitePool::connect_with(SqliteConnectOptions::new().filename(file)).await?;
        sqlx::raw_sql(TABLES).execute(&pool).await?;
        Ok(Self::Sqlite(pool))
    }

    /// Connects to a PostgreSQL database that has an outbox, and creates the business tables.
    ///
    /// # Errors
    /// A database error.
    pub async fn on_server(url: &str) -> Result<Self, sqlx::Error> {
        let pool = PgPool::connect(url).await?;
        sqlx::raw_sql(TABLES).execute(&pool).await?;
        Ok(Self::Postgres(pool))
    }

    /// Commits a change with its event; does nothing when the same line was executed before.
    pub async fn execute(&self, command: &Command) -> Result<(), Error> {
        with_pool!(self, pool => {
            let mut tx = pool.begin().await?;

            // Record the command with the hash of its input line. If its event id is taken, the
            // command must be a repetition of the same line.
            let recorded = sqlx::query("INSERT INTO portfolio_command VALUES ($1, $2) ON CONFLICT DO NOTHING")
                .bind(&command.event_id)
                .bind(&command.line)
                .execute(&mut *tx)
                .await?;
            if recorded.rows_affected() == 0 {
                let earlier_line: String =
                    sqlx::query_scalar("SELECT line FROM portfolio_command WHERE event_id = $1")
                        .bind(&command.event_id)
                        .fetch_one(&mut *tx)
                        .await?;
                if earlier_line == command.line {
                    return Ok(());
                }
                return Err(refused("/eventId: another line has taken it; use a unique event ID"));
            }

            apply(&mut command.outbox.appender(&mut tx), &command.action).await?;
            tx.commit().await?;
        });
        Ok(())
    }

    /// How many events the read model has counted.
    ///
    /// # Errors
    /// A database error.
    pub async fn applied(&self) -> Result<i64, sqlx::Error> {
        let applied = "SELECT CAST(coalesce(sum(events), 0) AS BIGINT) FROM portfolio_activity";
        with_pool!(self, pool => sqlx::query_scalar(applied).fetch_one(pool).await)
    }

    /// The event ids of all committed commands.
    ///
    /// # Errors
    /// A database error.
    pub async fn committed(&self) -> Result<Vec<String>, sqlx::Error> {
        let committed = "SELECT event_id FROM portfolio_command";
        with_pool!(self, pool => sqlx::query_scalar(committed).fetch_all(pool).await)
    }
}

fn refused(rule: &str) -> Error {
    Error::Refused(Findings::from(rule.to_owned()))
}

/// Defines the consumer's handler for one database, which maintains `portfolio_activity`.
/// It counts an event if it directly follows its aggregate's previous one.
macro_rules! define_handler {
    ($(#[$about:meta])* $name:ident $database:ty) => {
        $(#[$about])*
        pub fn $name() -> Handler<Transaction<'static, $database>> {
            Arc::new(|mut tx, event| {
                Box::pin(async move {
                    // An out-of-order event is not counted, so the final total reveals it. The
                    // topic may also have the events of other databases.
                    let count = "INSERT INTO portfolio_activity AS a (aggregate, events, version)
                        SELECT $1, 1, $2 WHERE EXISTS (SELECT 1 FROM portfolio_command WHERE event_id = $3)
                        ON CONFLICT (aggregate) DO UPDATE SET events = a.events + 1, version = excluded.version
                         WHERE excluded.version = a.version + 1";
                    let (kind, id) = (event.aggregate.aggregate_type(), event.aggregate.id());
                    let count = sqlx::query(count)
                        .bind(format!("{kind} {id}"))
                        .bind(event.order.sequence().value())
                        .bind(event.event_id.as_str());
                    count.execute(&mut *tx).await?;
                    Ok(tx)
                })
            })
        }
    };
}
define_handler!(
    /// The consumer's handler for SQLite.
    effect_in_file Sqlite
);
define_handler!(
    /// The consumer's handler for PostgreSQL.
    effect_on_server Postgres
);
