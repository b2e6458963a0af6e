//! Stores *pins*: the registry schema and id that `contracts publish` fixed for encoding each
//! contract version.
//!
//! Invariant: a pin never changes, so the first of two concurrent publications decides.

use crate::PostgresStore;
use crate::columns::from_row;
use crate::errors::Fault;
use crate::store::Tx;
use application_core::store::StoreError;
use application_core::wire::{CAPABILITY_LEVEL, Encoders, SchemaPin};
use sqlx::FromRow as _;
use sqlx::postgres::PgRow;

struct PinRow<'r> {
    contract_id: String,
    payload_version: i32,
    schema_id: i32,
    definition: &'r str,
}
from_row!(PinRow<'r>: contract_id, payload_version, schema_id, definition);

impl PostgresStore {
    /// Lets the relay and verification render the schema registry formats. Without this, the relay
    /// leaves their destinations to other processes.
    #[must_use]
    pub fn with_encoders(mut self, encoders: Encoders) -> Self {
        self.encoders = Some(encoders);
        self
    }

    /// Every pinned schema.
    #[doc(hidden)]
    pub async fn schema_pins(&self) -> Result<Vec<SchemaPin>, StoreError> {
        self.run(async |tx| {
            let rows =
                tx.fetch_and_commit(sqlx::query("TABLE countersign.outbox_schema_pin")).await?.0;
            rows.iter().map(decode).collect()
        })
        .await
    }

    /// Each destination with each registry subject that it can still send events under.
    #[doc(hidden)]
    pub async fn subjects_in_use(&self) -> Result<Vec<(String, String)>, StoreError> {
        self.run(async |tx| {
            let read = sqlx::query(include_str!("subjects_in_use.sql"));
            let rows = tx.fetch_and_commit(read).await?.0;
            rows.iter().map(|row| Ok(<(String, String)>::from_row(row)?)).collect()
        })
        .await
    }

    /// Which destinations this process can serve. Level 1 covers custom headers, and the highest
    /// level also the schema registry formats, which need encoders.
    pub(super) fn capability_level(&self) -> i32 {
        self.encoders.map_or(1, |_| CAPABILITY_LEVEL)
    }
}

/// Pins a schema for the destination's current format.
pub(super) async fn insert(tx: &mut Tx, destination: &str, pin: &SchemaPin) -> Result<(), Fault> {
    let insert = "INSERT INTO countersign.outbox_schema_pin \
                         (contract_id, payload_version, format, schema_id, definition, digest) \
                  SELECT $1, $2, format, $3, $4, left(encode(sha256(convert_to($3 || $4, 'UTF8')), 'hex'), 32) \
                    FROM countersign.outbox_destination WHERE destination = $5 ON CONFLICT DO NOTHING";

    let (contract, version) = &pin.contract;
    let insert = sqlx::query(insert)
        .bind(contract)
        .bind(version.cast_signed())
        .bind(pin.id.cast_signed())
        .bind(serde_json::json!(pin.schema).to_string())
        .bind(destination);
    tx.execute(insert).await?;
    Ok(())
}

pub(super) fn decode(row: &PgRow) -> Result<SchemaPin, Fault> {
    let row = PinRow::from_row(row)?;
    let schema = serde_json::from_str(row.definition).map_err(|error| {
        Fault::Refused(format!("the pinned schema of {} cannot be read: {error}", row.contract_id))
    })?;
    Ok(SchemaPin::new(
        (row.contract_id, row.payload_version.cast_unsigned()),
        row.schema_id.cast_unsigned(),
        schema,
    ))
}
