//! Reports an *exposure*: database users that can reach another outbox on the same PostgreSQL
//! server, because roles are server-wide. Delivery is unaffected, so it continues.

use super::Runtime;
use super::database::Stores;
use super::intervals::IntervalTimer;
use crate::config::Profile;
use application_core::clock::Timer as _;
use application_core::health::{About, Finding};
use application_core::store::StoreError;
use domain_core::severity::code;
use outbound_persistence_postgres::PostgresStore;
use std::time::Duration;

const JOB: &str = "database access check";
const INTERVAL: Duration = Duration::from_secs(60);

/// Describes the exposure and its remedy, if there is one. The remedy leaves the users of `relay`
/// and `operators` their access to this database.
pub(crate) async fn find(
    relay: &PostgresStore,
    operators: Option<&PostgresStore>,
) -> Result<Option<String>, StoreError> {
    let Some(mut exposure) = relay.exposure().await? else {
        return Ok(None);
    };

    if let Some(operators) = operators
        && let Some(user) = operators.quoted_user().await
    {
        exposure.keep_access(&user);
    }
    Ok(Some(format!(
        "{exposure}\nIf these databases share their users on purpose, set postgres.shared-users = true instead"
    )))
}

/// Starts the check, if the profile calls for it.
pub(crate) fn spawn(runtime: &mut Runtime, profile: &Profile, stores: &Stores) {
    if !profile.postgres.requires_own_users {
        return;
    }

    let health = runtime.health.clone();
    let stores = stores.clone();
    runtime.supervisor.spawn_background(JOB, async move {
        let job = health.job(JOB, None);
        loop {
            // `job.check` reports a database error, after which the last finding stays.
            if let Some(found) = job.check(find(&stores.relay, Some(&stores.operators)).await) {
                let finding = found.map(|text| Finding {
                    code: code::OUTBOX_EXPOSED,
                    about: About::Whole("database"),
                    // The process stays ready.
                    stops: &[],
                    text,
                });
                health.set_findings(JOB, Vec::from_iter(finding));
            }
            IntervalTimer.sleep(INTERVAL).await;
        }
    });
}
