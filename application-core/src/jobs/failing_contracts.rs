//! Reports contracts (event types) of which a large share of events fails, as after a bad deploy.

use crate::health::{About, Finding};
use crate::operator::ports::OperatorView;
use crate::store::StoreError;
use crate::watchdog::Liveness;
use domain_core::failure::FailureClass;
use domain_core::severity::code;
use std::collections::BTreeMap;

/// One health finding for each destination (logical topic) with a failing contract. `job.call`
/// awaits a query, and shows the watchdog that the job is not hung.
pub(crate) async fn findings(
    view: &dyn OperatorView,
    job: &Liveness,
) -> Result<Vec<Finding>, StoreError> {
    let mut destinations: BTreeMap<_, Vec<String>> = BTreeMap::new();
    for failing in job.call(view.failing_contracts()).await? {
        let destination = &failing.destination;
        let contract = &failing.contract;
        let class = failing.class.unwrap_or(FailureClass::Unknown);

        let mut text = format!(
            "{} of {} recent events of {contract} failed with {class}",
            failing.failed, failing.events
        );

        // For invalid payloads, also name a field that violates the schema.
        let every_tenant = None;
        if class == FailureClass::InvalidPayload
            && let Some(field) =
                job.call(view.failing_fields(destination, contract, every_tenant)).await?.first()
        {
            text += &format!(" ({field})");
        }
        destinations.entry(failing.destination).or_default().push(text);
    }

    let findings = destinations.into_iter().map(|(destination, contracts)| Finding {
        code: code::CONTRACT_FAILING,
        about: About::Destination(destination),
        stops: &[],
        text: format!(
            "{}. They are kept, and block their aggregates. Stop any deploy that caused this, \
             then run `countersign events causes`",
            contracts.join("; ")
        ),
    });
    Ok(findings.collect())
}
