//! In production, PostgreSQL can be the broker. Each role has its own user, and both the database
//! and the receiver are reached over TLS.

use crate::deployment::Deployment;
use crate::wait_until;
use std::fs;

#[test]
fn delivers_with_a_production_profile_and_separate_users() {
    let deployment = Deployment::new("log");
    let file = deployment.path("countersign.toml");
    let profile = fs::read_to_string(&file).unwrap();

    // Replace the Kafka settings and the destination, and keep the rest of the profile.
    let (database, _) = profile.split_once("[kafka]").unwrap();
    let subscription = &profile[profile.find("[subscriptions").unwrap()..];
    let destination = "[destinations.shop-events]\nbroker = 'postgresql'\n";
    fs::write(file, [database, destination, subscription].concat()).unwrap();

    let relay = deployment.start();
    deployment.assert_delivers("order");
    wait_until("the status is healthy", || {
        let (exit_code, _) = deployment.output("status");
        exit_code == Some(0)
    });

    // The running process describes its broker as PostgreSQL in production.
    let descriptor = deployment.describe().to_string();
    assert!(descriptor.contains("postgresql-production.v1"), "{descriptor}");
    relay.stop();
}
