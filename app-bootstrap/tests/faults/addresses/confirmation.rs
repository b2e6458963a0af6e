//! A Kafka client must notice when another cluster answers at a partition leader's address, even if
//! none of its metadata requests goes there. Proxies in front of three brokers redirect one
//! leader's address, and `WatchedConsumer::verify` must then fail.

use super::network::{Fault, Network};
use crate::app::{LIMIT, eventually};
use crate::server::Server;
use library_kafka::{ClientWatch, Connection, WatchedConsumer};
use rdkafka::consumer::{BaseConsumer, Consumer as _};
use std::time::Instant;
use testkit::kafka::brokers::{Brokers, Listener};
use testkit::kafka::topic::Topic;

#[tokio::test(flavor = "multi_thread")]
async fn distrusts_another_cluster_that_gets_no_metadata_request() {
    // Both clusters get a topic of the same name, with three partitions.
    let other = Server::other_kafka();
    let (brokers, _lock) = Brokers::exclusive().await;
    let brokers = brokers.addresses(Listener::Plain);
    let topic = format!("confirmation-{}", std::process::id());
    Topic::new(&brokers.join(","), &topic).create(3, &[]).await;
    let mut network = Network::new(brokers, other).await;
    Topic::new(&network.other.url().await, &topic).create(3, &[]).await;

    let connection = Connection::plaintext(&[&network.listed().to_string()]);
    let ask_leader =
        |client: &WatchedConsumer, partition| client.fetch_watermarks(&topic, partition, LIMIT);
    // One client each is verified during, after and before the fault, which hits the leader of
    // partition 1. So far, each has talked only to the leader of partition 0.
    let [checked_during, checked_after, checked_before] = [(); 3].map(|()| {
        let client =
            WatchedConsumer::new(&connection, &library_kafka::client_config(&connection)).unwrap();
        ask_leader(&client, 0).unwrap();
        client
    });

    // A plain client, to which a `ClientWatch` is applied only during the fault.
    let unchecked: BaseConsumer = library_kafka::client_config(&connection).create().unwrap();
    unchecked.fetch_watermarks(&topic, 0, LIMIT).unwrap();

    // `verify` checks which cluster the leaders of these partitions belong to.
    let assert_distrusted = |client: &WatchedConsumer| {
        let reason = client.verify(&topic, &[1]).unwrap_err().reason;
        assert!(reason.contains("another Kafka cluster"), "{reason}");
    };

    let metadata = checked_during.fetch_metadata(Some(&topic), LIMIT).unwrap();
    let mut partitions = metadata.topics()[0].partitions().iter();
    let leader = partitions.find(|one| one.id() == 1).unwrap().leader();
    let leader = leader.try_into().unwrap();
    let disconnect_after_an_answer = async |network: &mut Network, client: &WatchedConsumer| {
        eventually("the leader answers", async || ask_leader(client, 1).ok()).await;
        network.begin(Fault::Refuse, leader).await;
        network.end(Fault::Refuse, leader).await;
        eventually("the leader is back", async || ask_leader(client, 1).ok()).await;
    };

    // A lost connection alone is no reason for distrust.
    disconnect_after_an_answer(&mut network, &checked_before).await;
    checked_before.verify(&topic, &[0, 1, 2]).unwrap();

    // Metadata requests go to the brokers that were used last. Asking the leader of partition 0
    // therefore keeps them away from the other cluster.
    network.begin(Fault::OtherCluster, leader).await;
    ask_leader(&checked_during, 0).unwrap();
    assert_distrusted(&checked_during);

    // This watch knows no leaders yet, and has no time left to ask through its own client.
    let watch =
        ClientWatch::new(&connection, &mut library_kafka::client_config(&connection)).unwrap();
    let long_ago = Instant::now().checked_sub(LIMIT).unwrap();
    watch.confirm_leaders(unchecked.client(), &topic, &[1], long_ago);
    assert!(watch.is_foreign(unchecked.client()));
    network.end(Fault::OtherCluster, leader).await;

    // This client repeats the steps of `checked_before`. But now the answer on the lost connection
    // may have come from the other cluster, just before that left the address.
    disconnect_after_an_answer(&mut network, &checked_after).await;
    assert_distrusted(&checked_after);
}
