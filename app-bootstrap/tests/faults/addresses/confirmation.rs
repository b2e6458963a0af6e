//! How a client finds out that a leader's address belongs to another cluster.

use super::network::{Fault, Network};
use crate::scene::LIMIT;
use crate::server::Server;
use library_kafka::{Connection, WatchedConsumer};
use rdkafka::consumer::Consumer as _;
use testkit::kafka::brokers::{Brokers, Door};
use testkit::kafka::topic::Topic;

#[tokio::test(flavor = "multi_thread")]
async fn checks_a_leader_that_gets_none_of_the_clients_metadata_requests() {
    let other = Server::other_kafka();
    let (brokers, _turn) = Brokers::exclusive().await;
    let brokers = brokers.addresses(Door::Plain);
    let topic = format!("confirmation-{}", std::process::id());
    Topic::new(&brokers.join(","), &topic).create(3, &[]).await;
    let mut network = Network::new(brokers, other).await;
    Topic::new(&network.other.url().await, &topic)
        .create(3, &[])
        .await;

    let connection = Connection::plaintext(&[&network.listed().to_string()]);
    let client = WatchedConsumer::new(&connection, &connection.client_config()).unwrap();
    client.fetch_watermarks(&topic, 0, LIMIT).unwrap();
    let metadata = client.fetch_metadata(Some(&topic), LIMIT).unwrap();
    let partitions = metadata.topics()[0].partitions();
    let leader = partitions
        .iter()
        .find(|one| one.id() == 1)
        .unwrap()
        .leader();
    network
        .begin(Fault::OtherCluster, leader.try_into().unwrap())
        .await;

    // The first partition's leader is now the most recently used broker.
    client.fetch_watermarks(&topic, 0, LIMIT).unwrap();
    client.verify(&topic, &[0, 2]).unwrap();
    let failure = client.verify(&topic, &[1]).unwrap_err();
    assert!(
        failure.reason.contains("another Kafka cluster"),
        "{failure:?}"
    );
}
