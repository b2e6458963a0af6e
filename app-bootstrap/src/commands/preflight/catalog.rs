//! Reports how the published catalog differs from the profile and its contract files.
//!
//! Besides failures and warnings, a finding can be `unpublished`, which the next `contracts
//! publish` corrects, or `unpublishable`, which that command refuses although a relay can run with
//! it.

use super::Findings;
use crate::commands::registry::{add_schemas, registrations};
use crate::config::{Profile, Value};
use crate::runtime::webhook::unknown;
use application_core::catalog::{Catalog, Desired, Difference, Violation, compare};
use application_core::relay::ports::PublishedContract;
use contracts::Contract;
use outbound_persistence_postgres::PostgresStore;

const PUBLISH: &str = "run `countersign contracts publish`";

pub(super) async fn check(
    profile: &Profile,
    store: &PostgresStore,
    published: &Catalog,
    findings: &mut Findings,
) {
    let contracts = published.contracts();
    check_retention(profile, &contracts, findings);

    let (files, desired) = match read_files(profile) {
        Ok(read) => read,
        Err(problems) => {
            // The destinations can still be compared.
            if let Ok(desired) = profile.desired_catalog(&[]) {
                report(&compare(&desired, published), findings);
            }
            return findings.fail("contracts", problems.0.join("; "));
        }
    };

    match desired.validate() {
        Ok(()) => {}
        // The rule would apply to an application's own outbox table that the relay has taken over.
        Err(rule @ Violation::AdoptedRule(..)) => findings.fail("append rules", rule.to_string()),
        Err(violation) => findings.unpublishable("formats", violation.to_string()),
    }

    let differences = compare(&desired, published);
    report(&differences, findings);
    check_subscriptions(profile, contracts, &files, findings);

    super::subscriptions::check(profile, store, findings).await;
    super::registry::check(profile, store, &files, findings).await;

    if files.is_empty() && published.versions.is_empty() && !profile.destinations.is_empty() {
        findings.unpublished("contracts", format!("no contracts are published; {PUBLISH}"));
    } else if !differences.iter().any(|difference| matches!(difference, Difference::New(_))) {
        findings.pass("contracts", "all are published");
    }
}

/// The files are optional: `serve` does not need them, and they may be with the appending service.
fn read_files(profile: &Profile) -> Result<(Vec<Contract>, Desired), contracts::Findings> {
    let files =
        if profile.contracts.exists() { contracts::load(&profile.contracts)? } else { Vec::new() };
    let mut desired = profile.desired_catalog(&files)?;

    // The registry check reports an unusable registry schema.
    add_schemas(&mut desired.catalog, &registrations(profile, &files).unwrap_or_default());
    Ok((files, desired))
}

/// Records each difference with its severity. Differences of the same kind share one finding.
fn report(differences: &[Difference], findings: &mut Findings) {
    let mut formats = Vec::new();
    let mut rules = Vec::new();
    let mut versions = Vec::new();

    for difference in differences {
        let text = difference.to_string();
        match difference {
            Difference::Reformatted(_) => {}
            Difference::EditedSchema(version) => findings.fail(version, text),
            Difference::EditedTerm(version, _) => findings.unpublishable(version, text),
            Difference::Unpinned(version) => findings.unpublished(version, text),
            Difference::Topic { .. } => findings.unpublished("topics", text),
            Difference::Tenants { .. } => findings.unpublished("tenants", text),
            Difference::SequenceRule(_)
            | Difference::LockRule(_)
            | Difference::ValidationRule(_) => rules.push(text),
            Difference::New(_) => versions.push(text),
            _ => formats.push(text),
        }
    }

    if !formats.is_empty() {
        findings.unpublished("formats", formats.join("; "));
    }
    for (check, names) in [("append rules", rules), ("contracts", versions)] {
        if !names.is_empty() {
            findings.unpublished(check, format!("not published: {}; {PUBLISH}", names.join(", ")));
        }
    }
}

/// Warns if events are deleted before their *requeue horizon*: the time for which they may be sent
/// again.
fn check_retention(profile: &Profile, contracts: &[PublishedContract], findings: &mut Findings) {
    let longest = contracts.iter().max_by_key(|contract| contract.requeue_horizon);
    if let Some(contract) = longest.filter(|contract| contract.requeue_horizon > profile.keep) {
        findings.warn(
            "retention.period",
            format!(
                "{} is shorter than the {} requeue horizon of {}, so delivered events are \
                 deleted while they could still be resent; raise it to the horizon",
                Value::Span(profile.keep),
                Value::Span(contract.requeue_horizon),
                contract.name
            ),
        );
    }
}

/// Checks that each subscription's contracts are published, or are about to be.
fn check_subscriptions(
    profile: &Profile,
    mut known: Vec<PublishedContract>,
    local: &[Contract],
    findings: &mut Findings,
) {
    // In the earlier stages of `countersign prepare`, the files are still to be published.
    if !findings.stage.is_last() {
        known.extend(local.iter().map(PublishedContract::from));
    }
    for subscription in &profile.subscriptions {
        if let Some(unknown) = unknown(subscription, &known) {
            findings.fail("subscriptions", unknown);
        }
    }
}
