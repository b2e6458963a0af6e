//! What brokers and topics do to a relay, and what comes of it: everything innocent is published in order,
//! nobody has to act, and readiness tells the truth meanwhile.

use crate::brokers::{Brokers, Door, SOON, Turn};
use crate::harness::{PARTITIONS, RelayHarness, TIMEOUT, configuration, plain};
use crate::sending::event;
use crate::shared_topic::{batch, probe_until};
use application_core::relay::ports::{BatchOutcome, Broker as _};
use domain_core::failure::FailureClass;
use outbound_messaging_kafka::{Evidence, Kafka, Security, TopicBinding};
use std::time::{Duration, Instant};

/// Every partition on all three brokers, led by each in turn.
fn everywhere(partition: i32) -> Vec<i32> {
    (0..3).map(|place| (partition + place) % 3 + 1).collect()
}

/// A relay that has sent something on a topic of its own, with the brokers that it went to.
async fn at_work(replicas: impl Fn(i32) -> Vec<i32>) -> (&'static Brokers, Turn, RelayHarness) {
    let (brokers, turn) = Brokers::exclusive().await;
    let topic = brokers.topic(PARTITIONS, replicas).await;
    let mut harness = RelayHarness::start(brokers, Door::Plain, &topic);
    harness.append(500);
    harness.settled().await;
    (brokers, turn, harness)
}

#[tokio::test(flavor = "multi_thread")]
async fn leaders_move_and_connections_are_cut() {
    let (brokers, _turn) = Brokers::exclusive().await;
    let topic = brokers.topic(PARTITIONS, everywhere).await;
    let mut harness = RelayHarness::start(brokers, Door::Cut, &topic);
    harness.append(3_000);
    for broker in [2, 3] {
        if broker == 2 {
            brokers.kill(broker);
        } else {
            brokers.freeze(broker);
        }
        let others = brokers.until(&topic, "others lead", |(_, leader)| {
            leader > 0 && leader != broker
        });
        harness.append_during(others).await;
        brokers.resume(broker);
    }
    // How much a connection passes is drawn, so events go on until enough of them were cut.
    harness.append_during(brokers.cut_more(6)).await;
    harness.judge(brokers, &[]).await;
}

/// The leader stays up throughout, so `acks=1` would acknowledge the second record.
#[tokio::test(flavor = "multi_thread")]
async fn acknowledges_nothing_that_the_follower_lacks() {
    let (brokers, _turn) = Brokers::exclusive().await;
    let topic = brokers.topic(1, |_| vec![1, 2]).await;
    let kafka = Kafka::start(plain(brokers, Door::Plain, &topic)).expect("a configuration");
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
    let (brokers, _turn, mut harness) = at_work(|_| vec![1, 2]).await;
    brokers.freeze(2);
    // Until the follower has left the in-sync replicas, a send would time out instead of being rejected.
    brokers.until_in_sync(&harness.topic, &[1]).await;
    harness.append(500);
    let pending = harness.waiting_lanes();
    harness
        .becomes_unready(0, FailureClass::BrokerUnavailable)
        .await;
    assert_eq!(harness.waiting_lanes(), pending);
    brokers.resume(2);
    harness.judge(brokers, &[]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_outage_longer_than_every_deadline_costs_nothing() {
    let (brokers, _turn, mut harness) = at_work(everywhere).await;
    for broker in [2, 3, 1] {
        brokers.freeze(broker);
    }
    harness.append(500);
    harness
        .becomes_unready(0, FailureClass::BrokerUnavailable)
        .await;
    // Longer than a window may take, and than its records may wait in the client.
    harness.append_for(TIMEOUT * 7).await;
    assert!(harness.unready(0).is_some());
    for broker in [1, 2, 3] {
        brokers.resume(broker);
    }
    // The brokers find each other again first.
    brokers
        .until(&harness.topic, "every partition is led", |(_, leader)| {
            leader > 0
        })
        .await;
    let back = Instant::now();
    harness
        .until("it goes on", || harness.unready(0).is_none())
        .await;
    // Who is calm looks only once a minute.
    assert!(
        back.elapsed() < Duration::from_secs(30),
        "{:?}",
        back.elapsed()
    );
    harness.judge(brokers, &[]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_best_effort_send_to_brokers_that_hang_is_indeterminate() {
    use application_core::relay::best_effort::{BestEffortBroker as _, Outcome};
    let (brokers, _turn, harness) = at_work(everywhere).await;
    let kafka = outbound_messaging_kafka::Kafka::start(plain(brokers, Door::Plain, &harness.topic))
        .expect("valid");
    kafka.partitions().await.expect("the topic is usable");
    let (destination, record) = (harness.lane(0).destination, Default::default());
    let first = Outcome::from(kafka.send_once(&destination, &record).await);
    (1..=3).for_each(|broker| brokers.freeze(broker));
    let second = Outcome::from(kafka.send_once(&destination, &record).await);
    (1..=3).for_each(|broker| brokers.resume(broker));
    brokers
        .until(&harness.topic, "every partition is led", |(_, leader)| {
            leader > 0
        })
        .await;
    assert_eq!(
        [first.name(), second.name()],
        ["ACKNOWLEDGED", "INDETERMINATE"],
        "{second:?}"
    );
}

/// The reload itself asks the brokers, and what was under way belongs to the old producer.
#[tokio::test(flavor = "multi_thread")]
async fn secrets_that_are_read_while_brokers_hang_cost_nothing() {
    let (brokers, _turn, mut harness) = at_work(everywhere).await;
    for broker in [2, 3, 1] {
        brokers.freeze(broker);
    }
    harness.append(500);
    harness
        .becomes_unready(0, FailureClass::BrokerUnavailable)
        .await;
    let renewed = plain(brokers, Door::Plain, &harness.topic);
    harness.kafka.renew(renewed).await.expect("taken unseen");
    harness.append(500);
    for broker in [1, 2, 3] {
        brokers.resume(broker);
    }
    harness.judge(brokers, &[]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn looking_for_dead_brokers_takes_no_processor() {
    let (brokers, _turn, mut harness) = at_work(everywhere).await;
    for broker in [2, 3, 1] {
        brokers.kill(broker);
    }
    harness
        .becomes_unready(0, FailureClass::BrokerUnavailable)
        .await;
    let before = processor_time();
    harness.append_for(Duration::from_secs(10)).await;
    let used = processor_time() - before;
    // It once kept a processor busy.
    assert!(used < Duration::from_secs(5), "{used:?} in 10 s");
    for broker in [1, 2, 3] {
        brokers.resume(broker);
    }
    harness.append(100);
    harness.judge(brokers, &[]).await;
}

/// What this process has used so far; Linux counts hundredths of a second.
fn processor_time() -> Duration {
    let stat = std::fs::read_to_string("/proc/self/stat").expect("Linux");
    let (_, fields) = stat.rsplit_once(") ").expect("its name ends");
    let ticks = fields
        .split(' ')
        .skip(11)
        .take(2)
        .map(|ticks| ticks.parse::<u64>().expect("a number"));
    Duration::from_millis(ticks.sum::<u64>() * 10)
}

#[tokio::test(flavor = "multi_thread")]
async fn one_partition_without_a_leader_keeps_no_other_waiting() {
    // The first partition lives on the third broker alone.
    let alone = |partition| vec![if partition == 0 { 3 } else { 1 }];
    let (brokers, _turn, mut harness) = at_work(alone).await;
    brokers.kill(3);
    harness.append(1_000);
    harness
        .becomes_unready(0, FailureClass::BrokerUnavailable)
        .await;
    let waits = harness.lane(0).number;
    let others = || harness.waiting_lanes().iter().all(|lane| *lane == waits);
    harness.until("the others go on", others).await;
    harness
        .until("another one is ready", || harness.unready(1).is_none())
        .await;
    brokers.resume(3);
    harness.judge(brokers, &[]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn one_record_that_is_too_large_costs_no_other() {
    const LIMIT: u32 = 50_000;
    let (brokers, _turn) = Brokers::exclusive().await;
    let topic = brokers.topic(PARTITIONS, everywhere).await;
    brokers
        .set(&topic, &[("max.message.bytes", &LIMIT.to_string())])
        .await;
    let roomy = brokers.topic(1, everywhere).await;
    // The client's own limit is that of the other topic, so that the broker is who refuses.
    let topics = [
        ("shop-events", topic.as_str(), LIMIT),
        ("customer-events", &roomy, TopicBinding::MESSAGE_BYTES),
    ];
    let plain = configuration(brokers.addresses(Door::Plain), Security::Plaintext, &topics);
    let mut harness = RelayHarness::with(plain);
    // Several batches of each lane are under way at once, and the refused one is in their middle.
    harness.append(4_000);
    let refused_there = harness.append_one("large", 60_000);
    harness.append(4_000);
    let refused_here = harness.append_one("larger", 1_100_000);
    harness.append(4_000);
    harness.settled_but(2).await;
    let troubles = harness.troubles();
    assert_eq!(troubles.len(), 2, "{troubles:?}");
    for (_, failure) in &troubles {
        assert_eq!(failure.class, FailureClass::RecordTooLarge);
        assert!(failure.reason.contains("too large"), "{failure}");
    }
    harness.judge(brokers, &[refused_there, refused_here]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_limit_that_is_lowered_for_a_while_exhausts_nothing() {
    let (brokers, _turn, mut harness) = at_work(everywhere).await;
    brokers
        .set(&harness.topic, &[("max.message.bytes", "400")])
        .await;
    harness.append(2_000);
    harness
        .becomes_unready(0, FailureClass::DestinationChanged)
        .await;
    harness.append_for(TIMEOUT).await;
    brokers.set(&harness.topic, &[]).await;
    harness.judge(brokers, &[]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_topic_that_grows_or_is_made_anew_is_gone_on_with() {
    let (brokers, _turn, mut harness) = at_work(everywhere).await;
    let topic = harness.topic.clone();
    brokers.grow(&topic, 15).await;
    harness.append(500);
    harness.settled().await;
    brokers.delete(&topic).await;
    harness.forget();
    harness.append(500);
    harness
        .becomes_unready(0, FailureClass::DestinationMissing)
        .await;
    brokers.create(&topic, PARTITIONS, everywhere).await;
    harness.append(500);
    harness.judge(brokers, &[]).await;
}

/// The signed file names this topic and the cluster that the brokers here call themselves.
#[tokio::test(flavor = "multi_thread")]
async fn what_the_clusters_owner_vouches_for_is_held_against_the_brokers() {
    const FOLDER: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../library/kafka/golden");
    let read = |name: &str| std::fs::read(format!("{FOLDER}/provisioning-evidence.{name}"));
    let [document, signature, key] =
        ["json", "json.sig", "pub.pem"].map(|name| read(name).expect("a file"));
    let key = String::from_utf8(key).expect("PEM");
    let trusted = [key.lines().nth(1).expect("the middle line").to_owned()];
    let evidence = Evidence::verify(&document, &signature, &trusted, "production");

    let (brokers, _turn) = Brokers::exclusive().await;
    brokers.create("shop.events", PARTITIONS, everywhere).await;
    let mut vouched = plain(brokers, Door::Plain, "shop.events");
    vouched.evidence = Some(evidence.expect("signed"));
    let kafka = Kafka::start(vouched).expect("a configuration");
    // A change reaches one broker after the other.
    let sees = async |class: Option<FailureClass>| {
        let until = Instant::now() + SOON;
        loop {
            let seen = kafka.look().await.err();
            if seen.as_ref().map(|failure| failure.class) == class {
                return seen.map_or_else(String::new, |failure| failure.reason);
            }
            assert!(Instant::now() < until, "{seen:?} and not {class:?}");
        }
    };
    sees(None).await;
    brokers
        .set("shop.events", &[("min.insync.replicas", "1")])
        .await;
    let reason = sees(Some(FailureClass::EvidenceRefused)).await;
    assert!(reason.contains("min.insync.replicas"), "{reason}");
    brokers
        .set("shop.events", &[("min.insync.replicas", "2")])
        .await;
    sees(None).await;
}
