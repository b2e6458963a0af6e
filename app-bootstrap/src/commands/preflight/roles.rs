//! Checks that the roles let nobody into another outbox. Warns about memberships that depend on a
//! removable user, and about the limitations of an installation with a single database user.

use super::Findings;
use crate::config::Profile;
use crate::runtime::database::open_for_operators;
use crate::runtime::exposure;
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

pub(super) async fn check_exposure(
    profile: &Profile,
    store: &PostgresStore,
    findings: &mut Findings,
) {
    // The check of the operators' URL reports one that is not usable.
    let operators = open_for_operators(profile).ok();
    match exposure::find(store, operators.as_ref()).await {
        Ok(None) => {}
        Ok(Some(exposure)) => findings.fail("database access", exposure),
        Err(error) => findings.fail("database access", crate::chain(&error)),
    }
}
