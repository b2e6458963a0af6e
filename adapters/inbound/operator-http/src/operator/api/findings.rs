//! Selects the findings that are returned with the status of the outbox.

pub use library_operator_api::findings::About;
pub use library_operator_api::findings::Finding;

use application_core::debezium::cutover::Cutover;
use application_core::health;
use application_core::operator::Principal;
use application_core::status::ports::ReportedFinding;
use domain_core::severity::code;
use std::sync::Arc;

/// Returns the process's current findings.
pub type Findings = Arc<dyn Fn() -> Vec<(About, Finding)> + Send + Sync>;

/// The findings that a principal may see.
pub(crate) fn visible_to(principal: &Principal, findings: &Findings) -> Vec<Finding> {
    let visible = findings().into_iter().filter(|(about, finding)| {
        ReportedFinding::new(&finding.code, about, String::new(), 0).is_visible_to(principal)
    });
    visible.map(|(_, finding)| finding).collect()
}

/// Replaces the finding about a stalled cutover (a change of the publishing system) with the
/// current one, if any.
pub(crate) fn set_cutover(findings: &mut Vec<Finding>, cutover: Option<&Cutover>) {
    findings.retain(|finding| finding.code != code::CUTOVER_STALLED);
    findings.extend(cutover.and_then(|cutover| {
        let found = health::Finding::cutover_stalled(cutover)?;
        let about = About::Whole("outbox");
        Some(Finding::new(found.code, &about, found.text, cutover.idle_seconds))
    }));
}

/// Adds the finding that the Debezium connector may have missed events, unless this process has
/// reported it.
pub(crate) fn add_cdc_gap(findings: &mut Vec<Finding>, seconds: u64) {
    let gap = health::Finding::cdc_gap();
    if findings.iter().all(|finding| finding.code != gap.code) {
        findings.push(Finding::new(gap.code, &gap.about, gap.text, seconds));
    }
}
