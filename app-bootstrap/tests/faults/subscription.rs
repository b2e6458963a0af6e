//! A webhook subscription to a topic that another producer writes must account for every record. A
//! seed chooses the records' formats and the order of the faults: a killed process, a truncated
//! partition, a replay, and an erasure or a stalled receiver. Workers also freeze, go silent and
//! are all removed. Finally the subscription is renamed.
//!
//! Invariant, checked against a plain Kafka consumer and the receiver's log: each record is
//! delivered once per id and in the order of its key, unless the product reports it as held,
//! dead-lettered, erased or truncated. Every request has its record's metadata.

mod procedures;
mod records;
mod workers;

use crate::app::{LIMIT, Serving, TestApp, consumer, eventually};
use crate::{Random, RunSettings};
use rdkafka::consumer::Consumer as _;
use rdkafka::message::{BorrowedMessage, Header, Headers as _, Message as _, OwnedHeaders};
use rdkafka::producer::{FutureProducer, FutureRecord};
use records::{Shape, Written};
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use testkit::service::billing::{
    Billing, await_row_count, await_subscription, query_column, run_audited,
};
use testkit::service::mock_registry::use_mock_with;
use testkit::tcp_proxy::{Outage, TcpProxy};

/// The subscription's settings. `types` maps the producer's type names to contracts (event types).
const SETTINGS: &str = r#"start = "latest"
id = "json:/id"
types = ["Paid=payment.paid", "Other=payment.other", "Twin=payment.other"]
forward-headers = ["X-Tenant"]
unions = "unwrap"
timeout = "5s"
retry-schedule = ["10ms"]"#;
const CONTRACTS: &str = r#"contracts = ["payment.paid", "payment.other"]"#;
/// Keys as text, in binary, and as Kafka Connect's `JsonConverter` writes them.
/// `#` stands for the key's name.
const KEYS: [&[u8]; 3] =
    [b"k#", b"\0\xff#", br#"{"schema": {"type": "string", "optional": false}, "payload": "w#"}"#];

#[derive(Clone, Copy, PartialEq, Eq)]
enum Setup {
    Default,
    /// A dead-letter topic, and a memory budget that one record exceeds.
    SmallBudget,
    /// `delivery = "worker"`.
    Workers,
}

#[derive(Clone, Copy)]
enum Fault {
    Kill,
    Truncate,
    Replay,
    Stall,
    Erase,
    FreezeWorkers,
    SilenceWorkers,
    RemoveWorkers,
}

struct SubscriptionFaultRun {
    /// Dropped before the app, which owns its log.
    serving: Option<Serving>,
    app: TestApp,
    /// The webhook receiver of the subscription `billing`.
    billing: Billing,
    random: Random,
    partitions: i32,
    written: Vec<Written>,
    _registry: TcpProxy,
    /// The workers' connections to the database, if there are workers.
    workers: Option<TcpProxy>,
    /// Every request's body, with its headers as `metadata`.
    requests: Arc<Mutex<Vec<Value>>>,
    /// The partitions that the product has reported as truncated.
    truncated: BTreeSet<i32>,
}

#[tokio::test(flavor = "multi_thread")]
async fn accounts_for_every_record_of_a_short_seed() {
    run(RunSettings::from_environment().seed, Setup::Default).await;
}

/// Twenty seeds in one test would reach its time limit on a busy machine.
mod release_tier {
    macro_rules! seeds {
        ($($name:ident: $seeds:expr, $setup:ident;)*) => {$(
            #[tokio::test(flavor = "multi_thread")]
            async fn $name() {
                for seed in $seeds {
                    super::run(seed, super::Setup::$setup).await;
                }
            }
        )*};
    }

    seeds! {
        accounts_for_every_record_of_seeds_2_to_6: 2..=6, Default;
        accounts_for_every_record_of_seeds_7_to_11: 7..=11, Default;
        accounts_for_every_record_of_seeds_12_to_16: 12..=16, Default;
        accounts_for_every_record_of_seeds_17_to_21: 17..=21, Default;
        accounts_for_every_record_of_seeds_2_to_6_with_a_small_budget: 2..=6, SmallBudget;
        accounts_for_every_record_of_seeds_7_to_11_with_a_small_budget: 7..=11, SmallBudget;
        accounts_for_every_record_of_seeds_12_to_16_with_a_small_budget: 12..=16, SmallBudget;
        accounts_for_every_record_of_seeds_17_to_21_with_a_small_budget: 17..=21, SmallBudget;
        accounts_for_every_record_of_seeds_2_to_4_with_workers: 2..=4, Workers;
    }
}

async fn run(seed: u64, setup: Setup) {
    println!("COUNTERSIGN_FAULT_SEED={seed}");
    let mut fault_run = SubscriptionFaultRun::with_late_topic(seed, setup).await;
    // With a dead-letter topic, no record is held that could be erased.
    let last = if setup == Setup::SmallBudget { Fault::Stall } else { Fault::Erase };
    let mut faults =
        Vec::from(fault_run.random.shuffled([Fault::Kill, Fault::Truncate, Fault::Replay, last]));
    if setup == Setup::Workers {
        for fault in [Fault::FreezeWorkers, Fault::SilenceWorkers, Fault::RemoveWorkers] {
            faults.insert(fault_run.random.below(faults.len() + 1), fault);
        }
    }

    for fault in faults {
        fault_run.write(15, None).await;
        match fault {
            Fault::Kill => fault_run.kill().await,
            Fault::Truncate => fault_run.truncate_new_partition().await,
            Fault::Replay => fault_run.replay().await,
            Fault::Stall => fault_run.stall().await,
            Fault::Erase => fault_run.erase().await,
            Fault::FreezeWorkers => fault_run.interrupt_workers(Outage::Frozen).await,
            Fault::SilenceWorkers => fault_run.interrupt_workers(Outage::Silent).await,
            Fault::RemoveWorkers => fault_run.remove_workers().await,
        }
    }

    fault_run.settle().await;
    fault_run.assert_every_record_is_accounted_for(seed).await;
    fault_run.rename().await;
}

impl SubscriptionFaultRun {
    /// Starts the subscription before its topic exists. The topic is then created and written while
    /// no process runs, and those records must be delivered despite `start = "latest"`.
    async fn with_late_topic(seed: u64, setup: Setup) -> Self {
        let app = TestApp::migrated().await;
        let billing = Billing::subscribe(&app, SETTINGS).await;
        // Without a destination, the `topic` key in the profile belongs to the subscription.
        app.edit("[destinations.shop-events]", "");
        app.edit("destination = \"shop-events\"\n", "");
        app.edit(r#"contracts = ["shop.order.placed"]"#, CONTRACTS);

        // A killed process's partitions are reassigned after this time.
        app.edit("[kafka]", "[kafka]\nsession-timeout = \"6s\"");
        let registry = use_mock_with(&app, records::schema).await;
        let dead_letters = format!("{}.dead", app.topic);
        app.create_topic(&dead_letters, 1).await;
        if setup == Setup::SmallBudget {
            app.edit("[kafka]", "[kafka]\nconsumer-memory = 1024");
            app.edit(SETTINGS, &format!("{SETTINGS}\ndead-letter-topic = '{dead_letters}'"));
        }

        let workers = match setup {
            Setup::Workers => Some(billing.switch_to_workers(&app).await),
            Setup::Default | Setup::SmallBudget => None,
        };

        // A request that an outage interrupts costs an attempt, besides the one that every third
        // record fails.
        if workers.is_some() {
            app.edit(r#"["10ms"]"#, r#"["10ms", "10ms", "10ms", "10ms"]"#);
        }

        // This service only consumes, so it has no contract files.
        std::fs::remove_dir_all(app.path().join("messaging")).unwrap();
        let requests = Arc::<Mutex<Vec<Value>>>::default();
        let log = Arc::clone(&requests);

        let mut failed = BTreeSet::new();
        billing.respond_with_metadata(move |body, metadata| {
            let mut request = body.clone();
            request["metadata"] = metadata.clone();
            log.lock().unwrap().push(request);
            match body["payload"]["n"].as_u64() {
                _ if body["payload"]["rejected"] == true => 400,
                // Every third record fails once, and is stored for a retry.
                Some(n) if n % 3 == 0 && failed.insert(n) => 503,
                _ => 200,
            }
        });

        app.kafka().delete().await;
        let serving = app.serve_fast();
        serving.logged("CONSUMER_WAITS").await;
        await_row_count(&app, "inbox_awaited_topic", 1).await;
        assert_eq!(serving.stop().await, Some(0));

        app.create_topic(&app.topic, 2).await;
        let mut fault_run = Self {
            app,
            billing,
            _registry: registry,
            workers,
            random: Random(seed),
            serving: None,
            partitions: 2,
            written: Vec::new(),
            requests,
            truncated: BTreeSet::new(),
        };
        fault_run.write(10, None).await;
        fault_run.serve();
        fault_run
    }

    fn serve(&mut self) {
        let log = ("RUST_LOG", "info,inbound_messaging_kafka::prefetch=debug");
        self.serving =
            Some(self.app.serve_with("countersign.toml", &[TestApp::SHORT_INTERVALS, log]));
    }

    /// Withholds the responses until one partition has had to give its buffer to another.
    async fn stall(&mut self) {
        self.settle().await;
        let rewinds = |fault_run: &Self| {
            fault_run.serving.as_ref().unwrap().log().matches("rewinding").count()
        };
        let before = rewinds(self);
        self.billing.withhold_responses();
        self.write(10, Some(0)).await;

        // The first partition fills its buffer meanwhile.
        crate::pass(std::time::Duration::from_secs(3)).await;
        self.write(10, Some(1)).await;
        eventually("a partition is rewound", async || (rewinds(self) > before).then_some(())).await;
        self.billing.release_responses();
    }

    /// Writes records of random shapes, to partition `only` or to any.
    /// A key belongs to one partition.
    async fn write(&mut self, count: usize, only: Option<i32>) {
        use Shape::{
            Apicurio, AvroUnion, CloudEvent, Collision, Duplicate, Lookalike, NotJson, Nul, Plain,
            ProtobufAny, Rejected, StructuredCloudEvent, Tombstone, Twin, Unlisted,
        };

        const SHAPES: [Shape; 17] = [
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
            Twin,
            Unlisted,
            Lookalike,
            AvroUnion,
            ProtobufAny,
            Apicurio,
        ];

        let mut config = rdkafka::ClientConfig::new();
        config.set("bootstrap.servers", &self.app.brokers);

        let producer: FutureProducer = config.set("linger.ms", "0").create().unwrap();
        for _ in 0..count {
            let shape = SHAPES[self.random.below(SHAPES.len())];
            let random_partition = self.random.below(self.partitions.try_into().unwrap());
            let mut record = self.draw(shape, only.unwrap_or(random_partition.try_into().unwrap()));

            // Three shapes repeat part of an earlier record, which must be a plain one.
            let previous =
                self.written.last().filter(|written| written.shape == Plain && only.is_none());
            match (shape, previous) {
                (Duplicate, Some(previous)) => record = Written { shape, ..previous.clone() },
                (Collision, Some(previous)) => record.id = previous.id,
                (Twin, _) => {
                    let original = self.draw(Plain, record.partition);
                    self.send(&producer, original).await;
                }
                (Duplicate | Collision, None) => record.shape = Plain,
                _ => {}
            }
            self.send(&producer, record).await;
        }
    }

    /// Prepares the next record with a random key. `send` fills in its offset.
    fn draw(&mut self, shape: Shape, partition: i32) -> Written {
        let number = self.written.len();
        // A record that is held has its own key, so that it blocks few others.
        let name = match shape {
            Shape::NotJson | Shape::Apicurio | Shape::Rejected | Shape::Collision | Shape::Twin => {
                format!("held-{number}")
            }
            _ => format!("{partition}-{}", self.random.below(2)),
        };

        let parts = KEYS[self.random.below(KEYS.len())].split(|byte| *byte == b'#');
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
        let value = written.value();
        let headers = written.headers().iter().fold(OwnedHeaders::new(), |all, (key, value)| {
            all.insert(Header { key, value: Some(value) })
        });
        let record = FutureRecord::to(&self.app.topic).partition(written.partition);
        let mut record = record.key(&written.key).headers(headers);
        record.payload = value.as_ref();
        written.offset = producer.send(record, LIMIT).await.unwrap().offset;
        self.written.push(written);
    }

    /// Without a process, the status must not be healthy once its last report is old and its lease
    /// has ended.
    async fn kill(&mut self) {
        self.settle().await;
        self.write(10, None).await;
        self.serving.take().unwrap().kill();
        self.write(5, None).await;

        let expire_lease_and_report = "WITH lease AS (UPDATE countersign.outbox_worker SET lease_until = lease_until - interval '2 minutes')
                   UPDATE countersign.inbox_partition SET reported_at = reported_at - interval '2 minutes' RETURNING topic";
        query_column(&self.app, expire_lease_and_report).await;
        let status = self.app.output(&["status"]);
        let report = String::from_utf8_lossy(&status.stdout);
        assert!(report.contains("SUBSCRIPTION_UNSERVED") && !status.status.success(), "{report}");

        self.serve();
    }

    /// Adds a partition and deletes its first records while no process runs, and then does what the
    /// status asks for.
    async fn truncate_new_partition(&mut self) {
        self.settle().await;
        assert_eq!(self.serving.take().unwrap().stop().await, Some(0));
        let partition = self.partitions;
        self.partitions += 1;
        self.app.kafka().grow(self.partitions.try_into().unwrap()).await;
        self.write(5, Some(partition)).await;

        // Delete between one and four of the five records.
        let first_kept = 1 + i64::try_from(self.random.below(4)).unwrap();
        self.app.kafka().delete_before(partition, first_kept).await;
        self.serve();

        // Waits until the subscription has either reported the truncation or passed all five
        // records.
        let known = format!(
            "inbox_partition WHERE partition = {partition} AND (truncated OR next_offset = 5)"
        );
        await_row_count(&self.app, &known, 1).await;

        let truncated = "SELECT partition::text FROM countersign.inbox_partition WHERE truncated";
        for partition in query_column(&self.app, truncated).await {
            await_subscription(&self.app, json!({ "state": "LOG_TRUNCATED" })).await;
            self.truncated.insert(partition.parse().unwrap());
            run_audited(&self.app, "subscriptions reset billing");
        }
    }

    /// Waits until the subscription has passed every record, and each stored one is held or behind
    /// a held one.
    async fn settle(&self) {
        let ends = BTreeMap::from_iter(
            self.written.iter().map(|written| (written.partition, written.offset + 1)),
        );
        let total: i64 = ends.values().sum();
        // In `inbox_hold`, `scope` is the key, `came` is the order of arrival, and `trouble` is set
        // on a held record.
        let settled = format!(
            "SELECT topic FROM countersign.inbox_subscription
              WHERE (SELECT sum(next_offset) FROM countersign.inbox_partition) = {total}
                AND NOT EXISTS (SELECT FROM countersign.inbox_hold h WHERE NOT EXISTS (
                        SELECT FROM countersign.inbox_hold WHERE scope = h.scope AND came <= h.came AND trouble IS NOT NULL))"
        );

        eventually("the subscription has passed every record", async || {
            query_column(&self.app, &settled).await.pop()
        })
        .await;
    }

    /// Reads the whole topic with a plain consumer, and applies `extract` to each record.
    fn read<T: Ord>(
        &self,
        topic: &str,
        partitions: i32,
        extract: fn(&BorrowedMessage<'_>) -> T,
    ) -> BTreeSet<T> {
        let consumer = consumer(&self.app.brokers, topic, partitions);
        let watermarks = |partition| consumer.fetch_watermarks(topic, partition, LIMIT).unwrap();
        let count: i64 = (0..partitions).map(watermarks).map(|(start, end)| end - start).sum();
        (0..count).map(|_| extract(&consumer.poll(LIMIT).expect("a record").unwrap())).collect()
    }

    async fn assert_every_record_is_accounted_for(&self, seed: u64) {
        let topic = &self.app.topic;
        let surviving =
            self.read(topic, self.partitions, |record| (record.partition(), record.offset()));
        let dead_letters = self.read(&format!("{topic}.dead"), 1, |letter| {
            let source =
                letter.headers().unwrap().iter().find(|header| header.key == "dead-letter-source");
            source.unwrap().value.unwrap().to_vec()
        });

        let position = "SELECT partition || '/' || record_offset FROM countersign";
        let held = query_column(&self.app, &format!("{position}.inbox_hold")).await;
        let erased = query_column(&self.app, &format!("{position}.outbox_erased_offset")).await;
        let requests = self.requests.lock().unwrap().clone();

        // Both maps hold indexes into `requests`.
        let mut first_request_by_id = BTreeMap::new();
        let mut last_request_by_key = BTreeMap::new();
        let mut blocked_keys = BTreeSet::new();
        for record in &self.written {
            let about = format!("seed {seed}: {record:?}");
            let location = format!("{}/{}", record.partition, record.offset);
            // A tombstone has no number, so it is found by its offset and aggregate.
            let is_for_record = |body: &Value| match record.shape {
                Shape::Tombstone => body["aggregate"] == record.aggregate(),
                _ => {
                    body["payload"]["n"] == record.number
                        && body["aggregate"]["id"] == record.aggregate()["id"]
                }
            };
            for request in requests.iter().filter(|request| is_for_record(request)) {
                assert_eq!(request["metadata"], record.metadata(), "{about}");
            }

            let request = requests.iter().position(is_for_record);
            let id_is_shared = self
                .written
                .iter()
                .any(|written| written.id == record.id && written.key != record.key);

            if !surviving.contains(&(record.partition, record.offset)) {
                // Kafka deleted the record.
                assert!(
                    self.truncated.contains(&record.partition),
                    "deleted unread without a report: {about}"
                );
            } else if held.contains(&location)
                || erased.contains(&location)
                || dead_letters.contains(format!("{topic}/{location}").as_bytes())
            {
                // The record was set aside, which needs a cause in itself or earlier in its key.
                let may_be_held =
                    matches!(record.shape, Shape::NotJson | Shape::Apicurio | Shape::Rejected)
                        || id_is_shared;
                assert!(
                    may_be_held || blocked_keys.contains(&record.key),
                    "held without a cause: {about}"
                );
                blocked_keys.insert(&record.key);
            } else if record.shape != Shape::Unlisted {
                // Every other record must have been delivered, unless its type is filtered out.
                let request = request.unwrap_or_else(|| panic!("lost: {about}"));
                let contract =
                    if record.is_cloud_event() { "payment.paid" } else { "payment.other" };
                assert_eq!(requests[request]["contractId"], contract, "{about}");

                let id = requests[request]["eventId"].as_str().unwrap();
                assert_eq!(
                    *first_request_by_id.entry(id).or_insert(request),
                    request,
                    "its id was delivered with another record: {about}"
                );

                if record.shape != Shape::Duplicate {
                    let previous_request = last_request_by_key.insert(&record.key, request);
                    assert!(
                        previous_request.is_none_or(|previous| previous < request),
                        "out of order: {about}"
                    );
                }
            }
        }
    }
}
