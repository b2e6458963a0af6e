//! Maps driver errors to store errors.
//!
//! Invariant: errors are classified by SQLSTATE or kind, never by message text. A message is kept
//! only if it cannot quote a value.
//!
//! Countersign's SQL functions raise SQLSTATEs of class `CS`.

use application_core::Cause;
use application_core::debezium::cutover::Conflict;
use application_core::operator::ports::InvalidData;
use application_core::store::{LockWait, StoreError};
use sqlx::postgres::{PgDatabaseError, PgSeverity};

const FEATURE_NOT_SUPPORTED: &str = "0A000";
const FOREIGN_KEY_VIOLATION: &str = "23503";
const UNIQUE_VIOLATION: &str = "23505";
const INVALID_SCHEMA_NAME: &str = "3F000";
const SERIALIZATION_FAILURE: &str = "40001";
const DEADLOCK_DETECTED: &str = "40P01";
const INSUFFICIENT_PRIVILEGE: &str = "42501";
const UNDEFINED_COLUMN: &str = "42703";
const UNDEFINED_FUNCTION: &str = "42883";
const UNDEFINED_TABLE: &str = "42P01";
const LOCK_NOT_AVAILABLE: &str = "55P03";
const QUERY_CANCELED: &str = "57014";
/// A wait for the open transactions that have appended events has timed out.
const APPENDS_STILL_OPEN: &str = "CS003";
/// The outbox's tables or sequences are inconsistent, as after a partial restore.
const INCONSISTENT_OUTBOX: &str = "CS004";
/// The change conflicts with a cutover, which is a change of the system that publishes events.
const CUTOVER_CONFLICT: &str = "CS010";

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
    /// The change would corrupt or bypass a cutover (a change of the system that publishes).
    Cutover(String),
}

/// The source of the advice for a missing privilege.
#[derive(Clone, Copy)]
pub(crate) enum PrivilegeAdvice {
    /// The advice itself.
    Text(&'static str),
    /// The role that is needed, from which a `GRANT` statement is built.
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
        let proves_rollback = database_error(&error).is_some_and(|error| {
            let alive = !matches!(error.severity(), PgSeverity::Fatal | PgSeverity::Panic);
            alive && !error.code().starts_with("08")
        });
        if proves_rollback { Self::from(error) } else { Self::Unknown(advise(&error)) }
    }

    /// Classifies an error from before any work was done. A dead connection causes a retry on a new
    /// one, unless it was detected by a timeout, which has used up the deadline.
    pub(crate) fn of_begin(error: sqlx::Error) -> Self {
        let dead = match &error {
            sqlx::Error::Io(error) => error.kind() != std::io::ErrorKind::TimedOut,
            // The 57P codes report a shutdown or a terminated session.
            error => database_error(error).is_some_and(|error| error.code().starts_with("57P")),
        };
        if dead { Self::Again(advise(&error)) } else { Self::from(error) }
    }

    /// Whether the error is a serialization failure or deadlock, which can be retried immediately.
    pub(crate) fn is_again(error: &sqlx::Error) -> bool {
        database_error(error)
            .is_some_and(|error| matches!(error.code(), SERIALIZATION_FAILURE | DEADLOCK_DETECTED))
    }

    /// Whether DDL lost a race for a lock or a catalog row, and may succeed when repeated.
    pub(crate) fn is_contention(error: &sqlx::Error) -> bool {
        Self::is_again(error)
            || database_error(error).is_some_and(|error| {
                // "Tuple concurrently updated" has no SQLSTATE of its own.
                matches!(error.code(), LOCK_NOT_AVAILABLE | APPENDS_STILL_OPEN)
                    || error.routine() == Some("simple_heap_update")
            })
    }

    /// Whether a lock wait or statement timed out.
    pub(crate) fn is_timeout(error: &sqlx::Error) -> bool {
        database_error(error).is_some_and(|error| {
            matches!(error.code(), LOCK_NOT_AVAILABLE | QUERY_CANCELED | APPENDS_STILL_OPEN)
        })
    }
}

impl From<sqlx::Error> for Fault {
    fn from(error: sqlx::Error) -> Self {
        let what = advise(&error);
        let Some(server_error) = database_error(&error) else {
            return match error {
                sqlx::Error::ColumnDecode { .. }
                | sqlx::Error::ColumnNotFound(_)
                | sqlx::Error::Decode(_)
                | sqlx::Error::Encode(_) => Self::Refused(what),
                _ => Self::Unavailable(what),
            };
        };

        let class = &server_error.code()[..2];
        match (server_error.code(), class) {
            (SERIALIZATION_FAILURE | DEADLOCK_DETECTED, _) => Self::Again(what),
            // A migration changed the result type of a prepared statement.
            // A new connection prepares it again.
            (FEATURE_NOT_SUPPORTED, _) => Self::Again(what),
            // A concurrent duplicate of the command committed first. The retry will find it.
            (UNIQUE_VIOLATION, _) if server_error.schema() == Some("countersign") => {
                Self::Again(what)
            }
            // The deletion of an old event raced with a legal hold on it, or with a resend, which
            // writes `outbox_placement`.
            (FOREIGN_KEY_VIOLATION, _)
                if matches!(
                    server_error.table(),
                    Some("outbox_legal_hold" | "outbox_placement")
                ) =>
            {
                Self::Again(what)
            }
            // The prepared statement is missing, already exists, or is another client's with
            // different parameters.
            ("26000" | "42P05" | "08P01" | "22P03", _) => Self::Pooled(what),
            (
                INVALID_SCHEMA_NAME | UNDEFINED_TABLE | UNDEFINED_COLUMN | UNDEFINED_FUNCTION
                | INCONSISTENT_OUTBOX,
                _,
            ) => Self::Unready(what),
            (LOCK_NOT_AVAILABLE, _) => Self::Locked,
            (INSUFFICIENT_PRIVILEGE, _) => Self::Denied(describe(&error)),
            (CUTOVER_CONFLICT, _) => Self::Cutover(server_error.message().to_owned()),
            // The server rejected a setting of the login, such as a time zone that it lacks.
            // No request is at fault.
            (_, "22") if server_error.severity() == PgSeverity::Fatal => {
                Self::Unavailable(format!(
                    "{what}; the server rejected a connection setting, so check `options` in the database URL and the server log"
                ))
            }
            // Invalid data (22, 23), a bug (3F, 42), or an error from Countersign's SQL functions.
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
    let Some(server_error) = database_error(error) else {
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
    describe_answer(server_error)
}

/// Like [`describe`], for an error from the server.
pub(crate) fn describe_answer(server_error: &PgDatabaseError) -> String {
    let mut what = format!("SQLSTATE {}", server_error.code());
    match &server_error.code()[..2] {
        "22" | "23" | "XX" => {}
        _ => what = format!("{what}: {}", server_error.message()),
    }

    if server_error.code().starts_with("CS")
        && let Some(detail) = server_error.detail()
    {
        what = format!("{what}: {detail}");
    }

    // Full disks, exceeded limits and missing prerequisites such as a replica identity: the server
    // knows the remedy.
    if let ("53" | "54" | "55", Some(hint)) = (&server_error.code()[..2], server_error.hint()) {
        what = format!("{what} ({hint})");
    }

    for (kind, name) in [("table", server_error.table()), ("constraint", server_error.constraint())]
    {
        if let Some(name) = name {
            what = format!("{what}, {kind} {name}");
        }
    }
    what
}

/// Like [`describe`], with a remedy. Only for the store's own statements.
pub(crate) fn advise(error: &sqlx::Error) -> String {
    let what = describe(error);
    let server_error = database_error(error);
    match server_error.and_then(|server_error| remedy(server_error.code())) {
        Some(remedy) => format!("{what}; {remedy}"),
        None => what,
    }
}

/// The remedy for a SQLSTATE, if one is known.
fn remedy(code: &str) -> Option<&'static str> {
    match code {
        "28000" | "28P01" => Some("check the user and password in the database URL"),
        "3D000" => Some("check the database name in the database URL"),
        INVALID_SCHEMA_NAME | UNDEFINED_TABLE | UNDEFINED_COLUMN | UNDEFINED_FUNCTION => Some(
            "the schema is missing or out of date; run `countersign migrate`. If your own \
                 migration tool installs the schema, add a new migration file from \
                 `countersign migrate --sql`",
        ),
        INSUFFICIENT_PRIVILEGE => Some(ANY_ROLE),
        INCONSISTENT_OUTBOX => Some("run `countersign migrate` to repair it"),
        _ => None,
    }
}
