//! When the broker's disk fills up, the relay reports the outage and is not ready. After the broker
//! restarts, it delivers every event in order, and none has failed.

use crate::account::find_violations;
use crate::app::{TestApp, eventually};
use crate::chaos::{FAILED_EVENTS, UNSENT};
use crate::evidence::{committed_events, query_number, topic_records};
use crate::server::Server;
use crate::writers::{prepare, write};

/// A file size limit fails the broker's write in mid-batch, like a full disk.
/// A broker with one log directory then exits.
#[tokio::test(flavor = "multi_thread")]
async fn reports_full_broker_and_recovers() {
    let mut broker = Server::start("kafka", &[]);
    let app = TestApp::at(broker.url().await).await;
    app.prepare();
    prepare(&app).await;

    let relay = app.serve_fast();
    let wait_for_readiness = async |ready: bool| {
        eventually("readiness has the expected value", async || {
            (app.described().first()?["ready"] == ready).then_some(())
        })
        .await;
    };
    wait_for_readiness(true).await;

    // Six writes of 1,000 events each exceed the limit of 256 KiB.
    broker.limit_files(256 * 1024);
    let mut connection = app.connect().await;
    for _ in 0..6 {
        write(&mut connection, 1_000).await;
    }
    assert!(!broker.end().await.success());

    let log = std::fs::read_to_string(broker.folder().join("log")).unwrap();
    assert!(log.contains("Error while appending records"), "{log}");
    relay.logged("BROKER_UNAVAILABLE").await;
    wait_for_readiness(false).await;
    assert!(query_number(&app, UNSENT).await > 0);

    broker.start_again().await;
    eventually("the outbox is drained", async || {
        (query_number(&app, UNSENT).await == 0).then_some(())
    })
    .await;

    wait_for_readiness(true).await;
    let events = committed_events(&app).await;
    assert_eq!(events.len(), 6_000);
    assert_eq!(find_violations(&events, &topic_records(&app).await), [""; 0]);
    assert_eq!(query_number(&app, FAILED_EVENTS).await, 0);
}
