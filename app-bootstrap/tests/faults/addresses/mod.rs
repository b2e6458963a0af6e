//! `serve` must resume relaying and webhook delivery by itself after the brokers' addresses refuse
//! connections, go silent, move or lead to another cluster. Proxies inject these faults, chosen by
//! a seed, while events are appended.
//!
//! Invariant: the oracles are the receiver's log and a plain consumer that bypasses the faults.
//! Every event reaches the right cluster, and then the receiver in key order or the dead-letter
//! topic. Only if another cluster takes every address may an event go there instead, and the
//! product must then name it.

mod confirmation;
mod network;

use crate::app::{LIMIT, PARTITIONS, Serving, TestApp, consumer, eventually, leaders, within};
use crate::server::Server;
use crate::{Random, RunSettings, pass};
use network::{Fault, LISTED, Network};
use rdkafka::consumer::Consumer as _;
use rdkafka::message::Message as _;
use serde_json::Value;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};
use testkit::kafka::brokers::{Brokers, ClusterLock, Listener};
use testkit::kafka::gateway::Gateway;
use testkit::kafka::topic::Topic;
use testkit::service::billing::{await_row_count, query_column};
use testkit::service::receiver::{Receiver, append};

const SESSION_TIMEOUT: Duration = Duration::from_secs(6);
/// Enough to use every partition.
const KEYS: usize = 18;

/// Whether `serve` runs a webhook subscription beside its relay.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Workload {
    RelayOnly,
    WithSubscription,
}

/// The addresses that a fault affects.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Scope {
    /// The bootstrap address in the profile.
    Listed,
    /// A leader that is not the group's coordinator.
    Leader,
    Coordinator,
    All,
}

/// The cluster's brokers have the ids 1 to 3.
const BROKERS: usize = 3;

/// A fault, its scope and its duration in seconds.
type Step = (Fault, Scope, u64);

/// Chooses this many random steps, each of which lasts at most `longest` seconds.
fn draw(seed: u64, faults: usize, longest: u64) -> Vec<Step> {
    let mut random = Random(seed);
    let step = |_| {
        let fault = Fault::ALL[random.below(Fault::ALL.len())];
        let scopes = [Scope::Listed, Scope::Leader, Scope::Coordinator, Scope::All];
        let scope = scopes[random.below(scopes.len())];
        (fault, scope, 1 + random.next() % longest)
    };
    (0..faults).map(step).collect()
}

/// This seed moves the coordinator, from which only a new client recovers. It runs beside other
/// tests, so it does not limit the time to resume.
#[tokio::test(flavor = "multi_thread")]
async fn recovers_in_a_short_seed() {
    let (seed, faults, longest_seconds) = (35, 1, 3);
    let steps = draw(seed, faults, longest_seconds);
    assert!(matches!(steps[..], [(Fault::Move, Scope::Coordinator, _)]));
    run(&steps, |_| LIMIT).await;
}

mod release_tier {
    use super::*;

    fn time_to_resume(fault: Fault) -> Duration {
        Duration::from_secs(if fault == Fault::Refuse { 10 } else { 45 })
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn recovers_from_each_fault() {
        let mut steps =
            vec![(Fault::OtherCluster, Scope::Leader, 8), (Fault::OtherCluster, Scope::Listed, 3)];
        steps.extend(Fault::ALL.map(|fault| (fault, Scope::All, 13)));
        run(&steps, time_to_resume).await;
    }

    async fn run_seed(offset: u64) {
        let seed = RunSettings::from_environment().seed + offset;
        println!("COUNTERSIGN_FAULT_SEED={seed}");
        let (faults, longest_seconds) = (5, 40);
        run(&draw(seed, faults, longest_seconds), time_to_resume).await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn recovers_in_one_seed_of_five_faults() {
        run_seed(0).await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn recovers_in_the_next_four_seeds() {
        for offset in 1..5 {
            run_seed(offset).await;
        }
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_relay_makes_at_most_five_connections_a_second() {
        let mut fault_run = AddressFaultRun::start(Workload::RelayOnly).await;
        // A refused connection cannot be counted.
        for fault in [
            Fault::AcceptAndClose,
            Fault::GoSilent,
            Fault::EmptyMetadata,
            Fault::RebootstrapRequired,
        ] {
            fault_run.assert_delivery_within(LIMIT).await;
            let (before, start) = (fault_run.network.connections(), Instant::now());
            fault_run.inject((fault, Scope::All, 20)).await;
            let rate =
                (fault_run.network.connections() - before) as f64 / start.elapsed().as_secs_f64();
            println!("{fault:?}: {rate:.1} connections a second");
            assert!(rate > 0.0 && rate <= 5.0);
        }
        fault_run.assert_delivery_within(LIMIT).await;
    }
}

/// Injects each fault, and requires delivery to resume in time. At the end, every event must be
/// accounted for, and replaced Kafka clients must have left no threads behind.
async fn run(steps: &[Step], time_to_resume: fn(Fault) -> Duration) {
    let mut fault_run = AddressFaultRun::start(Workload::WithSubscription).await;
    fault_run.traffic(Duration::from_secs(2)).await;
    fault_run.assert_delivery_within(LIMIT).await;
    await_row_count(&fault_run.app, "inbox_hold", 0).await;

    let threads = fault_run.threads();
    for &step in steps {
        let (fault, _, _) = step;
        println!("{step:?}");
        fault_run.inject(step).await;
        let start = Instant::now();
        if matches!(step, (Fault::OtherCluster, Scope::All, _)) {
            fault_run.await_return().await;
        }

        fault_run
            .assert_delivery_within(time_to_resume(fault).saturating_sub(start.elapsed()))
            .await;
        println!("resumed after {:.1?}", start.elapsed());

        // A member that cannot reach its coordinator keeps fetching until its session times out.
        fault_run.traffic((SESSION_TIMEOUT * 4 / 3).saturating_sub(start.elapsed())).await;
        fault_run.assert_delivery_within(LIMIT).await;
    }

    fault_run.assert_every_event_accounted_for(steps).await;
    eventually(&format!("at most {threads} Kafka threads"), async || {
        (fault_run.threads() <= threads).then_some(())
    })
    .await;
    assert_eq!(fault_run.serving.stop().await, Some(0));
}

struct AddressFaultRun {
    /// Dropped before the app, which owns its log.
    serving: Serving,
    app: TestApp,
    network: Network,
    receiver: Option<Arc<Receiver>>,
    rounds: usize,
    _lock: ClusterLock,
}

impl AddressFaultRun {
    async fn start(workload: Workload) -> Self {
        let other = Server::other_kafka();
        let (brokers, lock) = Brokers::exclusive().await;
        let brokers = brokers.addresses(Listener::Plain);
        let mut network = Network::new(brokers.clone(), other).await;
        let mut app = TestApp::migrated().await;
        app.edit(&app.brokers, &network.listed().to_string());
        app.brokers = brokers.join(",");
        for topic in [app.topic.clone(), dead_letters(&app)] {
            app.create_topic(&topic, PARTITIONS).await;
            Topic::new(&network.other.url().await, &topic).create(PARTITIONS, &[]).await;
        }

        app.run(&["contracts", "publish"]);
        let subscribes = workload == Workload::WithSubscription;
        let receiver = subscribes.then(|| Receiver::start(Duration::ZERO));
        if let Some(receiver) = &receiver {
            let settings =
                format!("dead-letter-topic = '{}'\nretry-schedule = ['10ms']", dead_letters(&app));
            receiver.subscribe(&app, "billing", &settings);
            receiver.answer(
                |aggregate, _| {
                    if is_rejected(aggregate) { "400 Bad Request" } else { "200 OK" }
                },
            );
            app.edit("[kafka]", &format!("[kafka]\nsession-timeout = '{SESSION_TIMEOUT:?}'"));
        }
        Self { serving: app.serve(), app, network, receiver, rounds: 0, _lock: lock }
    }

    async fn inject(&mut self, (fault, scope, seconds): Step) {
        let coordinator = || {
            usize::try_from(leaders(&self.app.admin(), "__consumer_offsets").unwrap()[0]).unwrap()
        };
        let addresses = match scope {
            Scope::Listed => vec![LISTED],
            Scope::Leader => vec![coordinator() % BROKERS + 1],
            Scope::Coordinator => vec![coordinator()],
            Scope::All => vec![1, 2, 3, LISTED],
        };

        for address in &addresses {
            self.network.begin(fault, *address).await;
        }

        match fault {
            Fault::Reload => self.serving.signal("-HUP"),
            Fault::RebootstrapRequired => pass(Gateway::REBOOTSTRAP_DELAY).await,
            _ => {}
        }

        self.traffic(Duration::from_secs(seconds)).await;
        for address in addresses {
            self.network.end(fault, address).await;
        }
    }

    /// Appends to every key, and one event that the receiver rejects, every other second.
    async fn traffic(&mut self, duration: Duration) {
        let start = Instant::now();
        while let Some(left) = duration.checked_sub(start.elapsed()) {
            self.rounds += 1;
            append(&self.app, "order", KEYS, KEYS).await;
            append(&self.app, &format!("rejected-{}", self.rounds), 1, 1).await;
            pass(left.min(Duration::from_secs(2))).await;
        }
    }

    /// Waits until the relay has left the other cluster, if it went there.
    async fn await_return(&self) {
        let own = self.app.admin().inner().fetch_cluster_id(LIMIT).unwrap();
        await_row_count(&self.app, &format!("outbox_cluster WHERE cluster_id = '{own}'"), 1).await;
    }

    /// Appends to new keys, and waits for those events.
    async fn assert_delivery_within(&mut self, limit: Duration) {
        self.rounds += 1;
        let prefix = format!("round-{}-key", self.rounds);
        append(&self.app, &prefix, KEYS, KEYS).await;
        let Some(receiver) = &self.receiver else {
            return await_row_count(&self.app, "outbox_waiting", 0).await;
        };

        within(limit, "delivery resumes", async || {
            let requests = receiver.requests();
            let new = requests.iter().filter(|request| request.aggregate.starts_with(&prefix));
            (new.count() >= KEYS).then_some(())
        })
        .await;
    }

    /// Checks that every published event reached the receiver in order or the dead-letter topic,
    /// and that no event is missing from the topic unless the product names it.
    async fn assert_every_event_accounted_for(&self, steps: &[Step]) {
        let (app, receiver) = (&self.app, self.receiver.as_ref().unwrap());
        await_row_count(app, "outbox_waiting", 0).await;

        let published = read(app, &app.topic);
        let mut missing =
            query_column(app, "SELECT event_id::text FROM countersign.outbox_event").await;
        missing.retain(|id| published.iter().all(|(other, ..)| other != id));

        eventually("every record is accepted or dead-lettered", async || {
            // A run of rejections opens the circuit breaker, which only a success closes.
            append(app, "order", 1, 1).await;
            let letters = read(app, &dead_letters(app));
            let requests = receiver.requests();
            let is_finished = |event @ (_, aggregate, sequence): &Event| {
                if is_rejected(aggregate) {
                    letters.contains(event)
                } else {
                    requests.iter().any(|request| {
                        request.aggregate == *aggregate && request.sequence == *sequence
                    })
                }
            };
            published.iter().all(is_finished).then_some(())
        })
        .await;

        // A request whose partition was lost meanwhile is repeated.
        let mut requests = Vec::from_iter(
            receiver.requests().iter().map(|request| (request.aggregate.clone(), request.sequence)),
        );
        requests.sort_by_key(|(aggregate, _)| aggregate.clone());
        assert!(requests.is_sorted(), "{requests:?}");

        let problems = || {
            let status: Value =
                serde_json::from_slice(&app.output(&["status", "--json"]).stdout).unwrap();
            Vec::from_iter(
                status["problems"]
                    .as_array()
                    .unwrap()
                    .iter()
                    .map(|problem| problem["code"].clone()),
            )
        };

        if !steps.iter().any(|step| matches!(step, (Fault::OtherCluster, Scope::All, _))) {
            assert_eq!(missing, [""; 0]);
            eventually("only the dead letters are reported", async || {
                problems().iter().all(|code| code == "DEAD_LETTER").then_some(())
            })
            .await;
        } else if !missing.is_empty() {
            eventually("the missing events are named", async || {
                let list = app.output(&["reconciliation", "list", "--json", "--limit=100000"]);
                let list = String::from_utf8(list.stdout).unwrap();
                (missing.iter().all(|id| list.contains(id))
                    && problems().contains(&"EVENTS_MISSING".into()))
                .then_some(())
            })
            .await;
        }
    }

    /// The threads of librdkafka and of the Kafka adapters.
    /// The runtime's pool grows and shrinks by itself.
    fn threads(&self) -> usize {
        let threads = std::fs::read_dir(format!("/proc/{}/task", self.serving.id())).unwrap();
        let names =
            threads.filter_map(|thread| std::fs::read(thread.ok()?.path().join("comm")).ok());
        names.filter(|name| name.starts_with(b"rdk:") || name.starts_with(b"kafka-")).count()
    }
}

fn dead_letters(app: &TestApp) -> String {
    format!("{}.dead", app.topic)
}

fn is_rejected(aggregate: &str) -> bool {
    aggregate.starts_with("rejected")
}

/// An event's id, aggregate and sequence.
type Event = (String, String, u64);

/// The events in a topic of the right cluster.
fn read(app: &TestApp, topic: &str) -> BTreeSet<Event> {
    let consumer = consumer(&app.brokers, topic, PARTITIONS);
    let end = |partition| consumer.fetch_watermarks(topic, partition, LIMIT).unwrap().1;
    let next = |_| {
        let record = consumer.poll(LIMIT).unwrap().unwrap();
        let event: Value = serde_json::from_slice(record.payload().unwrap()).unwrap();
        let text = |value: &Value| value.as_str().unwrap().to_owned();
        let aggregate = &event["aggregate"];
        (text(&event["eventId"]), text(&aggregate["id"]), aggregate["sequence"].as_u64().unwrap())
    };
    (0..(0..PARTITIONS).map(end).sum::<i64>()).map(next).collect()
}
