//! Warns about memberships that depend on a removable user, and about the limitations of an
//! installation with a single database user.

use super::Findings;
use outbound_persistence_postgres::{Platform, PostgresStore};

pub(super) async fn check(store: &PostgresStore, platform: &Platform, findings: &mut Findings) {
    match store.membership_warning().await {
        Ok(None) => {}
        Ok(Some(warning)) => findings.warn("database roles", warning),
        Err(error) => findings.warn("database roles", crate::chain(&error)),
    }

    if platform.missing_roles.is_empty() {
        return;
    }

    findings.warn(
        "database roles",
        format!(
            "single-user installation: the server lacks {}, so applications, `serve` and \
             operators connect as the schema's owner. Each of them can read all payloads, change \
             or delete events and audit rows, and bypass two-person approval with SQL. To \
             separate them, have an administrator create the roles and run `countersign migrate` \
             again; see docs/guides/deployment.md",
            platform.missing_roles.join(", ")
        ),
    );
}
