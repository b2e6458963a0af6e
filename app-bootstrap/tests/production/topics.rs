//! The relay compresses with the configured codec, and reports a broker quota as throttling and not
//! as an outage. Topic settings that the profile declares count only if the broker does not report
//! them.

use crate::deployment::Deployment;
use crate::services::BROKER;
use crate::wait_until;

#[test]
fn compresses_with_each_codec() {
    let deployment = Deployment::new("codecs");
    deployment.run("contracts publish");
    for codec in ["none", "gzip", "snappy", "lz4", "zstd"] {
        deployment.configure(&format!("{}compression = '{codec}'", deployment.plain("plain")), "");
        let relay = deployment.serve();
        deployment.assert_delivers(codec);
        relay.stop();
    }

    let mut codecs = BROKER.batch_codecs(deployment.name);
    codecs.dedup();
    // Kafka numbers the codecs in the order of the list above.
    assert_eq!(codecs, [0, 1, 2, 3, 4]);
}

#[test]
fn declared_settings_replace_only_unreported_ones() {
    const DECLARED: &str = "[destinations.shop-events.declared]\nmin.insync.replicas = 1\ncleanup.policy = 'delete'\n\
                            unclean.leader.election.enable = false\nmax.message.bytes = 1048588\nretention.ms = 86400000";
    let deployment = Deployment::new("declared");
    let proxy = BROKER.without_describe_configs();

    // Point the destination at a compacted topic. The broker's report overrides the declaration.
    BROKER.create_topic("compacted", "compact");
    deployment.configure(&deployment.plain("plain"), DECLARED);
    deployment.edit_profile("'declared'", "'compacted'");
    deployment.assert_preflight_reports(&["cleanup.policy is compact"]);

    // The proxy that hides the settings cannot use TLS, which production requires.
    let configure = |declared| {
        deployment.configure(&format!("brokers = ['{}']", proxy), declared);
        deployment.edit_profile("'production'", "'development'");
    };
    configure("");
    deployment.assert_preflight_reports(&["do not report", "min.insync.replicas"]);
    configure(DECLARED);

    let relay = deployment.start();
    deployment.assert_delivers("order");
    assert_eq!(
        deployment.describe()["unverifiedTopicSettings"]["declared"]["cleanup.policy"],
        "delete"
    );
    assert!(!relay.log().contains("does not report retention.ms"));

    relay.stop();
}

#[test]
fn reports_quota_as_throttled() {
    let deployment = Deployment::new("quota");
    deployment.configure(&deployment.plain("limited"), "");
    let relay = deployment.start();
    deployment.assert_delivers("before");
    let low_bytes_per_second = 1_024;
    BROKER.set_quota("limited", low_bytes_per_second);

    // The broker accepts this batch, then ignores the connection for longer than a request may
    // take.
    deployment.append("burst", 100);
    relay.await_log(&["THROTTLED", "producer"]);

    // The subscription `billing` has the same user, so it is throttled too.
    let throttled_from = relay.log().len();
    deployment.append("delayed", 1);
    relay.await_log(&["THROTTLED", "billing"]);
    wait_until("the broker acknowledged every event", || {
        // Five events before the quota, the burst of 100 and the delayed one.
        deployment.describe()["recorded"].as_u64() >= Some(106)
    });

    let log = relay.log();
    for outage in ["BROKER_UNAVAILABLE", "DEADLINE_EXCEEDED", "SILENT"] {
        assert!(!log[throttled_from..].contains(outage), "{outage}");
    }

    let practically_unlimited = u32::MAX >> 1;
    BROKER.set_quota("limited", practically_unlimited);
    deployment.await_received("burst", 100);
    deployment.await_received("delayed", 1);
    wait_until("the relay is ready", || deployment.describe()["ready"] == true);
    relay.stop();
}
