//! Compares an application's contracts (versioned event types with a JSON Schema) with those that
//! are *published*, which means stored in the database.

use crate::{Contract, Outbox, hint};
use shared_contract::findings::Findings;
use sqlx::PgExecutor;

/// The error of [`Outbox::check_contracts`].
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum CheckError {
    /// Appends would be rejected. Each finding names a contract version, the cause and the fix.
    #[error("the contracts do not match the database: {0}")]
    Mismatch(Findings),
    /// The database is unavailable, is not migrated, or denies the user access.
    #[error("cannot check the contracts: database error{}", hint::setup_suffix(.0))]
    Database(#[source] sqlx::Error),
}

impl Outbox {
    /// Checks that each contract is published with the same schema, and that its latest listed
    /// version is not retired.
    ///
    /// Call it at start-up, so that a deployment fails before its business transactions do. It
    /// changes nothing, and needs only the role `countersign_business`.
    /// [`Event::contract`](crate::Event::contract) returns a type's contract.
    pub async fn check_contracts(
        &self,
        database: impl PgExecutor<'_>,
        contracts: &[&Contract],
    ) -> Result<(), CheckError> {
        if contracts.is_empty() {
            let finding = "no contracts were given, so nothing would be checked; pass the contract of each event type";
            return Err(CheckError::Mismatch(finding.to_owned().into()));
        }

        let mut schemas = serde_json::Map::new();
        for contract in contracts {
            let name = format!("{}.v{}", contract.id(), contract.version());
            let schema = contract
                .schema()
                .map_err(|findings| CheckError::Mismatch(format!("{name}: {findings}").into()))?;
            schemas.insert(name, schema.json_sha256().into());
        }

        let findings: String =
            sqlx::query_scalar("SELECT countersign.check_contracts($1::text::json)")
                .bind(serde_json::Value::Object(schemas).to_string())
                .fetch_one(database)
                .await
                .map_err(CheckError::Database)?;

        // The function returns one line for each mismatch.
        let findings = Findings(findings.lines().map(str::to_owned).collect());
        if findings.0.is_empty() { Ok(()) } else { Err(CheckError::Mismatch(findings)) }
    }
}
