//! Whether a database can carry an outbox, found out without changing anything.

use crate::PostgresStore;
use application_core::store::StoreError;
use domain_core::instant::DatabaseInstant;
use sqlx::Row as _;

/// What a database says of itself and of the user who asks.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Fitness {
    /// As `server_version_num` has it: 160014 is 16.14.
    pub version: u32,
    /// Its clock, which judges leases and ages.
    pub clock: DatabaseInstant,
    /// It only follows another one.
    pub standby: bool,
    /// A commit that was answered survives a crash.
    pub durable: bool,
    /// Those of the outbox's roles whose rights the user has, such as `countersign_relay`.
    pub roles: Vec<String>,
}

impl PostgresStore {
    /// Asks the database.
    ///
    /// # Errors
    /// [`StoreError`].
    pub async fn fitness(&self) -> Result<Fitness, StoreError> {
        self.run(async |mut tx| {
            let asked = sqlx::query(include_str!("sql/fitness.sql"));
            let rows = tx.all(asked).await?;
            tx.commit().await?;
            let row = rows.first().ok_or(sqlx::Error::RowNotFound)?;
            Ok(Fitness {
                version: row.try_get::<i32, _>("version")?.unsigned_abs(),
                clock: DatabaseInstant::from_epoch_micros(row.try_get("clock")?),
                standby: row.try_get("standby")?,
                durable: row.try_get("durable")?,
                roles: row.try_get("roles")?,
            })
        })
        .await
    }
}
