//! The guard that makes Citus commit a user's transaction in two phases.
//!
//! Citus does not count the coordinator's plain tables as participants. A transaction that writes
//! to one worker therefore commits there first, and can then fail on the coordinator. Triggers add
//! a write to an empty table that Citus does count.
//!
//! Invariant: a database without Citus gets none of these objects.

use super::connection::Connection;
use crate::PostgresStore;
use application_core::health::{About, Finding};
use application_core::store::StoreError;
use domain_core::severity::code;

pub(super) const HAS_CITUS: &str = "EXISTS (SELECT FROM pg_extension WHERE extname = 'citus')";
/// It reads Citus's catalog, so it can be parsed only where [`HAS_CITUS`] holds.
pub(super) const UNGUARDED: &str = include_str!("citus_unguarded.sql");

/// A statement that installs the guard's missing parts.
pub(super) fn script() -> String {
    include_str!("citus_guard.sql").replace("@UNGUARDED@", UNGUARDED)
}

/// Returns a description of the change, if one was needed.
pub(super) async fn install(connection: &mut Connection) -> sqlx::Result<Option<String>> {
    let has_citus = !connection.run(&format!("SELECT WHERE {HAS_CITUS}")).await?.is_empty();
    if !has_citus || connection.run(UNGUARDED).await?.is_empty() {
        return Ok(None);
    }
    connection.run(&script()).await?;
    Ok(Some("installed the two-phase commit guard for Citus".to_owned()))
}

impl PostgresStore {
    /// The finding for a database that has Citus without the whole guard.
    #[doc(hidden)]
    pub async fn citus_finding(&self) -> Result<Option<Finding>, StoreError> {
        Ok(self.inspect_schema().await?.citus_finding)
    }
}

pub(super) fn unguarded() -> Finding {
    Finding {
        code: code::CITUS_UNGUARDED,
        about: About::Whole("database"),
        stops: &[],
        text: "the two-phase commit guard for Citus is missing or disabled, \
               so a write to a distributed table can commit without its event or inbox row; \
               run `countersign migrate`"
            .to_owned(),
    }
}
