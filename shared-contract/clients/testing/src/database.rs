//! A test database with the outbox and the inbox.

use countersign::Event;
use outbound_persistence_postgres::migration_script;
use serde::de::DeserializeOwned;
use serde_json::{Map, Value};
use sqlx::{AssertSqlSafe, PgExecutor, PgPool};
use std::path::{Path, PathBuf};
use std::{fs, io};

/// Why a test database cannot be prepared or read.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum DatabaseError {
    /// The contracts directory, or a file in it, cannot be read.
    #[error("cannot read the contracts in {}", .0.display())]
    Contracts(PathBuf, #[source] io::Error),
    /// The directory has no contracts, but it has this subdirectory.
    #[error("the directory has no contracts; pass the one with the .schema.json files, such as {}", .0.display())]
    Subdirectory(PathBuf),
    /// The database is unavailable or rejected a statement.
    #[error(transparent)]
    Database(#[from] sqlx::Error),
    /// A stored payload cannot be deserialized into the requested type.
    #[error("an appended payload does not fit the requested type")]
    Payload(#[from] serde_json::Error),
}

/// Installs the schema `countersign`, deletes its events, and publishes the contracts in a
/// directory. The pool's user must own the database, as it does with `#[sqlx::test]`.
///
/// ```no_run
/// # #[derive(serde::Serialize, serde::Deserialize, countersign::Event)]
/// # #[event("shop.order.paid")]
/// # struct OrderPaid { total: rust_decimal::Decimal }
/// # async fn pay(_: &sqlx::PgPool, _: &str) {}
/// use countersign_testing::{DatabaseError, appended, prepare_database};
///
/// # #[cfg(any())]
/// #[sqlx::test]
/// # fn hidden() {}
/// async fn a_payment_appends_an_event(pool: sqlx::PgPool) -> Result<(), DatabaseError> {
///     prepare_database(&pool, "messaging/contracts").await?;
///     pay(&pool, "order-1").await;
///     assert_eq!(appended::<OrderPaid>(&pool).await?.len(), 1);
///     Ok(())
/// }
/// ```
///
/// # Errors
/// See [`DatabaseError`]. A database on which a relay has run is refused, and is left unchanged.
pub async fn prepare_database(
    pool: &PgPool,
    contracts: impl AsRef<Path>,
) -> Result<(), DatabaseError> {
    let files = read_contracts(contracts.as_ref())?;
    let mut tx = pool.begin().await?;
    sqlx::raw_sql(AssertSqlSafe(migration_script())).execute(&mut *tx).await?;
    let prepare = sqlx::query("SELECT countersign.prepare_test_database($1::text::json)");
    prepare.bind(files.to_string()).execute(&mut *tx).await?;
    Ok(tx.commit().await?)
}

/// The text of each contract's schema and settings, as a JSON object by file name.
fn read_contracts(directory: &Path) -> Result<Value, DatabaseError> {
    let unreadable = |error| DatabaseError::Contracts(directory.to_owned(), error);
    let mut files = Map::new();
    let mut subdirectory = None;
    for entry in fs::read_dir(directory).map_err(unreadable)? {
        let path = entry.map_err(unreadable)?.path();
        let name = path.file_name().unwrap_or_default().to_string_lossy().into_owned();
        if name.starts_with('.') {
            continue;
        }
        if path.is_dir() {
            subdirectory = Some(path);
        } else if name.ends_with(".schema.json") || name.ends_with(".toml") {
            // This reader limits the file's size.
            let text = library_input::SCHEMA.read_to_string(&path);
            files.insert(name, text.map_err(|error| DatabaseError::Contracts(path, error))?.into());
        }
    }

    match subdirectory {
        Some(path) if !files.keys().any(|name| name.ends_with(".schema.json")) => {
            Err(DatabaseError::Subdirectory(path))
        }
        _ => Ok(files.into()),
    }
}

/// The payloads of the outbox's events of one contract version, in the order of their appends. A
/// scheduled event is included only after it has entered the outbox.
///
/// # Errors
/// See [`DatabaseError`].
pub async fn appended<E: Event + DeserializeOwned>(
    database: impl PgExecutor<'_>,
) -> Result<Vec<E>, DatabaseError> {
    let read = "SELECT convert_from(envelope_bytes, 'UTF8')::json ->> 'payload' FROM countersign.outbox_event \
                 WHERE contract_id = $1 AND payload_version = $2 ORDER BY position";
    let read = sqlx::query_scalar::<_, String>(read)
        .bind(E::contract().id())
        .bind(E::contract().version());
    let payloads = read.fetch_all(database).await?;
    payloads.iter().map(|payload| Ok(serde_json::from_str(payload)?)).collect()
}
