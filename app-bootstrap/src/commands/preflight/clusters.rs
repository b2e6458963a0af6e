//! Compares the profile's Kafka cluster id with the one that the database has recorded for each
//! destination, so that two relays do not split a destination's events between clusters.

use super::Findings;
use crate::config::Profile;
use crate::runtime::database::{self, DATABASE};
use application_core::relay::ports::Routes;

pub(super) async fn check(profile: &Profile, routes: &Routes, findings: &mut Findings) {
    // Other checks report brokers or a database that do not answer.
    let (Some(own), Ok(store)) =
        (&routes.cluster_id, database::open(profile, DATABASE, &profile.database))
    else {
        return;
    };

    for recorded in store.destination_clusters().await.unwrap_or_default() {
        let destination = &recorded.destination;
        let active = &recorded.cluster_id;
        if active == own || !routes.destinations.keys().any(|entry| entry.as_str() == destination) {
            continue;
        }

        let subject = format!("cluster of {destination}");
        let difference =
            format!("it is served on cluster {active}, but kafka.brokers leads to cluster {own}");

        if recorded.refused_cluster_ids.contains(own) {
            let remedy = format!(
                "correct the profile, or run `countersign outbox accept-cluster {destination} --cluster-id={own}`"
            );
            findings.fail(subject, format!("{difference}, which was refused; {remedy}"));
        } else {
            let effect = "`serve` moves the destination to it if no other relay is running, and is refused otherwise";
            findings.warn(subject, format!("{difference}; {effect}"));
        }
    }
}
