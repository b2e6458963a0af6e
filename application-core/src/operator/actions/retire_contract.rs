//! `contracts retire`: makes later appends of a contract version fail.

use super::{Descriptor, Format, Parameter};
use domain_core::permission::Permission;

pub(super) const VERSION: Parameter = Parameter {
    name: "contract",
    cli: "NAME.vN",
    label: "Contract version",
    help: "Contract and version, such as shop.order.placed.v1",
    format: Format::Id,
    required: true,
};

pub(super) static DESCRIPTOR: Descriptor = Descriptor {
    name: "retire_contract",
    permissions: &[Permission::Control],
    needs_approval: false,
    route: "/contracts/{contract}/retire",
    command: ["contracts", "retire"],
    title: "Retire contract",
    summary: "Reject later appends of a contract version, which fails their transactions",
    subject: Some(VERSION),
    options: &[Parameter {
        name: "force",
        cli: "--force",
        label: "Force",
        help: "Retire it even if it was appended or scheduled in the last day",
        format: Format::Flag,
        required: false,
    }],
    success: |version, outcome| match outcome["lastAppended"].as_str() {
        Some(time) => format!("Retired {version}. It was last appended or scheduled {time}."),
        None => format!("Retired {version}. None of its events is stored."),
    },
};
