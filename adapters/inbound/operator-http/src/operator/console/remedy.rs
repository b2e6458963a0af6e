//! A notice for invalid or expired events: it offers to append them again as new events instead of
//! skipping them.

use crate::console::context::Params;
use application_core::operator::Principal;
use domain_core::failure::FailureClass;
use domain_core::permission::Permission;
use maud::{Html, html};

/// A notice that links to a bulk *compensation*, which replaces a contract's failed events with new
/// ones. The link keeps the list's `filter`. `failure` has the form `CLASS: reason`, and the result
/// is `None` if a compensation does not suit that class.
pub(super) fn keep_events(
    principal: &Principal,
    filter: &Params,
    contract: &str,
    failure: Option<&str>,
) -> Option<Html> {
    let class = FailureClass::from_name(failure?.split(':').next()?)?;
    let first_step = match class {
        FailureClass::InvalidPayload => {
            "publish a contract version that accepts their payloads, then "
        }
        FailureClass::TooOld => "requeue them, or once their requeue horizon has passed, ",
        _ => return None,
    };

    let query = filter.only(&["aggregate", "tenant", "before"]);
    let query = query.with("contract", Some(contract)).with("failure", Some(class.as_str()));
    let form = format!("/console/actions/preview_compensation?{}", query.query());

    Some(html! {
        p.notice {
            strong { "To keep the events of " (contract) ": " } (first_step)
            @if principal.may(Permission::Destroy) && !principal.is_limited() {
                a href=(form) { "re-append them in order" } "."
            } @else {
                "ask an operator with unrestricted roles to re-append them in order."
            }
        }
    })
}
