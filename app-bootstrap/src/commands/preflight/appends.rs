//! Preflight checks of the rules and conditions that affect appends.

use super::Findings;
use crate::commands::append_rules;
use crate::config::Profile;
use application_core::health::AppendObstacle;
use application_core::jobs::ports::MaintenanceStore as _;
use contracts::Contract;
use outbound_persistence_postgres::PostgresStore;

pub(super) async fn check(
    profile: &Profile,
    store: &PostgresStore,
    contracts: &[Contract],
    findings: &mut Findings,
) {
    match append_rules::unpublished(profile, store, contracts).await {
        Ok(settings) if settings.is_empty() => {}
        Ok(settings) => findings.unpublished(
            "append rules",
            format!("not published: {}; run `countersign contracts publish`", settings.join(", ")),
        ),
        Err(error) => findings.fail("append rules", format!("{error:#}")),
    }

    match store.append_obstacles().await {
        // Missing contracts have a check of their own, which names them.
        Ok(obstacles) => {
            for obstacle in obstacles {
                if obstacle != AppendObstacle::NothingPublished {
                    findings.fail("appends", obstacle.finding().text);
                }
            }
        }
        Err(error) => findings.fail("appends", crate::chain(&error)),
    }
}
