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
        assert!(route.starts_with('/'), "{name}");
        assert_eq!(route.contains('{'), descriptor.subject.is_some(), "{name}");
        assert!(!descriptor.path("x").contains('{'), "{name}");
        assert!(descriptor.subject.iter().all(|subject| subject.required), "{name}");

        // The request body or the console form already has these names.
        let mut names =
            BTreeSet::from(["reason", "reasonCode", "reference", "approval", "key", "seen"]);
        let mut parameters = descriptor.subject.iter().chain(descriptor.options);
        assert!(parameters.all(|one| names.insert(one.name)), "{name}");
        assert!(descriptor.options.iter().all(|one| one.cli.starts_with("--")), "{name}");

        for spelling in [name, route, &descriptor.command.join(" ")] {
            assert!(spellings.insert(spelling.to_owned()), "{spelling}");
        }
    }
}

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
    for value in [None, Some(""), Some("Shop")] {
        let error = Invocation::new(ActionKind::ForceHandover, |_| value).unwrap_err();
        assert_eq!(
            error.to_string(),
            "destination: must be the name of a destination, such as shop-events"
        );
    }
}
