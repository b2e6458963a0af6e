//! Brings a database to this release's schema from any earlier, partial or restored state.
//!
//! Versioned migrations are applied once each. The *definitions* (functions and privileges) are
//! replaced whenever they differ. *Layout 1* is the schema of the first prototype, which is
//! imported.
//!
//! Invariant: each step inspects the database and changes it in one transaction, under one lock and
//! without session state. Runs may therefore overlap, be killed, or pass through a pooler. A
//! current database is not written to, and the definitions of a later release are left alone.

mod blockers;
mod citus;
mod connection;
mod inspect;
mod layout1;
mod progress;
mod receipts;
mod roles;
mod script;
mod source;

pub(crate) use inspect::current_version_condition;
pub use inspect::{Platform, SchemaInspection, SchemaPresence};
pub use layout1::{Layout1, Layout1Import};
pub use receipts::receipts_script;
pub use script::{SCHEMA_VERSION, migration_script};
pub(crate) use source::inserts_by_position;

use crate::PostgresStore;
use crate::errors::Fault;
use crate::tables::row_security::{self, Restriction};
use application_core::store::StoreError;
use connection::Connection;
pub use progress::MigrationProgress;
use progress::MigrationProgress::Notice;
use source::{CATALOG_DIGEST, LATEST_VERSION, REPEATABLE, VERSIONED, Versioned, repeatable_digest};
use sqlx::postgres::PgRow;
use std::time::Duration;
use tokio::time::Instant;

/// How long one step is retried while other transactions hold the locks that it needs.
const LOCK_RETRIES: Duration = Duration::from_secs(60);

const LAGGING_SEQUENCES: &str = include_str!("lagging_sequences.sql");
const OLD_RELAYS: &str = include_str!("old_relays.sql");

/// How many attempts in a row must be blocked only briefly before a step waits longer for its
/// locks.
const SHORT_WAITS_BEFORE_QUEUEING: u32 = 2;

/// The result of one step. The first two commit it, and the others roll it back with a reason.
enum Step {
    /// These changes were made, and another step follows.
    More(Vec<MigrationProgress>),
    /// These changes complete the task.
    Last(Vec<MigrationProgress>),
    /// The database cannot be migrated as it is.
    Rejected(String),
    /// An import needs contracts that are not published yet.
    NeedsContracts(String),
    /// An import waits for the old relay, and the step must be repeated.
    Waiting(String),
}

#[derive(Clone, Copy)]
enum Task<'a> {
    /// The first step also checks for relays that the new schema would break.
    Schema {
        is_first: bool,
    },
    Layout1(&'a Layout1),
}

impl PostgresStore {
    /// Brings tables, functions, roles, privileges and sequences up to date, and imports a layout 1
    /// outbox if the database has one. Requires the schema's owner.
    ///
    /// # Errors
    /// [`StoreError`]. Completed steps stay applied; an unsupported server is rejected before the
    /// first one.
    pub async fn migrate(&self) -> Result<(), StoreError> {
        self.migrate_schema(&mut |_| ()).await?;
        match self.import_layout1(&Layout1::Detect, |_| ()).await? {
            Layout1Import::Complete => Ok(()),
            Layout1Import::NeedsContracts(reason) => Err(Fault::Unready(reason).into()),
        }
    }

    /// Like [`migrate`](Self::migrate), without the import of layout 1. It passes a description of
    /// each committed change and long wait to `report`.
    ///
    /// # Errors
    /// As [`migrate`](Self::migrate).
    pub async fn migrate_schema(
        &self,
        mut report: impl FnMut(MigrationProgress) + Send,
    ) -> Result<(), StoreError> {
        let mut connection = self.connect_to_migrate().await?;
        let mut task = Task::Schema { is_first: true };
        loop {
            match step_with_retries(self, &mut connection, task, &mut report).await {
                Ok(Step::More(changes)) => changes.into_iter().for_each(&mut report),
                Ok(Step::Last(changes)) => break changes.into_iter().for_each(report),
                Ok(
                    Step::Rejected(reason) | Step::NeedsContracts(reason) | Step::Waiting(reason),
                ) => {
                    return Err(Fault::Refused(reason).into());
                }
                Err(fault) => {
                    drop(connection);
                    return Err(self.explain_to_owner(fault).await);
                }
            }
            task = Task::Schema { is_first: false };
        }

        connection.close().await;
        Ok(())
    }

    /// Rejects an unsupported server before anything is changed. It also rejects a schema whose
    /// owner may not see all rows, because a migration would skip the hidden ones.
    async fn connect_to_migrate(&self) -> Result<Connection, StoreError> {
        if let Some(reason) = self.platform().await?.unsupported {
            return Err(Fault::Unready(reason).into());
        }

        let mut connection = Connection::open(self).await?;
        let query = format!("SET LOCAL jit = off; {}", row_security::RESTRICTED);
        let rows = connection.all(&query).await.map_err(Fault::from)?;
        let restrictions = rows.into_iter().filter(Restriction::is_ours);

        match row_security::refusal(restrictions.filter(|one| one.affects_owner)) {
            Some(fault) => Err(fault.into()),
            None => Ok(connection),
        }
    }
}

/// Runs one step and ends its transaction. After a lock conflict, it waits for the blocking
/// transactions and tries again, for up to [`LOCK_RETRIES`].
async fn step_with_retries(
    store: &PostgresStore,
    connection: &mut Connection,
    task: Task<'_>,
    report: &mut (dyn FnMut(MigrationProgress) + Send),
) -> Result<Step, Fault> {
    let mut deadline = None;
    let mut short_waits = 0;
    loop {
        let mut blockers = blockers::Blockers::default();
        let may_queue = short_waits >= SHORT_WAITS_BEFORE_QUEUEING;
        let attempt = tokio::select! {
            attempt = step(connection, task, may_queue) => attempt,
            never = blockers.watch(store) => match never {},
        };

        match attempt {
            Ok(step @ (Step::More(_) | Step::Last(_))) => {
                connection.commit().await?;
                return Ok(step);
            }
            Ok(step) => {
                connection.rollback().await?;
                return Ok(step);
            }
            Err(error) if !Fault::is_contention(&error) => return Err(error.into()),
            Err(_) => connection.rollback().await?,
        };

        let deadline = *deadline.get_or_insert_with(|| Instant::now() + LOCK_RETRIES);
        let was_long = blockers.wait(connection, deadline, report).await?;
        short_waits = if was_long { 0 } else { short_waits + 1 };
        if Instant::now() >= deadline {
            return Err(Fault::Unavailable(format!(
                "the migration could not lock the outbox tables within {} s; end the long transaction or dump \
                 that uses them, and run `countersign migrate` again: {}",
                LOCK_RETRIES.as_secs(),
                blockers.list()
            )));
        }
    }
}

/// Begins a transaction, and performs the task's next step in it.
async fn step(connection: &mut Connection, task: Task<'_>, may_queue: bool) -> sqlx::Result<Step> {
    connection.begin().await?;
    connection.run(include_str!("begin.sql")).await?;
    if !may_queue {
        // Give up quickly, because a long transaction may hold the lock. `may_queue` allows a
        // longer wait once two attempts in a row were blocked only by short transactions or
        // autovacuum.
        connection.run("SET LOCAL lock_timeout = '200ms'").await?;
    }

    match task {
        Task::Layout1(from) => layout1::step(connection, from).await,
        Task::Schema { is_first } => schema_step(connection, is_first).await,
    }
}

/// Applies the next versioned migration. If none is left, it brings the definitions, the initial
/// rows and the sequences up to date.
async fn schema_step(connection: &mut Connection, is_first: bool) -> sqlx::Result<Step> {
    // Only layout 1 has this table.
    let occupied =
        "SELECT WHERE to_regclass('countersign.outbox_delivery_attempt_observation') IS NOT NULL";
    if !connection.run(occupied).await?.is_empty() {
        return Ok(Step::Rejected(
            "schema countersign holds a layout 1 outbox, \
             whose table names this release needs; stop the programs \
             that use it, run ALTER SCHEMA countersign RENAME TO countersign_layout1, \
             and run `countersign migrate` again"
                .to_owned(),
        ));
    }

    if is_first {
        connection.run(OLD_RELAYS).await?;
    }

    let history = "SELECT version, encode(checksum, 'hex') FROM countersign.migration";
    let history: Vec<(i64, String)> = connection.all(history).await?;

    // When a schema with only the deduplication tables (`receipts`) is extended, all migrations up
    // to theirs share one transaction. Otherwise an earlier release would take those tables as
    // proof that their migration was applied.
    let has_receipts = "SELECT WHERE to_regclass('countersign.inbox_receipt') IS NOT NULL";
    let extends_receipts = history.is_empty() && !connection.run(has_receipts).await?.is_empty();

    let mut changes = Vec::new();
    for (migration, version) in VERSIONED.iter().zip(1..) {
        match history.iter().find(|(applied, _)| *applied == version) {
            None => {
                changes.push(apply(connection, migration, version).await?);
                if !extends_receipts || version >= receipts::VERSION {
                    return Ok(Step::More(changes));
                }
            }
            Some((_, checksum)) if *checksum == migration.checksum() => {}
            Some(_) => {
                return Ok(Step::Rejected(format!(
                    "migration {} was applied with different content; use the build that created this schema",
                    migration.name
                )));
            }
        }
    }

    // A later release keeps its own definitions.
    if history.iter().all(|(version, _)| *version <= LATEST_VERSION) {
        changes.extend(citus::install(connection).await?.map(Notice));
        changes.extend(install_definitions(connection).await?);
    }

    changes.extend(connection.texts(include_str!("seed.sql")).await?.into_iter().map(Notice));
    changes.extend(repair_sequences(connection).await?.into_iter().map(Notice));
    Ok(Step::Last(changes))
}

/// Applies a migration, or only records it if its marker, an object that it creates, exists
/// already.
async fn apply(
    connection: &mut Connection,
    migration: &Versioned,
    version: i64,
) -> sqlx::Result<MigrationProgress> {
    let marker = migration.marker().unwrap_or_default();
    let exists = format!(
        "SELECT FROM pg_class WHERE relnamespace = 'countersign'::regnamespace AND relname = '{marker}' UNION ALL \
         SELECT FROM pg_proc WHERE pronamespace = 'countersign'::regnamespace AND proname = '{marker}'"
    );
    let name = migration.name;
    let progress = if connection.run(&exists).await?.is_empty() {
        run_file(connection, &migration.statements()).await?;
        MigrationProgress::Applied { version, name }
    } else {
        MigrationProgress::Recorded { name }
    };

    let record = format!(
        "INSERT INTO countersign.migration (version, description, success, checksum, execution_time) \
         VALUES ({version}, '{}', true, decode('{}', 'hex'), extract(epoch FROM clock_timestamp() - now()) * 1e9)",
        migration.description(),
        migration.checksum()
    );
    connection.run(&record).await?;
    Ok(progress)
}

/// Applies the repeatable migrations if they, or the catalog that they produced, have changed.
async fn install_definitions(
    connection: &mut Connection,
) -> sqlx::Result<Option<MigrationProgress>> {
    let digests = format!("'{}', ({CATALOG_DIGEST})", repeatable_digest());
    let current =
        format!("SELECT FROM installation WHERE (source_digest, catalog_digest) = ({digests})");
    if !connection.run(&current).await?.is_empty() {
        return Ok(None);
    }

    run_file(connection, REPEATABLE).await?;
    let record = format!(
        "INSERT INTO installation (source_digest, catalog_digest) VALUES ({digests}) ON CONFLICT (only_row) \
         DO UPDATE SET source_digest = excluded.source_digest, catalog_digest = excluded.catalog_digest"
    );
    connection.run(&record).await?;
    Ok(Some(MigrationProgress::InstalledDefinitions))
}

/// Advances the sequences that are behind the stored rows, as after a restore, and describes each
/// change. Writers are stopped first, so the values are read a second time.
async fn repair_sequences(connection: &mut Connection) -> sqlx::Result<Vec<String>> {
    if connection.run(LAGGING_SEQUENCES).await?.is_empty() {
        return Ok(Vec::new());
    }

    let stop_writers = "SELECT hold_appends(); LOCK TABLE outbox_worker, inbox_hold IN SHARE MODE; \
                        UPDATE outbox_lane SET revision = revision + 1";
    connection.run(stop_writers).await?;

    let mut changes = connection.texts(include_str!("reorder.sql")).await?;
    for (sequence, stored) in connection.all::<(String, i64)>(LAGGING_SEQUENCES).await? {
        // Unlike setval, RESTART rolls back together with the reordering.
        let restart = format!("ALTER SEQUENCE {sequence} RESTART WITH {}", stored + 1);
        connection.run(&restart).await?;
        changes.push(format!("advanced sequence {sequence} past {stored}"));
    }
    Ok(changes)
}

/// Runs a migration, also if roles that it grants to are missing.
async fn run_file(connection: &mut Connection, sql: &str) -> sqlx::Result<Vec<PgRow>> {
    if connection.run(roles::MISSING).await?.is_empty() {
        return connection.run(sql).await;
    }
    let block = format!("DO $countersign$ BEGIN {} END $countersign$", roles::execute(sql));
    connection.run(&block).await
}
