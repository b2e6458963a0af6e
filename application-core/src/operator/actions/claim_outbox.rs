//! `outbox claim`: declares a restored or moved database the production one, and gives it
//! precedence over its copies in all its consumer groups.

use super::{Descriptor, Format, Parameter};
use domain_core::permission::Permission;

pub(super) static DESCRIPTOR: Descriptor = Descriptor {
    name: "claim_outbox",
    permissions: &[Permission::Control],
    needs_approval: true,
    route: "/database/claim",
    command: ["outbox", "claim"],
    title: "Claim this database",
    summary: "Declare a restored or moved database the production one, so that it sends and consumes, and any other copy in its consumer groups is refused",
    subject: None,
    options: &[Parameter {
        name: "lostCommits",
        cli: "--lost-commits",
        label: "Lost commits",
        help: "yes if the database has lost commits, as in a restore, or else no; needed if it has command sessions",
        format: Format::Id,
        required: false,
    }],
    success: |_, outcome| {
        let groups = outcome["groups"].as_array().map_or(0, Vec::len);
        let mut message = "This database now sends and consumes".to_owned();
        if groups > 0 {
            message += &format!(", and has precedence in its consumer groups ({groups})");
        }
        if let Some(id) = outcome["hostId"].as_str() {
            message += &format!(". Its command host is now urn:countersign:host:{id}");
        }
        if outcome["replacesInstance"] == true {
            message += AFTER_A_RESTORE;
        }
        message + "."
    },
};

const AFTER_A_RESTORE: &str = ". If it was restored from a backup, these steps of runbooks/database.md remain: \
    repeat any pause, legal hold, skip and erasure that the restore undid, unless you have; \
    start `serve` and the consumers; check `countersign reconciliation status`; \
    resend the missing events, and acknowledge the unexplained records";
