//! A broker that changes the spelling of its name.

use crate::receiver::Receiver;
use crate::scene::Scene;
use std::time::Duration;
use testkit::kafka::gateway::{Gateway, replace};

#[tokio::test(flavor = "multi_thread")]
async fn a_change_of_letter_case_replaces_no_client() {
    let (scene, receiver) = (Scene::ready().await, Receiver::start(Duration::ZERO));
    let gateway = Gateway::to(&scene.brokers).await;
    scene.edit(&scene.brokers, &gateway.address.to_string());
    receiver.subscribe(&scene, "billing", "");
    scene.append(0..3).await;
    let name = |host: &'static [u8]| {
        gateway.edit(move |_, response| replace(response, b"127.0.0.1", host))
    };
    name(b"localhost");
    let serving = scene.serve();
    receiver.accepts(3).await;
    // Each client checks the brokers' addresses every five seconds.
    testkit::wait::pass(Duration::from_secs(6)).await;
    let before = serving.log().len();
    name(b"LocalHost");
    testkit::wait::pass(Duration::from_secs(12)).await;
    scene.append(3..6).await;
    receiver.accepts(6).await;
    let log = serving.log().split_off(before);
    assert!(!log.contains("replacing a Kafka client") && !log.contains("partitions revoked"));
}
