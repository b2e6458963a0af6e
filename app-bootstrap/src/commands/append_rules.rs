//! Reads the optional rules that `append` enforces: a contract can require a sequence, and a
//! destination can require that a client has validated the payload.

use crate::config::{Profile, keys};
use application_core::debezium::adopt::CONTRACT_PREFIX;
use contracts::Contract;
use outbound_persistence_postgres::{AppendRules, PostgresStore};
use std::collections::BTreeMap;

/// The rules of the profile's destinations and of `contracts`.
pub(super) fn configured(profile: &Profile, contracts: &[Contract]) -> anyhow::Result<AppendRules> {
    let refuses =
        |id: &str| profile.find(keys::DESTINATION_UNVALIDATED_PAYLOADS.of(id)) == Some("refuse");
    let destinations = profile.destinations.iter().map(|destination| destination.id.as_str());
    let rules = AppendRules {
        requires_sequence: contracts::required_sequences(&profile.contracts, contracts)?,
        requires_validation: destinations.map(|id| (id.to_owned(), refuses(id))).collect(),
    };

    for one in contracts.iter().filter(|contract| contract.id.as_str().starts_with(CONTRACT_PREFIX))
    {
        let key = (one.id.to_string(), one.version.value());
        let destination = &one.destination;
        anyhow::ensure!(
            rules.requires_sequence.get(&key) != Some(&true) && !refuses(destination.as_str()),
            "{} belongs to an adopted table, whose rows have no sequence and no schema hash, so all of them would be \
             quarantined; remove `sequence` from its file and destinations.{destination}.unvalidated-payloads from the \
             profile",
            one.stem()
        );
    }
    Ok(rules)
}

/// Names each setting that differs from the published rule, which `append` enforces.
pub(super) async fn unpublished(
    profile: &Profile,
    store: &PostgresStore,
    contracts: &[Contract],
) -> anyhow::Result<Vec<String>> {
    let configured = configured(profile, contracts)?;
    let published = store.append_rules().await?;
    let sequences = changed(&configured.requires_sequence, &published.requires_sequence)
        .map(|(id, version)| format!("`sequence` of {id}.v{version}"));
    let validations = changed(&configured.requires_validation, &published.requires_validation)
        .map(|id| format!("destinations.{id}.unvalidated-payloads"));
    Ok(sequences.chain(validations).collect())
}

/// The keys that both maps have, with different values.
fn changed<'a, K: Ord>(
    configured: &'a BTreeMap<K, bool>,
    published: &'a BTreeMap<K, bool>,
) -> impl Iterator<Item = &'a K> {
    let differs =
        move |key: &&K| published.get(*key).is_some_and(|value| *value != configured[*key]);
    configured.keys().filter(differs)
}
