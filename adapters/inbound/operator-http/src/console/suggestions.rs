//! Offers the names that the deployment knows as choices in a form's text fields.

use super::action::{Action, Input};
use super::context::Context;
use library_operator_api::status::DeploymentStatus;
use std::collections::BTreeSet;

/// The kinds of name that a deployment knows.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Known {
    Destination,
    Subscription,
    Topic,
    Contract,
    /// A contract as `NAME.vN`.
    ContractVersion,
}

/// Fills in the suggestions of an action's fields. The form also works without them, so a status
/// that cannot be read is no error.
pub(crate) async fn add(context: &Context, action: &mut Action) {
    if !action.fields.iter().any(|field| matches!(field.input, Input::Name(_))) {
        return;
    }
    let Ok(status) = context.get::<DeploymentStatus>("/status").await else {
        return;
    };
    for field in &mut action.fields {
        if let Input::Name(known) = field.input {
            field.suggestions = names(&status, known);
        }
    }
}

fn names(status: &DeploymentStatus, known: Known) -> BTreeSet<String> {
    let subscriptions = status.subscriptions.iter();
    let contracts = status.contracts.iter();
    match known {
        Known::Destination => status.destinations.iter().map(|one| one.name.clone()).collect(),
        Known::Subscription => subscriptions.map(|one| one.name.clone()).collect(),
        Known::Topic => subscriptions.map(|one| one.topic.clone()).collect(),
        Known::Contract => contracts.map(|one| one.name.clone()).collect(),
        Known::ContractVersion => {
            contracts.map(|one| format!("{}.v{}", one.name, one.version)).collect()
        }
    }
}
