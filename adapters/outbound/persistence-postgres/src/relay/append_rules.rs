//! The optional rules that `append` enforces for a contract version or a destination.

use crate::PostgresStore;
use application_core::store::StoreError;
use std::collections::BTreeMap;

/// Which appends are rejected or wait. Publishing leaves an absent contract or destination as it is.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct AppendRules {
    /// By contract id and version, whether an append needs an explicit sequence.
    pub requires_sequence: BTreeMap<(String, u32), bool>,
    /// By contract id and version, whether an append locks its aggregate.
    pub locks_aggregates: BTreeMap<(String, u32), bool>,
    /// By destination, whether an append needs the hash of the schema that validated its payload.
    pub requires_validation: BTreeMap<String, bool>,
}

impl PostgresStore {
    /// The published rules.
    #[doc(hidden)]
    pub async fn append_rules(&self) -> Result<AppendRules, StoreError> {
        self.run(async |mut tx| {
            let mut rules = AppendRules::default();
            let contracts = "SELECT contract_id, payload_version, requires_sequence, locks_aggregates \
                             FROM countersign.outbox_route";
            for (id, version, required, locks) in tx.all(sqlx::query(contracts)).await? {
                let contract: (String, _) = (id, i32::unsigned_abs(version));
                rules.locks_aggregates.insert(contract.clone(), locks);
                rules.requires_sequence.insert(contract, required);
            }

            let destinations = "SELECT destination, requires_validation \
                                FROM countersign.outbox_destination";
            let rows = tx.fetch_and_commit(sqlx::query(destinations)).await?;
            rules.requires_validation = BTreeMap::from_iter(rows.all()?);
            Ok(rules)
        })
        .await
    }

    /// Sets the rules of published contracts and destinations, and audits each change.
    #[doc(hidden)]
    pub(crate) async fn publish_append_rules(&self, rules: &AppendRules) -> Result<(), StoreError> {
        let published = self.append_rules().await?;
        self.run(async |mut tx| {
            for (name, required) in &rules.requires_validation {
                if published.requires_validation.get(name) != Some(required) {
                    let set = sqlx::query("SELECT countersign.require_validation($1, $2)");
                    tx.execute(set.bind(name).bind(required)).await?;
                }
            }

            for (contract @ (id, version), required) in &rules.requires_sequence {
                if published.requires_sequence.get(contract) != Some(required) {
                    let set = sqlx::query("SELECT countersign.require_sequence($1, $2, $3)");
                    tx.execute(set.bind(id).bind(version.cast_signed()).bind(required)).await?;
                }
            }

            for (contract @ (id, version), locks) in &rules.locks_aggregates {
                if published.locks_aggregates.get(contract) != Some(locks) {
                    let set = sqlx::query("SELECT countersign.set_aggregate_lock($1, $2, $3)");
                    tx.execute(set.bind(id).bind(version.cast_signed()).bind(locks)).await?;
                }
            }
            tx.commit().await
        })
        .await
    }
}
