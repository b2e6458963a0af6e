//! A subscription tolerates a broker that changes the letter case of its host name or is slow to
//! log clients in, and does not blame the database for a Kafka error. `Gateway` is a proxy that
//! edits the broker's responses.

use crate::app::TestApp;
use crate::receiver::Receiver;
use std::time::Duration;
use testkit::kafka::gateway::{Gateway, replace};

#[tokio::test(flavor = "multi_thread")]
async fn a_change_of_letter_case_replaces_no_client() {
    let (app, receiver) = (TestApp::ready().await, Receiver::start(Duration::ZERO));
    let gateway = Gateway::to(&app.brokers).await;
    app.edit(&app.brokers, &gateway.address.to_string());
    receiver.subscribe(&app, "billing", "");
    app.append(0..3).await;

    let advertise_host = |host: &'static [u8]| {
        gateway.edit(move |_, response| replace(response, b"127.0.0.1", host))
    };
    advertise_host(b"localhost");
    let serving = app.serve();
    receiver.accepts(3).await;

    // Each client checks the brokers' addresses every five seconds.
    testkit::wait::pass(Duration::from_secs(6)).await;
    let before = serving.log().len();
    advertise_host(b"LocalHost");
    testkit::wait::pass(Duration::from_secs(12)).await;
    app.append(3..6).await;
    receiver.accepts(6).await;
    let log = serving.log().split_off(before);
    assert!(!log.contains("replacing a Kafka client") && !log.contains("partitions revoked"));
}

/// A new subscription reads its group's offsets at startup, which can need several connections in
/// turn. Each login takes 3.5 seconds here. Their total must neither make that read time out, nor
/// get a client replaced before it has connected.
#[tokio::test(flavor = "multi_thread")]
async fn new_subscriptions_start_although_three_logins_exceed_the_timeout() {
    const FIND_COORDINATOR: i16 = 10;
    let app = TestApp::ready().await;

    // The profile lists one gateway and the metadata advertises another, so a client needs both.
    let advertised = Gateway::to(&app.brokers).await;
    let listed = advertised.sibling(&app.brokers).await;
    app.edit(&app.brokers, &listed.address.to_string());

    // A client closes its first connection once it has the metadata.
    // Whether this response arrives before that is a race, so drop it to force the slow case.
    listed.edit(|key, response| {
        if key == FIND_COORDINATOR {
            response.clear();
        }
    });

    // Because `audit` starts at a time, it must also look up the offsets for that time.
    let receivers =
        [("billing", ""), ("audit", "start = '2020-01-01T00:00:00Z'")].map(|(name, settings)| {
            let receiver = Receiver::start(Duration::ZERO);
            receiver.subscribe(&app, name, settings);
            receiver
        });
    app.append(0..3).await;
    for gateway in [&listed, &advertised] {
        gateway.delay_logins(Duration::from_millis(3_500));
    }

    let serving = app.serve();
    for receiver in receivers {
        receiver.accepts(3).await;
    }

    let log = serving.log();
    assert!(!log.contains("cannot read the offsets"), "{log}");
    assert!(!log.contains("replacing a Kafka client"), "{log}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_failed_offset_request_is_not_blamed_on_the_database() {
    const LIST_OFFSETS: i16 = 2;
    let (app, receiver) = (TestApp::ready().await, Receiver::start(Duration::ZERO));
    let gateway = Gateway::to(&app.brokers).await;
    app.edit(&app.brokers, &gateway.address.to_string());
    receiver.subscribe(&app, "billing", "");
    gateway.edit(|key, response| {
        if key == LIST_OFFSETS {
            response.clear();
        }
    });

    let serving = app.serve();
    serving.logged("cannot read the offsets of topic").await;
    let log = serving.log();
    assert!(!log.contains("a database request failed"), "{log}");
}
