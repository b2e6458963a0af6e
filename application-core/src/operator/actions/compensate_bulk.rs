//! `bulk compensate`: previews the bulk action that re-appends invalid payloads under a newer
//! contract version, or expired events under new ids.

use super::{Descriptor, Format, Parameter};
use domain_core::permission::Permission;
use serde_json::Value;

pub(super) static DESCRIPTOR: Descriptor = Descriptor {
    name: "preview_compensation",
    permissions: &[Permission::Read, Permission::Dispose, Permission::Destroy],
    needs_approval: false,
    route: "/contracts/{contract}/compensations",
    command: ["bulk", "compensate"],
    title: "Re-append failed events",
    summary: "Preview a bulk action that re-appends a contract's invalid or expired events, in order and with new ids. Needs a second operator",
    subject: Some(Parameter {
        name: "contract",
        cli: "CONTRACT",
        label: "Contract",
        help: "Contract whose events failed with INVALID_PAYLOAD or TOO_OLD, such as shop.order.placed",
        format: Format::Text,
        required: true,
    }),
    options: &[
        Parameter {
            name: "toVersion",
            cli: "--to-version",
            label: "New version",
            help: "Required for invalid payloads: a published version that accepts them, and that every consumer handles",
            format: Format::Number,
            required: false,
        },
        Parameter {
            name: "failure",
            cli: "--failure",
            label: "Failure class",
            help: "INVALID_PAYLOAD by default. TOO_OLD selects expired events that were never sent, and keeps their versions",
            format: Format::Id,
            required: false,
        },
        Parameter {
            name: "aggregate",
            cli: "--aggregate",
            label: "Aggregate id",
            help: "Only the events of this aggregate",
            format: Format::Aggregate,
            required: false,
        },
        Parameter {
            name: "tenant",
            cli: "--tenant",
            label: "Tenant",
            help: "Only the events of this tenant",
            format: Format::Id,
            required: false,
        },
        Parameter {
            name: "before",
            cli: "--before",
            label: "Failed before",
            help: "Only the events that failed before this time",
            format: Format::Time,
            required: false,
        },
        Parameter {
            name: "canary",
            cli: "--canary",
            label: "Canary size",
            help: "Pause after this many events, so that you can check the result",
            format: Format::Number,
            required: false,
        },
        Parameter {
            name: "rate",
            cli: "--rate",
            label: "Rate limit",
            help: "Maximum events per second",
            format: Format::Number,
            required: false,
        },
    ],
    success,
};

/// Describes the preview. In the store's outcome, `scopes` counts aggregates,
/// and `waiting` the events that are blocked (parked) behind the selected ones.
fn success(contract: &str, outcome: &Value) -> String {
    let how = match outcome.get("toVersion") {
        Some(version) => format!("as version {version}"),
        None => "with their expired successors".to_owned(),
    };

    let mut lines = vec![format!(
        "Created the preview; nothing has been changed yet. \
         Events of {contract} to re-append {how}: {}. Their aggregates: {}. \
         Other events parked behind them: {}.",
        outcome["matched"], outcome["scopes"], outcome["waiting"]
    )];
    let excluded = outcome["excluded"].as_array().into_iter().flatten();
    lines.extend(excluded.filter_map(|line| Some(format!("Not selected: {}.", line.as_str()?))));

    if outcome["more"] == true {
        lines.push(
            "The preview reached its limit. Repeat it after this bulk action has finished."
                .to_owned(),
        );
    }

    lines.join("\n")
}
