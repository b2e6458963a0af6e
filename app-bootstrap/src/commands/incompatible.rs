//! Warns when `contracts lock` or `contracts publish` adds a version that `contracts check` reports
//! as incompatible.
//!
//! Invariant: a warning never fails its command.

use crate::config::Profile;
use contracts::{Contract, command};
use inbound_cli::print_stderr;
use outbound_persistence_postgres::PostgresStore;
use outbound_schema_registry::incompatibilities;
use std::collections::BTreeSet;

/// The versions in `contracts.lock`, as `NAME.vN`. The command itself reports an unreadable folder.
pub(super) fn locked(profile: &Profile) -> Vec<String> {
    let versions = command::list(&profile.contracts).unwrap_or_default().into_iter();
    let locked = versions.filter(|listed| listed.locked);
    locked.map(|listed| format!("{}.v{}", listed.name, listed.version)).collect()
}

/// Warns of each incompatible version that is not among the `earlier` ones.
/// The `store` also knows Rust consumers, and the subscriptions of other profiles.
pub(super) async fn warn(profile: &Profile, earlier: &[String], store: Option<&PostgresStore>) {
    let contracts = contracts::load(&profile.contracts).unwrap_or_default();
    let found = command::incompatible(&profile.contracts, &contracts, Some(incompatibilities));

    for (contract, verdicts) in found.unwrap_or_default() {
        let stem = contract.stem();
        if earlier.contains(&stem) {
            continue;
        }

        let names = Vec::from_iter(subscriptions(profile, contract, store).await).join(", ");
        let receivers = match names.as_str() {
            "" => "Update the topic's consumers".to_owned(),
            _ => format!(
                "These subscriptions will receive it: {names}. Update them and the topic's other consumers"
            ),
        };
        print_stderr(format_args!(
            "warning: {stem} is {}. {receivers} before you append this version",
            verdicts.join(", and ")
        ));
    }
}

async fn subscriptions(
    profile: &Profile,
    contract: &Contract,
    store: Option<&PostgresStore>,
) -> BTreeSet<String> {
    let (name, destination) = (contract.id.as_str(), contract.destination.as_str());
    let own = profile.subscriptions.iter().filter(|subscription| {
        subscription.destination == destination
            && subscription.contracts.iter().any(|wanted| wanted == name || wanted == "*")
    });
    let mut names = BTreeSet::from_iter(own.map(|subscription| subscription.consumer.to_string()));

    if let Some(store) = store {
        // A user that may only publish cannot read them.
        names.extend(store.subscribers(destination, name).await.unwrap_or_default());
    }
    names
}
