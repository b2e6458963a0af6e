//! Checks that each *pinned* schema id, which `contracts publish` stored for a contract version,
//! still names its schema in the registry, and that no rule there changes records. The relay sends
//! the stored id also while the registry is unavailable, so an outage only warns.

use super::Findings;
use crate::brokers::registry_rules::subjects_sent_with;
use crate::commands::registry::registrations;
use crate::config::Profile;
use application_core::catalog::registry::{Rules, SchemaRegistry as _, pinned_rules};
use application_core::wire::SchemaId;
use contracts::Contract;
use outbound_persistence_postgres::PostgresStore;
use outbound_schema_registry::RegistryError;

const CHECK: &str = "schema registry";

pub(super) async fn check(
    profile: &Profile,
    store: &PostgresStore,
    local: &[Contract],
    findings: &mut Findings,
) {
    if let Err(error) = run(profile, store, local, findings).await {
        match error.downcast_ref() {
            Some(RegistryError::Unavailable(_)) => findings.warn(CHECK, format!("{error:#}")),
            _ => findings.fail(CHECK, format!("{error:#}")),
        }
    }
}

async fn run(
    profile: &Profile,
    store: &PostgresStore,
    local: &[Contract],
    findings: &mut Findings,
) -> anyhow::Result<()> {
    let registrations = registrations(profile, local)?;
    let registry = profile.registry()?;
    if registrations.is_empty() && registry.is_none() {
        return Ok(());
    }

    let mut pins = store.schema_pins().await?;
    let Some(registry) = registry else {
        return Ok(());
    };

    // Removing a version's files ends the check of its schema.
    // A relay without any files checks all.
    if !local.is_empty() {
        pins = registrations
            .iter()
            .filter_map(|registration| registration.pin_in(&pins).cloned())
            .collect();
    }

    // A profile that only reads has no pins, so any id tests its address and login.
    if pins.is_empty()
        && let Err(error) = registry.by_id(SchemaId::Number(0), None).await
        && !matches!(error, RegistryError::NotFound)
    {
        return Err(error.into());
    }

    let mut problems = Vec::new();
    for pin in &pins {
        let (name, version) = &pin.contract;
        match pinned_rules(&registry, pin).await? {
            None => problems.push(format!(
                "id {} no longer names the schema of {name}.v{version}, \
                 so consumers cannot read its events; restore the schema under that id, \
                 or publish a new contract version and remove this one's files",
                pin.id
            )),
            Some(Rules { transforming: Some(rules), .. }) => problems.push(format!(
                "the schema of {name}.v{version} has {rules}, which the relay does not run, \
                 so its events are sent in clear text; disable the rule, \
                 or serialize the events in the application and remove this version's files"
            )),
            Some(Rules { all: Some(rules), .. }) => findings.warn(
                CHECK,
                format!(
                    "the schema of {name}.v{version} has {rules}, which the relay does not run, \
                     so its events are sent unchecked; \
                     serialize them in the application instead"
                ),
            ),
            Some(_) => {}
        }
    }

    // A rule that is added later comes as a new version of the subject, which the relay watches.
    for subject in subjects_sent_with(profile, store).await?.into_keys() {
        let rules = registry.latest_rules(&subject).await?;
        let Some(names) = rules.transforming.as_ref().or(rules.all.as_ref()) else {
            continue;
        };

        let fact = format!(
            "the latest version of subject {subject} has {names}, which the relay does not run"
        );
        if rules.transforming.is_none() {
            findings.warn(CHECK, format!("{fact}, so its events are sent unchecked"));
        } else if pins.iter().any(|pin| pin.schema.subject.as_ref() == Some(&subject)) {
            problems.push(format!(
                "{fact}, so it stalls the destination; disable the rule, or add \
                 \"{subject}/RULE\" to registry.ignored-rules if events may be sent without it"
            ));
        } else {
            // The profile no longer uses the subject, and a failure would prevent its publication.
            let remedy = "retire the subject's contract versions, or publish another format";
            findings.warn(CHECK, format!("{fact}, so it stalls the destination; {remedy}"));
        }
    }

    findings.record(CHECK, "reachable, with every pinned schema", &problems);
    Ok(())
}
