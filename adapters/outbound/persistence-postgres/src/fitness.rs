//! Read-only checks of whether a database is suitable for an outbox.

use crate::PostgresStore;
use application_core::store::StoreError;
use domain_core::instant::DatabaseInstant;

/// Properties of the server and the connected user.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Fitness {
    /// `server_version_num`, such as 160014 for 16.14.
    pub version: u32,
    /// The server's current time, which leases and ages are measured by.
    pub clock: DatabaseInstant,
    /// Whether the server is a standby.
    pub standby: bool,
    /// Whether an acknowledged commit survives a crash.
    pub durable: bool,
    /// The Countersign roles whose privileges the user has, such as `countersign_relay`.
    pub roles: Vec<String>,
}

impl PostgresStore {
    /// Reads the properties of the server and the connected user.
    pub async fn fitness(&self) -> Result<Fitness, StoreError> {
        let read = || sqlx::query(include_str!("sql/fitness.sql"));
        let rows = self.run_query(read).await?;
        let row = rows.row()?;
        Ok(Fitness {
            version: row.get::<i32>("version")?.unsigned_abs(),
            clock: DatabaseInstant::from_epoch_micros(row.get("clock")?),
            standby: row.get("standby")?,
            durable: row.get("durable")?,
            roles: row.get("roles")?,
        })
    }
}
