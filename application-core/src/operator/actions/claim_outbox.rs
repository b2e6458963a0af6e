//! `outbox claim`: gives this database precedence over its copies in all its consumer groups.

use super::Descriptor;
use domain_core::permission::Permission;

pub(super) static DESCRIPTOR: Descriptor = Descriptor {
    name: "claim_outbox",
    permissions: &[Permission::Control],
    needs_approval: true,
    route: "/database/claim",
    command: ["outbox", "claim"],
    title: "Claim consumer groups",
    summary: "Declare this database the production one, so that any other copy in its consumer groups is refused instead",
    subject: None,
    options: &[],
    success: |_, outcome| {
        let groups = outcome["groups"].as_array().map_or(0, Vec::len);
        format!(
            "this database now has precedence in its consumer groups ({groups}); other copies are refused"
        )
    },
};
