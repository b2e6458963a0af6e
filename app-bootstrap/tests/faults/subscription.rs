//! A subscription to another team's topic, under seeded records and changes to the topic and the process.
//!
//! Invariant: the oracle is a plain consumer and the receiver's log. Each record is delivered once per id and in the order
//! of its key, unless the product names it as held, dead-lettered, erased or truncated.

use crate::scene::{LIMIT, Scene, Serving, consumer, eventually};
use crate::{Bounds, Choices};
use domain_core::hashing::Sha256Digest;
use rdkafka::consumer::Consumer as _;
use rdkafka::message::{BorrowedMessage, Header, Headers as _, Message as _, OwnedHeaders};
use rdkafka::producer::{FutureProducer, FutureRecord};
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use testkit::service::billing::{Billing, listed, operate, rows, texts};
use testkit::service::second_operator::approve_erasure;

const SETTINGS: &str = r#"start = "latest"
id = "json:/id"
types = ["Paid=payment.paid"]
default-contract = "payment.other"
retry-schedule = ["10ms"]"#;
const CONTRACTS: &str = r#"contracts = ["payment.paid", "payment.other"]"#;
/// Keys as text, in binary, and as Kafka Connect's `JsonConverter` writes them.
const KEYS: [&[u8]; 3] = [
    b"k#",
    b"\0\xff#",
    br#"{"schema": {"type": "string", "optional": false}, "payload": "w#"}"#,
];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Shape {
    Plain,
    /// The value has `\u0000`.
    Nul,
    /// A binary CloudEvent with a `type` header and a `contractid` attribute of its producer's own.
    CloudEvent,
    StructuredCloudEvent,
    Tombstone,
    /// The previous record again.
    Duplicate,
    /// The previous record's id, with another key and value.
    Collision,
    NotJson,
    /// The receiver answers 400.
    Rejected,
}

/// A record as the producer wrote it. Its value has its `number` as `n`.
#[derive(Debug, Clone)]
struct Written {
    shape: Shape,
    number: usize,
    id: usize,
    key: Vec<u8>,
    partition: i32,
    offset: i64,
}

impl Written {
    /// The aggregate that the manual promises.
    fn aggregate(&self) -> Value {
        let wrapped = serde_json::from_slice::<Value>(&self.key).map(|key| key["payload"].clone());
        let id = wrapped.unwrap_or_else(|_| match str::from_utf8(&self.key) {
            Ok(text) => json!(text),
            Err(_) => json!(Sha256Digest::of(&self.key).to_hex()),
        });
        json!({ "type": "external", "id": id, "sequence": self.offset, "eventIndex": 0 })
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Setup {
    Default,
    /// A dead-letter topic, and a memory budget that one record exceeds.
    SmallBudget,
}

struct World {
    /// Dropped before the scene, which owns its log.
    serving: Option<Serving>,
    scene: Scene,
    billing: Billing,
    choices: Choices,
    partitions: i32,
    written: Vec<Written>,
    /// Every request's body.
    requests: Arc<Mutex<Vec<Value>>>,
    /// The partitions that the product has reported as truncated.
    truncated: BTreeSet<i32>,
}

#[tokio::test(flavor = "multi_thread")]
async fn accounts_for_every_record_of_a_short_seed() {
    run(Bounds::of_environment().seed, Setup::Default).await;
}

mod release_tier {
    #[tokio::test(flavor = "multi_thread")]
    async fn accounts_for_every_record_of_twenty_seeds() {
        for seed in 2..22 {
            super::run(seed, super::Setup::Default).await;
        }
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn accounts_for_every_record_of_twenty_seeds_with_a_small_budget() {
        for seed in 2..22 {
            super::run(seed, super::Setup::SmallBudget).await;
        }
    }
}

async fn run(seed: u64, setup: Setup) {
    println!("COUNTERSIGN_FAULT_SEED={seed}");
    let mut world = World::with_late_topic(seed, setup).await;
    // With a dead-letter topic, no record is held that could be erased.
    let last = if setup == Setup::Default {
        "erase"
    } else {
        "stall"
    };
    for action in world.choices.shuffled(["kill", "truncate", last]) {
        world.write(15, None).await;
        match action {
            "kill" => world.kill().await,
            "truncate" => world.truncate_new_partition().await,
            "stall" => world.stall().await,
            _ => world.erase().await,
        }
    }
    world.settle().await;
    world.check(seed).await;
}

impl World {
    /// The topic is created and written after the subscription has missed it, while no process runs.
    async fn with_late_topic(seed: u64, setup: Setup) -> Self {
        let scene = Scene::migrated().await;
        let billing = Billing::subscribe(&scene, SETTINGS).await;
        scene.edit("[destinations.shop-events]", "");
        scene.edit("destination = \"shop-events\"\n", "");
        scene.edit(r#"contracts = ["shop.order.placed"]"#, CONTRACTS);
        // A killed process's partitions are reassigned after this time.
        scene.edit("[kafka]", "[kafka]\nsession-timeout = \"6s\"");
        let dead_letters = format!("{}.dead", scene.topic);
        scene.create_topic(&dead_letters, 1).await;
        if setup == Setup::SmallBudget {
            scene.edit("[kafka]", "[kafka]\nconsumer-memory = 1024");
            scene.edit(
                SETTINGS,
                &format!("{SETTINGS}\ndead-letter-topic = '{dead_letters}'"),
            );
        }
        std::fs::remove_dir_all(scene.path().join("messaging")).unwrap();
        let requests = Arc::<Mutex<Vec<Value>>>::default();
        let log = Arc::clone(&requests);
        billing.respond(move |body| {
            log.lock().unwrap().push(body.clone());
            if body["payload"]["rejected"] == true {
                400
            } else {
                200
            }
        });
        scene.kafka().delete().await;
        let serving = scene.serve_fast();
        serving.logged("CONSUMER_WAITS").await;
        rows(&scene, "inbox_awaited_topic", 1).await;
        assert_eq!(serving.stop().await, Some(0));
        scene.create_topic(&scene.topic, 2).await;
        let mut world = Self {
            scene,
            billing,
            choices: Choices(seed),
            serving: None,
            partitions: 2,
            written: Vec::new(),
            requests,
            truncated: BTreeSet::new(),
        };
        world.write(10, None).await;
        world.serve();
        world
    }

    fn serve(&mut self) {
        let log = ("RUST_LOG", "info,inbound_messaging_kafka::memory=debug");
        self.serving = Some(
            self.scene
                .serve_with("countersign.toml", &[Scene::SHORT_INTERVALS, log]),
        );
    }

    /// Withholds the responses until one partition has had to give its buffer to another.
    async fn stall(&mut self) {
        self.settle().await;
        let rewinds = |world: &Self| {
            world
                .serving
                .as_ref()
                .unwrap()
                .log()
                .matches("rewinding")
                .count()
        };
        let before = rewinds(self);
        self.billing.stall(true);
        self.write(10, Some(0)).await;
        // The first partition fills its buffer meanwhile.
        crate::pass(std::time::Duration::from_secs(3)).await;
        self.write(10, Some(1)).await;
        eventually("a partition is rewound", async || {
            (rewinds(self) > before).then_some(())
        })
        .await;
        self.billing.stall(false);
    }

    /// Writes records of random shapes, to one partition or to any. A key belongs to one partition.
    async fn write(&mut self, count: usize, only: Option<i32>) {
        use Shape::{
            CloudEvent, Collision, Duplicate, NotJson, Nul, Plain, Rejected, StructuredCloudEvent,
            Tombstone,
        };
        const SHAPES: [Shape; 11] = [
            Plain,
            Plain,
            Plain,
            Nul,
            CloudEvent,
            StructuredCloudEvent,
            Tombstone,
            Duplicate,
            Collision,
            NotJson,
            Rejected,
        ];
        let mut config = rdkafka::ClientConfig::new();
        config.set("bootstrap.servers", &self.scene.brokers);
        let producer: FutureProducer = config.set("linger.ms", "0").create().unwrap();
        for _ in 0..count {
            let shape = SHAPES[self.choices.below(SHAPES.len())];
            let any = self.choices.below(self.partitions.try_into().unwrap());
            let mut record = self.draw(shape, only.unwrap_or(any.try_into().unwrap()));
            let previous = self
                .written
                .last()
                .filter(|it| it.shape == Plain && only.is_none());
            match (shape, previous) {
                (Duplicate, Some(previous)) => {
                    record = Written {
                        shape,
                        ..previous.clone()
                    }
                }
                (Collision, Some(previous)) => record.id = previous.id,
                (Duplicate | Collision, None) => record.shape = Plain,
                _ => {}
            }
            self.send(&producer, record).await;
        }
    }

    fn draw(&mut self, shape: Shape, partition: i32) -> Written {
        let number = self.written.len();
        // A record that is held has its own key, so that it blocks few others.
        let name = match shape {
            Shape::NotJson | Shape::Rejected | Shape::Collision => format!("held-{number}"),
            _ => format!("{partition}-{}", self.choices.below(2)),
        };
        let parts = KEYS[self.choices.below(KEYS.len())].split(|byte| *byte == b'#');
        Written {
            shape,
            number,
            id: number,
            key: Vec::from_iter(parts).join(name.as_bytes()),
            partition,
            offset: -1,
        }
    }

    async fn send(&mut self, producer: &FutureProducer, mut written: Written) {
        let (n, id) = (written.number, format!("id-{}", written.id));
        let value = match written.shape {
            Shape::Plain | Shape::Duplicate | Shape::Collision => Some(json!({ "n": n, "id": id })),
            Shape::Nul => Some(json!({ "n": n, "id": id, "text": "a\0b" })),
            Shape::Rejected => Some(json!({ "n": n, "id": id, "rejected": true })),
            Shape::CloudEvent => Some(json!({ "n": n })),
            Shape::StructuredCloudEvent => Some(json!({
                "specversion": "1.0", "id": id, "source": "/pay", "type": "Paid", "data": { "n": n },
            })),
            Shape::NotJson | Shape::Tombstone => None,
        };
        let value = value.map(|value| value.to_string());
        let value = value.or((written.shape == Shape::NotJson).then(|| "<a/>".to_owned()));
        let cloud = [
            ("ce_specversion", "1.0"),
            ("ce_id", &id),
            ("ce_source", "/pay"),
            ("ce_type", "Paid"),
            ("ce_contractid", "C-7"),
            ("type", "json"),
        ];
        let headers = cloud.iter().filter(|_| written.shape == Shape::CloudEvent);
        let headers = headers.fold(OwnedHeaders::new(), |all, &(key, value)| {
            all.insert(Header {
                key,
                value: Some(value),
            })
        });
        let record = FutureRecord::to(&self.scene.topic).partition(written.partition);
        let mut record = record.key(&written.key).headers(headers);
        record.payload = value.as_ref();
        written.offset = producer.send(record, LIMIT).await.unwrap().offset;
        self.written.push(written);
    }

    /// Without a process, the status must not be healthy once its last report is old and its lease has ended.
    async fn kill(&mut self) {
        self.settle().await;
        self.write(10, None).await;
        self.serving.take().unwrap().kill();
        self.write(5, None).await;
        let age = "WITH lease AS (UPDATE countersign.outbox_worker SET lease_until = lease_until - interval '2 minutes')
                   UPDATE countersign.inbox_partition SET reported_at = reported_at - interval '2 minutes' RETURNING topic";
        texts(&self.scene, age).await;
        let status = self.scene.output(&["status"]);
        let report = String::from_utf8_lossy(&status.stdout);
        assert!(
            report.contains("SUBSCRIPTION_UNSERVED") && !status.status.success(),
            "{report}"
        );
        self.serve();
    }

    /// Adds a partition and deletes its first records while no process runs, and then does what the status asks for.
    async fn truncate_new_partition(&mut self) {
        self.settle().await;
        assert_eq!(self.serving.take().unwrap().stop().await, Some(0));
        let partition = self.partitions;
        self.partitions += 1;
        self.scene
            .kafka()
            .grow(self.partitions.try_into().unwrap())
            .await;
        self.write(5, Some(partition)).await;
        let first = 1 + i64::try_from(self.choices.below(4)).unwrap();
        self.scene.kafka().delete_before(partition, first).await;
        self.serve();
        let known = format!(
            "inbox_partition WHERE partition = {partition} AND (truncated OR next_offset = 5)"
        );
        rows(&self.scene, &known, 1).await;
        let truncated = "SELECT partition::text FROM countersign.inbox_partition WHERE truncated";
        for partition in texts(&self.scene, truncated).await {
            listed(&self.scene, json!({ "state": "LOG_TRUNCATED" })).await;
            self.truncated.insert(partition.parse().unwrap());
            operate(&self.scene, "subscriptions reset billing");
        }
    }

    /// Erases a rejected record by the aggregate that its request showed.
    async fn erase(&mut self) {
        let record = self.draw(Shape::Rejected, 0);
        let mut config = rdkafka::ClientConfig::new();
        let producer = config
            .set("bootstrap.servers", &self.scene.brokers)
            .create()
            .unwrap();
        self.send(&producer, record).await;
        let Written { number, offset, .. } = *self.written.last().unwrap();
        let stored = format!("inbox_hold WHERE (partition, record_offset) = (0, {offset})");
        rows(&self.scene, &format!("{stored} AND trouble IS NOT NULL"), 1).await;
        let requests = self.requests.lock().unwrap().clone();
        let shown = requests.iter().find(|body| body["payload"]["n"] == number);
        let aggregate = shown.unwrap()["aggregate"]["id"].as_str().unwrap();
        let kind = ["", " --aggregate-type external"][self.choices.below(2)];
        let preview = operate(
            &self.scene,
            &format!("--json events erase --aggregate {aggregate}{kind}"),
        );
        let preview: Value = preview.lines().last().unwrap().parse().unwrap();
        let id = preview["erasureId"].as_str().unwrap();
        approve_erasure(&self.scene, id).await;
        operate(&self.scene, &format!("erasures apply {id}"));
        let left = format!("SELECT topic FROM countersign.{stored}");
        assert_eq!(
            texts(&self.scene, &left).await,
            [""; 0],
            "record {number} was not erased"
        );
    }

    /// Waits until the subscription has passed every record, and nothing is being retried.
    async fn settle(&self) {
        let ends = BTreeMap::from_iter(self.written.iter().map(|it| (it.partition, it.offset + 1)));
        let total: i64 = ends.values().sum();
        let settled = format!(
            "SELECT topic FROM countersign.inbox_subscription
              WHERE (SELECT sum(next_offset) FROM countersign.inbox_partition) = {total}
                AND NOT EXISTS (SELECT FROM countersign.inbox_hold WHERE trouble IS NULL AND retry_at IS NOT NULL)"
        );
        eventually("the subscription has passed every record", async || {
            texts(&self.scene, &settled).await.pop()
        })
        .await;
    }

    /// One fact about each record that a plain consumer can still read.
    fn read<T: Ord>(
        &self,
        topic: &str,
        partitions: i32,
        fact: fn(&BorrowedMessage<'_>) -> T,
    ) -> BTreeSet<T> {
        let consumer = consumer(&self.scene.brokers, topic, partitions);
        let bounds = |partition| consumer.fetch_watermarks(topic, partition, LIMIT).unwrap();
        let count: i64 = (0..partitions)
            .map(bounds)
            .map(|(start, end)| end - start)
            .sum();
        (0..count)
            .map(|_| fact(&consumer.poll(LIMIT).expect("a record").unwrap()))
            .collect()
    }

    async fn check(&self, seed: u64) {
        let topic = &self.scene.topic;
        let surviving = self.read(topic, self.partitions, |record| {
            (record.partition(), record.offset())
        });
        let dead_letters = self.read(&format!("{topic}.dead"), 1, |letter| {
            let source = letter
                .headers()
                .unwrap()
                .iter()
                .find(|header| header.key == "dead-letter-source");
            source.unwrap().value.unwrap().to_vec()
        });
        let position = "SELECT partition || '/' || record_offset FROM countersign";
        let held = texts(&self.scene, &format!("{position}.inbox_hold")).await;
        let erased = texts(&self.scene, &format!("{position}.outbox_erased_offset")).await;
        let requests = self.requests.lock().unwrap().clone();
        let (mut first_request, mut last_of_key) = (BTreeMap::new(), BTreeMap::new());
        let mut blocked_keys = BTreeSet::new();
        for record in &self.written {
            let about = format!("seed {seed}: {record:?}");
            let place = format!("{}/{}", record.partition, record.offset);
            // A tombstone has no number, so it is found by its offset and aggregate.
            let is_its = |body: &Value| match record.shape {
                Shape::Tombstone => body["aggregate"] == record.aggregate(),
                _ => body["payload"]["n"] == record.number,
            };
            let request = requests.iter().position(is_its);
            let id_is_shared = self
                .written
                .iter()
                .any(|it| it.id == record.id && it.number != record.number);
            if !surviving.contains(&(record.partition, record.offset)) {
                assert!(
                    self.truncated.contains(&record.partition),
                    "deleted unread without a report: {about}"
                );
            } else if held.contains(&place)
                || erased.contains(&place)
                || dead_letters.contains(format!("{topic}/{place}").as_bytes())
            {
                let may_be_held =
                    matches!(record.shape, Shape::NotJson | Shape::Rejected) || id_is_shared;
                assert!(
                    may_be_held || blocked_keys.contains(&record.key),
                    "held without a cause: {about}"
                );
                blocked_keys.insert(&record.key);
            } else {
                let request = request.unwrap_or_else(|| panic!("lost: {about}"));
                let is_cloud_event = matches!(
                    record.shape,
                    Shape::CloudEvent | Shape::StructuredCloudEvent
                );
                let contract = if is_cloud_event {
                    "payment.paid"
                } else {
                    "payment.other"
                };
                assert_eq!(requests[request]["contractId"], contract, "{about}");
                let id = requests[request]["eventId"].as_str().unwrap();
                assert_eq!(
                    *first_request.entry(id).or_insert(request),
                    request,
                    "its id was delivered with another record: {about}"
                );
                if record.shape != Shape::Duplicate {
                    assert!(
                        last_of_key.insert(&record.key, request) < Some(request),
                        "out of order: {about}"
                    );
                }
            }
        }
    }
}
