//! The relay under broker and topic faults. Every valid event must be published in order without
//! operator action, and lane readiness must reflect the fault while it lasts.
//!
//! The brokers have the ids 1 to 3. `freeze` suspends one with its connections open, and `resume`
//! also restarts a killed one. `event(number, payload_bytes)` builds an event, and
//! `batch(partition, events)` a batch.

use crate::brokers::{BROKER_TIMEOUT, Brokers, ClusterLock, Listener};
use crate::harness::{PARTITIONS, RelayHarness, TIMEOUT, configuration, plain};
use crate::sending::event;
use crate::shared_topic::{batch, probe_until};
use application_core::relay::ports::{BatchOutcome, RelayBroker as _};
use domain_core::failure::FailureClass;
use outbound_messaging_kafka::{Evidence, Kafka, Options, Security, TopicBinding};
use std::time::{Duration, Instant};
use testkit::kafka::gateway::Gateway;

/// Replicates a partition on all three brokers, and rotates the leader by partition.
fn on_all_brokers(partition: i32) -> Vec<i32> {
    (0..3).map(|replica| (partition + replica) % 3 + 1).collect()
}

/// Starts a relay on a new topic, and waits until it has delivered 500 events.
async fn running_relay(
    replicas: impl Fn(i32) -> Vec<i32>,
) -> (&'static Brokers, ClusterLock, RelayHarness) {
    let (brokers, lock) = Brokers::exclusive().await;
    let topic = brokers.topic(PARTITIONS, replicas).await;
    let mut harness = RelayHarness::start(brokers, Listener::Plain, &topic);
    harness.append(500);
    harness.settled().await;
    (brokers, lock, harness)
}

#[tokio::test(flavor = "multi_thread")]
async fn survives_leader_changes_and_cut_connections() {
    let (brokers, _lock) = Brokers::exclusive().await;
    let topic = brokers.topic(PARTITIONS, on_all_brokers).await;
    let mut harness = RelayHarness::start(brokers, Listener::Cut, &topic);
    harness.append(3_000);

    // One broker crashes, and then another hangs.
    for broker in [2, 3] {
        if broker == 2 {
            brokers.kill(broker);
        } else {
            brokers.freeze(broker);
        }
        let others = brokers.until(&topic, "other brokers are the leaders", |(_, leader)| {
            leader > 0 && leader != broker
        });
        harness.append_during(others).await;
        brokers.resume(broker);
    }

    // Connections are cut after a random amount of traffic, so keep appending until six have been
    // cut.
    harness.append_during(brokers.cut_more(6)).await;
    harness.assert_delivered(brokers, &[]).await;
}

/// The other brokers answer every probe, so only the batch can tell.
#[tokio::test(flavor = "multi_thread")]
async fn names_the_advertised_address_of_an_unreachable_leader() {
    let (brokers, _lock) = Brokers::exclusive().await;
    let topic = brokers.topic(1, |_| vec![2]).await;
    let addresses = brokers.addresses(Listener::Plain);
    // Proxies stand before all three brokers. That of broker 2, the leader, is advertised at a port
    // on which nothing listens.
    let listed = Gateway::to(&addresses[0]).await;
    let [closed_port] = testkit::ports::reserve();
    listed.sibling(&addresses[1]).await.advertise(([127, 0, 0, 1], closed_port).into());
    listed.sibling(&addresses[2]).await;

    let topics = [("shop-events", topic.as_str(), TopicBinding::MESSAGE_BYTES)];
    let settings = configuration(vec![listed.address.to_string()], Security::Plaintext, &topics);
    let kafka = Kafka::start(settings, Options::default()).expect("a configuration");
    probe_until(&kafka, None).await;

    let end = kafka.publish(batch(0, vec![event(1, 10)])).await.end;
    let diagnosis =
        format!("failed (address 127.0.0.1:{closed_port}, advertised and not configured");
    assert!(
        matches!(&end, BatchOutcome::Failed(failed) if failed.failure.reason.contains(&diagnosis)),
        "{end:?}"
    );
}

/// The leader stays up throughout, so `acks=1` would acknowledge the second record.
#[tokio::test(flavor = "multi_thread")]
async fn acknowledges_nothing_that_the_follower_lacks() {
    let (brokers, _lock) = Brokers::exclusive().await;
    let topic = brokers.topic(1, |_| vec![1, 2]).await;
    let kafka = Kafka::start(plain(brokers, Listener::Plain, &topic), Options::default())
        .expect("a configuration");
    probe_until(&kafka, None).await;
    let replicated = kafka.publish(batch(0, vec![event(1, 10)])).await;
    assert_eq!(replicated.end, BatchOutcome::Complete);

    brokers.freeze(2);
    let unreplicated = kafka.publish(batch(0, vec![event(2, 10)])).await;
    brokers.resume(2);
    assert!(
        unreplicated.offsets.is_empty() && matches!(unreplicated.end, BatchOutcome::Failed(_)),
        "{unreplicated:?}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn stalls_below_the_minimum_in_sync_replicas_and_recovers() {
    let (brokers, _lock, mut harness) = running_relay(|_| vec![1, 2]).await;
    brokers.freeze(2);
    // Until the follower has left the in-sync replicas, a send would time out instead of being
    // rejected.
    brokers.until_in_sync(&harness.topic, &[1]).await;
    harness.append(500);

    let pending = harness.pending_lanes();
    harness.becomes_unready(0, FailureClass::BrokerUnavailable).await;
    assert_eq!(harness.pending_lanes(), pending);

    brokers.resume(2);
    harness.assert_delivered(brokers, &[]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn recovers_from_an_outage_longer_than_every_timeout() {
    let (brokers, _lock, mut harness) = running_relay(on_all_brokers).await;
    for broker in [2, 3, 1] {
        brokers.freeze(broker);
    }

    harness.append(500);
    harness.becomes_unready(0, FailureClass::BrokerUnavailable).await;
    // Longer than the batch deadline and the client's message timeout.
    harness.append_for(TIMEOUT * 7).await;
    assert!(harness.unready(0).is_some());

    for broker in [1, 2, 3] {
        brokers.resume(broker);
    }

    // The cluster has to elect leaders first.
    brokers.until(&harness.topic, "every partition has a leader", |(_, leader)| leader > 0).await;
    let recovered_at = Instant::now();
    harness.until("the lane is ready again", || harness.unready(0).is_none()).await;

    // Recovery must not wait for the once-a-minute probe of a healthy cluster.
    assert!(recovered_at.elapsed() < Duration::from_secs(30), "{:?}", recovered_at.elapsed());
    harness.assert_delivered(brokers, &[]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_best_effort_send_to_brokers_that_hang_is_indeterminate() {
    use application_core::relay::best_effort::{BestEffortBroker as _, Outcome};
    let (brokers, _lock, harness) = running_relay(on_all_brokers).await;
    let kafka = outbound_messaging_kafka::Kafka::start(
        plain(brokers, Listener::Plain, &harness.topic),
        Options::default(),
    )
    .expect("valid");
    kafka.partitions().await.expect("the topic is usable");

    let (destination, record) = (harness.lane(0).destination, Default::default());
    let first = Outcome::from(kafka.send_once(&destination, &record).await);
    (1..=3).for_each(|broker| brokers.freeze(broker));
    let second = Outcome::from(kafka.send_once(&destination, &record).await);
    (1..=3).for_each(|broker| brokers.resume(broker));
    brokers.until(&harness.topic, "every partition has a leader", |(_, leader)| leader > 0).await;
    assert_eq!([first.name(), second.name()], ["ACKNOWLEDGED", "INDETERMINATE"], "{second:?}");
}

/// The reload cannot validate the new settings, and in-flight batches belong to the old producer.
#[tokio::test(flavor = "multi_thread")]
async fn reloading_secrets_while_brokers_hang_loses_no_event() {
    let (brokers, _lock, mut harness) = running_relay(on_all_brokers).await;
    for broker in [2, 3, 1] {
        brokers.freeze(broker);
    }

    harness.append(500);
    harness.becomes_unready(0, FailureClass::BrokerUnavailable).await;
    let renewed = plain(brokers, Listener::Plain, &harness.topic);
    harness.kafka.renew(renewed, Options::default()).await.expect("accepted without validation");
    harness.append(500);
    for broker in [1, 2, 3] {
        brokers.resume(broker);
    }
    harness.assert_delivered(brokers, &[]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn probing_dead_brokers_does_not_spin() {
    let (brokers, _lock, mut harness) = running_relay(on_all_brokers).await;
    for broker in [2, 3, 1] {
        brokers.kill(broker);
    }

    harness.becomes_unready(0, FailureClass::BrokerUnavailable).await;
    let before = cpu_time();
    harness.append_for(Duration::from_secs(10)).await;
    let used = cpu_time() - before;

    // A busy retry loop would use about ten seconds.
    assert!(used < Duration::from_secs(5), "{used:?} in 10 s");
    for broker in [1, 2, 3] {
        brokers.resume(broker);
    }

    harness.append(100);
    harness.assert_delivered(brokers, &[]).await;
}

/// This process's CPU time so far. Linux reports it in hundredths of a second.
fn cpu_time() -> Duration {
    let stat = std::fs::read_to_string("/proc/self/stat").expect("Linux");
    let (_, fields) = stat.rsplit_once(") ").expect("the end of the process name");
    // The 12th and 13th fields after the name are the user time and the system time.
    let ticks =
        fields.split(' ').skip(11).take(2).map(|ticks| ticks.parse::<u64>().expect("a number"));
    Duration::from_millis(ticks.sum::<u64>() * 10)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leaderless_partition_does_not_block_the_others() {
    // Partition 0 has its only replica on broker 3.
    let single_replica = |partition| vec![if partition == 0 { 3 } else { 1 }];
    let (brokers, _lock, mut harness) = running_relay(single_replica).await;
    brokers.kill(3);
    harness.append(1_000);
    harness.becomes_unready(0, FailureClass::BrokerUnavailable).await;

    let stalled_lane = harness.lane(0).number;
    let others = || harness.pending_lanes().iter().all(|lane| *lane == stalled_lane);
    harness.until("the other lanes drain", others).await;
    harness.until("another partition is ready", || harness.unready(1).is_none()).await;
    brokers.resume(3);
    harness.assert_delivered(brokers, &[]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_oversized_record_fails_alone() {
    const LIMIT: u32 = 50_000;
    let (brokers, _lock) = Brokers::exclusive().await;
    let topic = brokers.topic(PARTITIONS, on_all_brokers).await;
    brokers.set(&topic, &[("max.message.bytes", &LIMIT.to_string())]).await;
    let large_topic = brokers.topic(1, on_all_brokers).await;

    // The other topic raises the client's size limit, so that the rejection comes from the broker.
    let topics = [
        ("shop-events", topic.as_str(), LIMIT),
        ("customer-events", &large_topic, TopicBinding::MESSAGE_BYTES),
    ];
    let plain = configuration(brokers.addresses(Listener::Plain), Security::Plaintext, &topics);
    let mut harness = RelayHarness::with(plain);

    // Each lane has several batches in flight, with the oversized record among them.
    harness.append(4_000);
    let rejected_by_broker = harness.append_one("large", 60_000);
    harness.append(4_000);

    let rejected_by_client = harness.append_one("larger", 1_100_000);
    harness.append(4_000);
    harness.settled_except(2).await;
    let failed = harness.failed_events();
    assert_eq!(failed.len(), 2, "{failed:?}");

    for (_, failure) in &failed {
        assert_eq!(failure.class, FailureClass::RecordTooLarge);
        assert!(failure.reason.contains("too large"), "{failure}");
    }
    harness.assert_delivered(brokers, &[rejected_by_broker, rejected_by_client]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_temporarily_lowered_size_limit_fails_no_event() {
    let (brokers, _lock, mut harness) = running_relay(on_all_brokers).await;
    // Every event exceeds this limit. The lane must stall, because the topic is at fault.
    brokers.set(&harness.topic, &[("max.message.bytes", "400")]).await;
    harness.append(2_000);
    harness.becomes_unready(0, FailureClass::DestinationChanged).await;
    harness.append_for(TIMEOUT).await;
    brokers.set(&harness.topic, &[]).await;
    harness.assert_delivered(brokers, &[]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn continues_after_a_topic_is_expanded_or_recreated() {
    let (brokers, _lock, mut harness) = running_relay(on_all_brokers).await;
    let topic = harness.topic.clone();
    brokers.grow(&topic, 15).await; // from 12 partitions
    harness.append(500);
    harness.settled().await;
    brokers.delete(&topic).await;

    harness.forget_appended();
    harness.append(500);
    harness.becomes_unready(0, FailureClass::DestinationMissing).await;
    brokers.create(&topic, PARTITIONS, on_all_brokers).await;
    harness.append(500);
    harness.assert_delivered(brokers, &[]).await;
}

/// Provisioning evidence is a signed statement of a topic's settings, and a probe fails while the
/// brokers report others. The golden file names this topic and the test cluster's id.
#[tokio::test(flavor = "multi_thread")]
async fn checks_provisioning_evidence_against_the_brokers() {
    const FOLDER: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../library/kafka/golden");
    let read = |name: &str| std::fs::read(format!("{FOLDER}/provisioning-evidence.{name}"));
    let [document, signature, key] =
        ["json", "json.sig", "pub.pem"].map(|name| read(name).expect("a file"));
    let key = String::from_utf8(key).expect("PEM");
    let trusted = [key.lines().nth(1).expect("the middle line").to_owned()];
    let evidence = Evidence::verify(&document, &signature, &trusted, "production");

    let (brokers, _lock) = Brokers::exclusive().await;
    brokers.create("shop.events", PARTITIONS, on_all_brokers).await;
    let mut attested = plain(brokers, Listener::Plain, "shop.events");
    attested.evidence = Some(evidence.expect("signed"));
    let kafka = Kafka::start(attested, Options::default()).expect("a configuration");

    // Polls, because a configuration change reaches the brokers asynchronously.
    let probe_until_class = async |class: Option<FailureClass>| {
        let deadline = Instant::now() + BROKER_TIMEOUT;
        loop {
            let failure = kafka.probe().await.err();
            if failure.as_ref().map(|failure| failure.class) == class {
                return failure.map_or_else(String::new, |failure| failure.reason);
            }
            assert!(Instant::now() < deadline, "{failure:?} and not {class:?}");
        }
    };
    probe_until_class(None).await;

    brokers.set("shop.events", &[("min.insync.replicas", "1")]).await;
    let reason = probe_until_class(Some(FailureClass::EvidenceRefused)).await;
    assert!(reason.contains("min.insync.replicas"), "{reason}");

    brokers.set("shop.events", &[("min.insync.replicas", "2")]).await;
    probe_until_class(None).await;
}
