//! A destination is served on one Kafka cluster at a time. A relay on another cluster is refused
//! while the first is in use, until an operator accepts it. `Worker::renew` returns how many of the
//! six lanes the worker owns, and its problems.
//!
//! `Worker::new(&app, 1, "a")` simulates `worker-1` on the cluster `a`.

use super::workers::{Worker, await_readiness, copy_with, execute, use_documented_roles};
use crate::app::{TestApp, eventually};
use application_core::relay::ports::RouteProblemKind;
use testkit::server::Server;
use testkit::service::billing::{
    REASON, audit_details, await_row_count, query_column, run_audited,
};

const MAIN_PROFILE: &str = "countersign.toml";
const OTHER_PROFILE: &str = "other.toml";
const READY: bool = true;
const NOT_READY: bool = false;
const OTHER_CLUSTER: &str = "b3RoZXItY2x1c3Rlci1pZA";

/// The result of a renewal on the cluster `own`, while the destination is served on `active`.
fn refused(active: &str, own: &str) -> (usize, Vec<RouteProblemKind>) {
    let (active, own) = (active.to_owned(), own.to_owned());
    (0, vec![RouteProblemKind::ClusterRefused { active, own }])
}

async fn expire_lease(app: &TestApp, worker: &str) {
    let expire = format!(
        "UPDATE countersign.outbox_worker SET lease_until = now() WHERE worker = '{worker}'"
    );
    execute(app, &expire).await;
}

/// Waits until a relay has renewed its lease, and so has had the chance to take lanes.
async fn await_next_renewal(app: &TestApp) {
    let query = "SELECT max(lease_until)::text FROM countersign.outbox_worker";
    let before = query_column(app, query).await;
    eventually("a lease renewal", async || {
        (query_column(app, query).await != before).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn refuses_a_second_cluster_until_an_operator_accepts_it() {
    // The arguments are a topic to create (none), the node id, the controller's port (the default)
    // and the cluster id.
    let mut second = Server::start("kafka", &["", "1", "", OTHER_CLUSTER]);
    let mut app = TestApp::ready().await;
    use_documented_roles(&app).await;
    let serve = |app: &TestApp, profile| app.serve_with(profile, &[TestApp::SHORT_INTERVALS]);
    let relay = serve(&app, MAIN_PROFILE);
    await_readiness(&app, MAIN_PROFILE, READY, &[]).await;
    await_row_count(&app, "outbox_cluster", 1).await;

    // Write a profile for the second cluster, and create the topic there.
    let second_brokers = second.url().await;
    copy_with(&app, MAIN_PROFILE, OTHER_PROFILE, &[(&app.brokers, &second_brokers)]);
    let first_brokers = std::mem::replace(&mut app.brokers, second_brokers.clone());
    app.create_topic(&app.topic, 6).await;
    app.brokers = first_brokers;

    // The second cluster's relay is refused, and the first delivers every event.
    let _other = serve(&app, OTHER_PROFILE);
    await_row_count(&app, "outbox_audit WHERE act = 'refuse_cluster'", 1).await;
    app.append(0..120).await;
    assert_eq!(app.records(120).await.len(), 120);

    let reasons = await_readiness(&app, OTHER_PROFILE, NOT_READY, &["CLUSTER_CHANGED"]).await;
    let accept = format!("outbox accept-cluster shop-events --cluster-id={OTHER_CLUSTER}");
    assert!(reasons[0]["text"].as_str().unwrap().contains(&accept), "{reasons:?}");

    await_readiness(&app, MAIN_PROFILE, READY, &[]).await;
    let preflight = app.output(&["--profile", OTHER_PROFILE, "preflight"]);
    let report = String::from_utf8(preflight.stdout).unwrap();
    assert!(!preflight.status.success() && report.contains("! cluster of shop-events"), "{report}");

    // The refusal outlasts the first relay.
    assert_eq!(relay.stop().await, Some(0));
    app.append(120..130).await;
    await_next_renewal(&app).await;
    await_row_count(&app, "outbox_lane WHERE owner IS NULL", 6).await;
    await_row_count(&app, "outbox_waiting", 10).await;
    await_row_count(&app, "outbox_topic", 1).await;

    // Only a cluster that was refused can be accepted. It then gets the ten pending events.
    let typo = ["outbox", "accept-cluster", "shop-events", "--cluster-id=typo"];
    let typo = app.output(&[typo, REASON].concat());
    let error = String::from_utf8(typo.stderr).unwrap();
    assert!(!typo.status.success() && error.contains("has not been refused"), "{error}");

    run_audited(&app, &accept);
    app.brokers = second_brokers;
    assert_eq!(app.records(10).await.len(), 10);

    await_readiness(&app, OTHER_PROFILE, READY, &[]).await;
    assert_eq!(audit_details(&app, "accept_cluster").await[0]["clusterId"], OTHER_CLUSTER);
    assert_eq!(audit_details(&app, "refuse_cluster").await.len(), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn admits_one_of_two_clusters_that_start_at_once() {
    let app = TestApp::ready().await;
    for round in 0..10 {
        let (a, b) = (Worker::new(&app, 1, "a"), Worker::new(&app, 2, "b"));
        let ((lanes_a, _), (lanes_b, _)) = tokio::join!(a.renew(), b.renew());
        assert!(
            matches!((lanes_a, lanes_b), (6, 0) | (0, 6)),
            "round {round}: {lanes_a} and {lanes_b} lanes"
        );

        execute(&app, "DELETE FROM countersign.outbox_worker").await;
        // Every other round starts with a recorded cluster.
        let reset = match round % 2 {
            0 => "UPDATE countersign.outbox_cluster SET refused_cluster_ids = '{}'",
            _ => "DELETE FROM countersign.outbox_cluster",
        };
        execute(&app, reset).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn audits_and_reports_a_change_of_cluster_after_the_old_relay_is_killed() {
    let app = TestApp::ready().await;
    let (old, new) = (Worker::new(&app, 1, "a"), Worker::new(&app, 2, "b"));
    assert_eq!(old.renew().await, (6, vec![]));

    // A lease that is never renewed delays the new cluster, but does not refuse it for good.
    for _ in 0..2 {
        assert_eq!(new.renew().await, refused("a", "b"));
    }

    expire_lease(&app, "worker-1").await;
    let (active, previous) = ("b".to_owned(), "a".to_owned());
    assert_eq!(new.renew().await, (6, vec![RouteProblemKind::ClusterChanged { active, previous }]));

    let changes = audit_details(&app, "change_cluster").await;
    assert_eq!(changes.len(), 1);
    assert_eq!([&changes[0]["recordedClusterId"], &changes[0]["clusterId"]], ["a", "b"]);

    run_audited(&app, "outbox accept-cluster shop-events --cluster-id=b");
    assert_eq!(new.renew().await, (6, vec![]));
}

#[tokio::test(flavor = "multi_thread")]
async fn accepting_a_cluster_takes_the_lanes_from_the_previous_one() {
    let app = TestApp::ready().await;
    let (old, new) = (Worker::new(&app, 1, "a"), Worker::new(&app, 2, "b"));
    for _ in 0..2 {
        assert_eq!(old.renew().await, (6, vec![]));
        assert_eq!(new.renew().await, refused("a", "b"));
    }

    run_audited(&app, "outbox accept-cluster shop-events --cluster-id=b");
    await_row_count(&app, "outbox_lane WHERE owner IS NULL", 6).await;
    // No worker serves the new cluster yet, and the destination still does not move back.
    assert_eq!(old.renew().await, refused("b", "a"));
    assert_eq!(new.renew().await, (6, vec![]));
}
