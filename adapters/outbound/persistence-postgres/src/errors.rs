//! Maps driver errors to store errors.
//!
//! Invariant: errors are classified by SQLSTATE or kind, never by message text. A message is kept
//! only if it cannot quote a value.

use application_core::Cause;
use application_core::debezium::cutover::Conflict;
use application_core::operator::ports::InvalidData;
use application_core::store::{LockWait, StoreError};
use sqlx::postgres::{PgDatabaseError, PgSeverity};

pub(crate) type Result<T, E = Fault> = std::result::Result<T, E>;

/// The advice for a missing privilege when the command is unknown.
pub(crate) const ANY_ROLE: &str = "the database user lacks a role: GRANT countersign_relay for `serve`, countersign_operator for publishing contracts and \
     operator actions, countersign_consumer for subscriptions, countersign_executor for NATS operations, \
     countersign_session for command sessions, or countersign_reader for read-only commands. \
     `migrate` must run as the database owner, and so must every command if these roles do not exist. After a restore without privileges, run `countersign migrate`";

/// How a transaction failed.
#[derive(Debug)]
pub(crate) enum Fault {
    /// Nothing was committed, and an immediate retry may succeed.
    Again(String),
    /// A connection pooler mixed up prepared statements. Nothing was committed.
    Pooled(String),
    /// The database is unavailable or timed out. Nothing was committed.
    Unavailable(String),
    /// A statement timed out while it waited for a lock. Nothing was committed.
    Locked,
    /// `COMMIT` was not confirmed, so the transaction may or may not have committed.
    Unknown(String),
    /// The request or the stored data is invalid. A retry will not help.
    Refused(String),
    /// The schema is missing or out of date, or the user lacks a privilege.
    Unready(String),
    /// The database user lacks a privilege.
    /// The text has no remedy yet, because that depends on the command.
    Denied(String),
    /// The change would corrupt a cutover or bypass one.
    Cutover(String),
}

/// The source of the advice for a missing privilege.
#[derive(Clone, Copy)]
pub(crate) enum PrivilegeAdvice {
    Text(&'static str),
    Role(&'static str),
}

impl Fault {
    /// Converts to the port's error, with `remedy` as the advice for a missing privilege.
    pub(crate) fn into_error(self, remedy: &str) -> StoreError {
        match self {
            Self::Denied(what) => Self::Unready(format!("{what}; {remedy}")).into(),
            fault => fault.into(),
        }
    }

    /// Classifies an error from `COMMIT`. Only a non-fatal error from the server proves a rollback.
    /// SQLSTATE class 08 does not, because a pooler sends it on the server's behalf.
    pub(crate) fn of_commit(error: sqlx::Error) -> Self {
        let answered = database_error(&error).is_some_and(|error| {
            let alive = !matches!(error.severity(), PgSeverity::Fatal | PgSeverity::Panic);
            alive && !error.code().starts_with("08")
        });
        if answered { Self::from(error) } else { Self::Unknown(advise(&error)) }
    }

    /// Classifies an error from before any work was done. A dead connection causes a retry on a new
    /// one, unless it was detected by a timeout, which has used up the deadline.
    pub(crate) fn of_begin(error: sqlx::Error) -> Self {
        let dead = match &error {
            sqlx::Error::Io(error) => error.kind() != std::io::ErrorKind::TimedOut,
            error => database_error(error).is_some_and(|error| error.code().starts_with("57P")),
        };
        if dead { Self::Again(advise(&error)) } else { Self::from(error) }
    }

    /// Whether the error is a serialization failure or deadlock, which can be retried immediately.
    pub(crate) fn is_again(error: &sqlx::Error) -> bool {
        database_error(error).is_some_and(|error| matches!(error.code(), "40001" | "40P01"))
    }

    /// Whether DDL lost a race for a lock or a catalog row, and may succeed when repeated.
    pub(crate) fn is_contention(error: &sqlx::Error) -> bool {
        Self::is_again(error)
            || database_error(error).is_some_and(|error| {
                // "Tuple concurrently updated" has no SQLSTATE of its own.
                matches!(error.code(), "55P03" | "CS003")
                    || error.routine() == Some("simple_heap_update")
            })
    }

    /// Whether a lock wait or statement timed out.
    pub(crate) fn is_timeout(error: &sqlx::Error) -> bool {
        database_error(error)
            .is_some_and(|error| matches!(error.code(), "55P03" | "57014" | "CS003"))
    }
}

impl From<sqlx::Error> for Fault {
    fn from(error: sqlx::Error) -> Self {
        let what = advise(&error);
        let Some(answer) = database_error(&error) else {
            return match error {
                sqlx::Error::ColumnDecode { .. }
                | sqlx::Error::ColumnNotFound(_)
                | sqlx::Error::Decode(_)
                | sqlx::Error::Encode(_) => Self::Refused(what),
                _ => Self::Unavailable(what),
            };
        };

        match (answer.code(), &answer.code()[..2]) {
            ("40001" | "40P01", _) => Self::Again(what),
            // A migration changed the result type of a prepared statement.
            // A new connection prepares it again.
            ("0A000", _) => Self::Again(what),
            // A concurrent duplicate of the command committed first. The retry will find it.
            ("23505", _) if answer.schema() == Some("countersign") => Self::Again(what),
            // Retention raced with a legal hold or a resend of the same event.
            ("23503", _)
                if matches!(answer.table(), Some("outbox_legal_hold" | "outbox_placement")) =>
            {
                Self::Again(what)
            }
            // The prepared statement is missing, already exists, or is another client's with
            // different parameters.
            ("26000" | "42P05" | "08P01" | "22P03", _) => Self::Pooled(what),
            ("3F000" | "42P01" | "42703" | "42883" | "CS004", _) => Self::Unready(what),
            ("55P03", _) => Self::Locked,
            ("42501", _) => Self::Denied(describe(&error)),
            ("CS010", _) => Self::Cutover(answer.message().to_owned()),
            // The server rejected a setting of the login, such as a time zone that it lacks.
            // No request is at fault.
            (_, "22") if answer.severity() == PgSeverity::Fatal => Self::Unavailable(format!(
                "{what}; the server rejected a connection setting, so check `options` in the database URL and the server log"
            )),
            // Invalid data, a bug, or an error raised by Countersign's SQL functions.
            (_, "22" | "23" | "3F" | "42" | "CS") => Self::Refused(what),
            _ => Self::Unavailable(what),
        }
    }
}

impl From<InvalidData> for Fault {
    fn from(error: InvalidData) -> Self {
        Self::Refused(error.0)
    }
}

impl From<Fault> for StoreError {
    fn from(fault: Fault) -> Self {
        match fault {
            Fault::Again(what) | Fault::Pooled(what) | Fault::Unavailable(what) => {
                Self::Unavailable(Cause::from(what))
            }
            Fault::Locked => Self::Unavailable(Box::new(LockWait)),
            Fault::Denied(_) => fault.into_error(ANY_ROLE),
            Fault::Cutover(what) => Self::Unavailable(Box::new(Conflict(what))),
            Fault::Unknown(what) => Self::OutcomeUnknown(Cause::from(what)),
            Fault::Refused(what) => Self::Refused { what, unready: false },
            Fault::Unready(what) => Self::Refused { what, unready: true },
        }
    }
}

fn database_error(error: &sqlx::Error) -> Option<&PgDatabaseError> {
    error.as_database_error()?.try_downcast_ref()
}

/// Describes an error with object names but no values.
/// Omits the messages of classes 22, 23 and XX, which may quote values.
pub(crate) fn describe(error: &sqlx::Error) -> String {
    let Some(answer) = database_error(error) else {
        return match error {
            sqlx::Error::PoolTimedOut => {
                "timed out waiting for a free database connection; look for slow transactions, \
                 or raise postgres.max-connections"
                    .to_owned()
            }
            sqlx::Error::Io(error) => {
                format!(
                    "the database connection failed: {error}; check that PostgreSQL is running \
                     and reachable"
                )
            }
            sqlx::Error::Tls(error) => format!(
                "the TLS connection to the database failed: {error}; check sslmode and sslrootcert"
            ),
            sqlx::Error::ColumnDecode { index, .. } => {
                format!("column {index} has an unexpected type or value")
            }
            sqlx::Error::ColumnNotFound(column) => {
                format!("column {column} is missing from a query result; run `countersign migrate`")
            }
            _ => {
                "the database driver returned an unexpected error; check the PostgreSQL server log"
                    .to_owned()
            }
        };
    };
    describe_answer(answer)
}

/// Like [`describe`], for an error from the server.
pub(crate) fn describe_answer(answer: &PgDatabaseError) -> String {
    let mut what = format!("SQLSTATE {}", answer.code());
    match &answer.code()[..2] {
        "22" | "23" | "XX" => {}
        _ => what = format!("{what}: {}", answer.message()),
    }

    if answer.code().starts_with("CS")
        && let Some(detail) = answer.detail()
    {
        what = format!("{what}: {detail}");
    }

    // Full disks, exceeded limits and missing prerequisites such as a replica identity: the server
    // knows the remedy.
    if let ("53" | "54" | "55", Some(hint)) = (&answer.code()[..2], answer.hint()) {
        what = format!("{what} ({hint})");
    }

    for (kind, name) in [("table", answer.table()), ("constraint", answer.constraint())] {
        if let Some(name) = name {
            what = format!("{what}, {kind} {name}");
        }
    }
    what
}

/// Like [`describe`], with a remedy. Only for the store's own statements.
pub(crate) fn advise(error: &sqlx::Error) -> String {
    let what = describe(error);
    let answer = database_error(error);
    match answer.and_then(|answer| remedy(answer.code())) {
        Some(remedy) => format!("{what}; {remedy}"),
        None => what,
    }
}

/// The remedy for a SQLSTATE, if one is known.
fn remedy(code: &str) -> Option<&'static str> {
    match code {
        "28000" | "28P01" => Some("check the user and password in the database URL"),
        "3D000" => Some("check the database name in the database URL"),
        "3F000" | "42P01" | "42703" | "42883" => {
            Some("the schema is missing or out of date; run `countersign migrate`")
        }
        "42501" => Some(ANY_ROLE),
        "CS004" => Some("run `countersign migrate` to repair it"),
        _ => None,
    }
}
