//! Checks that apply to all operator actions. A `Descriptor` declares an action's audit name, API
//! route, CLI command and parameters, and an `Invocation` is a validated request for one.

use super::*;
use crate::operator::ports::ActionContext;
use domain_core::identity::CommandName;
use std::collections::BTreeSet;

#[test]
fn descriptors_are_consistent_and_distinct() {
    let mut spellings = BTreeSet::new();
    for descriptor in ActionKind::ALL.iter().map(|kind| kind.descriptor()) {
        let Descriptor { name, route, .. } = *descriptor;
        CommandName::parse(name).unwrap();
        assert!(!descriptor.permissions.is_empty(), "{name}");

        // A route has a `{placeholder}` exactly if the action has a subject, which fills it.
        assert!(route.starts_with('/'), "{name}");
        assert_eq!(route.contains('{'), descriptor.subject.is_some(), "{name}");
        assert!(!descriptor.path("x").contains('{'), "{name}");
        assert!(descriptor.subject.iter().all(|subject| subject.required), "{name}");

        // The request body or the console form already has these names.
        let mut names =
            BTreeSet::from(["reason", "reasonCode", "reference", "approval", "key", "seen"]);
        let mut parameters = descriptor.subject.iter().chain(descriptor.options);
        assert!(parameters.all(|parameter| names.insert(parameter.name)), "{name}");
        assert!(
            descriptor.options.iter().all(|parameter| parameter.cli.starts_with("--")),
            "{name}"
        );

        // No two actions share an audit name, a route or a CLI command.
        for spelling in [name, route, &descriptor.command.join(" ")] {
            assert!(spellings.insert(spelling.to_owned()), "{spelling}");
        }
    }
}

/// A repeated request is recognized by its stored bytes, so these actions must keep the form in
/// which earlier releases stored them: the name, the subject and an empty object of arguments.
#[test]
fn stores_the_released_request_bytes() {
    let context = ActionContext {
        operator: "ada".parse().unwrap(),
        permission: "outbox:control",
        reason_code: "OPERATOR".parse().unwrap(),
        reason: "moved".parse().unwrap(),
        reference: "INC-1".parse().unwrap(),
        approval: None,
    };

    let id = "key".parse().unwrap();
    for (kind, name) in [
        (ActionKind::ResetSubscription, "reset_subscription"),
        (ActionKind::ForceHandover, "force_handover"),
    ] {
        let invocation = Invocation::new(kind, |_| Some("shop")).unwrap();
        let released = context.command(&id, name.parse().unwrap(), "shop", &serde_json::json!({}));
        assert_eq!(invocation.command(&id, &context), released);
    }
}

#[test]
fn rejects_a_missing_or_malformed_argument() {
    // A destination's name cannot be empty or have capital letters.
    for value in [None, Some(""), Some("Shop")] {
        let error = Invocation::new(ActionKind::ForceHandover, |_| value).unwrap_err();
        assert_eq!(
            error.to_string(),
            "destination: must be the name of a destination, such as shop-events"
        );
    }
}
