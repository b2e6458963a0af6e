//! `contracts unretire`: accepts appends of a retired contract version again.

use super::Descriptor;
use domain_core::permission::Permission;

pub(super) static DESCRIPTOR: Descriptor = Descriptor {
    name: "unretire_contract",
    permissions: &[Permission::Control],
    needs_approval: false,
    route: "/contracts/{contract}/unretire",
    command: ["contracts", "unretire"],
    title: "Unretire contract",
    summary: "Accept appends of a retired contract version again",
    subject: Some(super::retire_contract::VERSION),
    options: &[],
    success: |version, _| format!("Appends of {version} are accepted again."),
};
