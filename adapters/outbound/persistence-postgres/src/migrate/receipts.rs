//! Installs only the *receipts*: the tables and functions with which a service that has no outbox
//! deduplicates events.
//!
//! Invariant: its tables and functions are cut from the migration files, so that a full migration
//! can keep them.

use super::connection::Connection;
use super::script::{prelude, statement};
use super::source::{REPEATABLE, VERSIONED};
use crate::PostgresStore;
use crate::errors::Fault;
use application_core::store::StoreError;

/// The migration that ends with the receipt tables.
pub(super) const VERSION: i64 = 21;

/// The functions that the receipts need, which are copied from the repeatable migrations.
const FUNCTIONS: [&str; 8] = [
    "purge_receipts",
    "receive_in_transaction",
    "receive",
    "refuse_lone_receipt",
    "refuse",
    "fail_commit",
    "try_receive",
    "require_test_database",
];

/// A `DO` statement that installs or repairs the receipts.
/// It leaves a full schema, or that of a later release, alone.
pub fn receipts_script() -> String {
    // The prelude creates the schema and the roles, of which only `consumer` is needed here.
    let prelude = prelude();
    let (before_roles, after_roles) = prelude
        .split_once("'business', 'relay', 'consumer', 'operator', 'reader', 'session', 'executor'")
        .expect("begin.sql lists these roles");
    // The rest of that migration, from its first table.
    let (_, tables) = VERSIONED[VERSION as usize - 1]
        .sql
        .split_once("CREATE TABLE ")
        .expect("a released migration does not change");

    let functions = FUNCTIONS.map(definition).join("\n\n");
    let trigger = cut("DO $trigger$", "END $trigger$;");
    let citus_guard = super::citus::script();
    let rest = include_str!("receipts.sql");

    statement(&format!(
        "{before_roles}'consumer'{after_roles}

IF to_regclass('countersign.outbox_event') IS NULL AND NOT EXISTS (TABLE countersign.migration) THEN

IF to_regclass('countersign.inbox_receipt') IS NULL THEN
CREATE TABLE {tables}END IF;

{functions}

{trigger}

{citus_guard};

{rest}
ELSIF to_regproc('countersign.try_receive') IS NULL OR to_regclass('countersign.inbox_receipt') IS NULL THEN
    RAISE EXCEPTION 'schema countersign holds an outbox without receipts; run `countersign migrate` without --only'
        USING ERRCODE = 'CS001';
END IF;"
    ))
}

/// The statement that creates a PL/pgSQL function of the repeatable migrations.
fn definition(name: &str) -> String {
    cut(&format!("CREATE OR REPLACE FUNCTION {name}("), "\nEND $$;")
}

/// The text of the repeatable migrations from `start` to the next `end`, with both.
fn cut(start: &str, end: &str) -> String {
    let (body, _) = REPEATABLE
        .split_once(start)
        .and_then(|(_, rest)| rest.split_once(end))
        .expect("a repeatable migration has the statement");
    format!("{start}{body}{end}")
}

impl PostgresStore {
    /// Whether the schema has the receipts and never had an outbox.
    /// It reads only the catalog, which needs no privilege.
    pub(crate) async fn is_receipts_only(&self) -> bool {
        // Every full installation has the function `partition_of`, even if its tables were dropped.
        let probe = "SELECT relname::text FROM pg_class \
                      WHERE relnamespace = to_regnamespace('countersign') AND relname = 'inbox_receipt' \
                        AND NOT EXISTS (SELECT FROM pg_proc WHERE pronamespace = relnamespace AND proname = 'partition_of')";
        self.read_text(probe).await.is_some()
    }

    /// Runs [`receipts_script`], and returns whether the role `countersign_consumer` exists.
    #[doc(hidden)]
    pub async fn migrate_receipts(&self) -> Result<bool, StoreError> {
        let mut connection = self.connect_to_migrate().await?;
        let installed = install(&mut connection).await;
        connection.close().await;

        match installed {
            Ok(has_role) => Ok(has_role),
            Err(fault) => Err(self.explain_to_owner(fault).await),
        }
    }
}

async fn install(connection: &mut Connection) -> Result<bool, Fault> {
    connection.begin().await?;
    connection.run(&receipts_script()).await?;

    let role = "SELECT WHERE to_regrole('countersign_consumer') IS NOT NULL";
    let has_role = !connection.run(role).await?.is_empty();

    connection.commit().await?;
    Ok(has_role)
}
