//! Checks that a detached copy's profile names no topic of its original.

use super::Findings;
use crate::config::Profile;
use crate::runtime::database::{self, DATABASE};
use application_core::copies::ORIGINAL_TOPIC;
use std::collections::BTreeSet;

pub(super) async fn check(profile: &Profile, cluster_id: Option<&str>, findings: &mut Findings) {
    // Other checks report a database that does not answer, or that is not migrated.
    let Ok(store) = database::open(profile, DATABASE, &profile.database) else {
        return;
    };

    let written = profile.destinations.iter().map(|destination| &destination.topic);
    let read = profile.subscriptions.iter().map(|subscription| &subscription.topic);
    for topic in BTreeSet::from_iter(written.chain(read)) {
        match store.is_original_topic(topic, cluster_id).await {
            Ok(true) => findings.fail("database copy", format!("topic {topic} {ORIGINAL_TOPIC}")),
            Ok(false) => {}
            Err(_) => return,
        }
    }
}
