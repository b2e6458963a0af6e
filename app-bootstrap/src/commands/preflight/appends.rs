//! Preflight checks of the conditions that affect appends.

use super::Findings;
use application_core::health::AppendObstacle;
use application_core::jobs::ports::MaintenanceStore as _;
use outbound_persistence_postgres::PostgresStore;

pub(super) async fn check(store: &PostgresStore, findings: &mut Findings) {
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
