//! Compares the profile's subscriptions with those that the database has.

use super::Findings;
use crate::config::Profile;
use crate::runtime::new_subscription;
use outbound_persistence_postgres::PostgresStore;

const CHECK: &str = "subscriptions";

pub(super) async fn check(profile: &Profile, store: &PostgresStore, findings: &mut Findings) {
    for subscription in &profile.subscriptions {
        // A subscription cannot move to another topic while it has unread events in its former one.
        match store.move_obstacle(subscription.consumer.as_str(), &subscription.topic).await {
            Ok(None) => {}
            Ok(Some(obstacle)) => findings.fail(CHECK, obstacle),
            Err(error) => findings.fail(CHECK, crate::chain(&error)),
        }

        if let Err(error) = new_subscription::admit(profile, store, subscription).await {
            findings.fail(CHECK, format!("{error:#}"));
        }
    }

    for finding in new_subscription::shard_findings(profile) {
        findings.warn(finding.about.to_string(), finding.text);
    }
}
