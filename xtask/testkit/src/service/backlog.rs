//! Measures how a subscription fetches a backlog. The application only consumes: it reads a topic
//! of plain JSON records, and posts each one to a webhook receiver.

use super::app::{LIMIT, TestApp};
use super::billing::query_column;
use super::receiver::Receiver;
use crate::kafka::client_config;
use crate::kafka::gateway::{FETCH, Gateway, find};
use crate::wait::{eventually, pass};
use rdkafka::consumer::{BaseConsumer, Consumer as _};
use rdkafka::producer::{BaseProducer, BaseRecord, Producer as _};
use std::net::SocketAddr;
use std::ops::Range;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

/// A response without records lists the partitions in fewer bytes.
const EMPTY_FETCH_BYTES: usize = 4_000;

/// Subscribes `s0`, `s1` and so on, one for each receiver.
/// `kafka` has further settings for the table `[kafka]`, and `each` for every subscription.
pub async fn app(partitions: i32, receivers: &[SocketAddr], kafka: &str, each: &str) -> TestApp {
    // The binary under test installs its own schema, so that another build can be measured too.
    let mut app = TestApp::new().await;
    app.topic += ".plain";
    app.create_topic(&app.topic, partitions).await;

    // Each subscription treats every record as the event type `plain.record`, with an id derived
    // from its offset. The secret signs the webhook requests.
    let mut profile = format!(
        "environment = 'development'\ndatabase = 'secret://env/DATABASE_URL'\n[kafka]\nbrokers = ['{}']\n{kafka}\n",
        app.brokers
    );
    for (number, address) in receivers.iter().enumerate() {
        profile += &format!(
            "[subscriptions.s{number}]\ntopic = '{}'\ncontracts = ['plain.record']\ndefault-contract = 'plain.record'\n\
             id = 'offset'\nurl = 'http://{address}/events'\nsecret = 'MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSw'\n{each}\n",
            app.topic
        );
    }

    crate::replace_file(app.path().join("countersign.toml"), profile);
    std::fs::remove_dir_all(app.path().join("messaging")).unwrap();
    app.run(&["migrate"]);
    app
}

/// Records for each of some partitions. Their keys are `PREFIX-PARTITION-N`.
#[derive(Clone)]
pub struct Backlog {
    pub prefix: &'static str,
    pub partitions: Range<i32>,
    /// The number of records in each partition.
    pub records: usize,
    /// The number of distinct keys in each partition.
    pub keys: usize,
    /// The approximate size of each value.
    pub bytes: usize,
    pub compression: &'static str,
}

impl Backlog {
    /// Records of 2 kB, with up to 100 keys in each partition.
    pub fn new(prefix: &'static str, partitions: Range<i32>, records: usize) -> Self {
        Self { prefix, partitions, records, keys: 100, bytes: 2_000, compression: "none" }
    }

    /// A fifth of each value is random hexadecimal digits, so it compresses to about a tenth.
    pub fn write(&self, app: &TestApp) {
        let mut config = client_config(&app.brokers);
        config.set("enable.idempotence", "true");

        let producer: BaseProducer =
            config.set("compression.type", self.compression).create().unwrap();

        const DIGITS_PER_DRAW: usize = 16;
        let padding = "x".repeat(self.bytes * 4 / 5);
        let draws = self.bytes / 5 / DIGITS_PER_DRAW;
        let mut random = 1_u64;
        for number in 0..self.records {
            let digits = (0..draws).map(|_| {
                // A linear congruential generator, with Knuth's multiplier.
                random = random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
                format!("{random:016x}")
            });

            let value = format!(r#"{{"text":"{}{padding}"}}"#, String::from_iter(digits));
            for partition in self.partitions.clone() {
                let key = format!("{}-{partition}-{}", self.prefix, number % self.keys);
                let record =
                    BaseRecord::to(&app.topic).partition(partition).key(&key).payload(&value);
                producer.send(record).map_err(|(error, _)| error).unwrap();
            }
            producer.poll(Duration::ZERO);
        }
        producer.flush(LIMIT).unwrap();
    }
}

/// Delivers a backlog of small records from one of 60 partitions. Returns the bytes that the
/// subscription fetched, as a multiple of a plain consumer's, and the peak memory in MiB.
pub async fn fetch_ratio(records: usize, compression: &'static str) -> (f64, f64) {
    let receiver = Receiver::start(Duration::ZERO);
    let app = app(60, &[receiver.address], "", "").await;
    Backlog { bytes: 160, compression, ..Backlog::new("key", 0..1, records) }.write(&app);

    // The gateway is a proxy for the broker, which counts the bytes of the fetch responses.
    let (gateway, fetched) = (Gateway::to(&app.brokers).await, Arc::new(AtomicUsize::new(0)));
    let counter = Arc::clone(&fetched);
    gateway.edit(move |key, response| {
        // The number of responses without records depends only on the run's duration.
        if key == FETCH && response.len() > EMPTY_FETCH_BYTES {
            counter.fetch_add(response.len(), Relaxed);
        }
    });

    // Measure a plain consumer first, and then the subscription.
    let (address, topic) = (gateway.address.to_string(), app.topic.clone());
    app.edit(&app.brokers, &address);
    tokio::task::spawn_blocking(move || read_first_partition(&address, &topic, records))
        .await
        .unwrap();
    let plain = fetched.swap(0, Relaxed);

    let serving = app.serve();
    // Each wait has its own deadline.
    for tenths in 1..=10 {
        receiver.accepts(records * tenths / 10).await;
    }

    receiver.assert_each_once_in_order();
    (fetched.load(Relaxed) as f64 / plain as f64, serving.peak_memory())
}

/// Measures how long one partition's backlog delays new records in the others.
///
/// The subscription reads a backlog in the first of 24 partitions over a slow link, and meanwhile
/// `late` is written. Returns the number of fetches with records until the last late record has
/// arrived, including the fetch in flight. `late` must be uncompressed, so that its keys can be
/// found in a response, and larger than an empty response.
pub async fn fetches_behind_backlog(compression: &'static str, late: &Backlog) -> usize {
    const BACKLOG_RECORDS: usize = 600;
    const TRANSFER_TIME: Duration = Duration::from_millis(500);
    let receiver = Receiver::start(Duration::ZERO);
    let app = app(24, &[receiver.address], "", "").await;
    Backlog { bytes: 200_000, compression, ..Backlog::new("key", 0..1, BACKLOG_RECORDS) }
        .write(&app);

    // Whether each response with records has a late one.
    let responses = Arc::new(Mutex::new(Vec::new()));
    let seen = Arc::clone(&responses);
    let gateway = Gateway::to(&app.brokers).await;
    // The link starts slower still, so that most of the backlog remains when `late` is written.
    gateway.slow_down(4 * TRANSFER_TIME);
    let late_key = format!("{}-", late.prefix);
    gateway.edit(move |key, response| {
        if key == FETCH && response.len() > EMPTY_FETCH_BYTES {
            seen.lock().unwrap().push(find(response, late_key.as_bytes()).is_some());
        }
    });

    app.edit(&app.brokers, &gateway.address.to_string());
    let _serving = app.serve();
    eventually("the backlog is being fetched", async || {
        (!responses.lock().unwrap().is_empty()).then_some(())
    })
    .await;

    late.write(&app);
    let before = responses.lock().unwrap().len();
    gateway.slow_down(TRANSFER_TIME);
    eventually("the late records are delivered", async || {
        let requests = receiver.requests();
        let arrived = requests.iter().filter(|request| request.aggregate.starts_with(late.prefix));
        (arrived.count() == late.partitions.len() * late.records).then_some(())
    })
    .await;

    let last = responses.lock().unwrap().iter().rposition(|is_late| *is_late).unwrap();

    // The consumer may have paused the backlog's partition for the others. That must neither skip
    // nor repeat a record.
    gateway.slow_down(Duration::ZERO);
    receiver.accepts(BACKLOG_RECORDS + late.partitions.len() * late.records).await;
    receiver.assert_each_once_in_order();
    (last + 1).saturating_sub(before)
}

fn read_first_partition(broker: &str, topic: &str, records: usize) {
    let consumer: BaseConsumer = client_config(broker)
        .set("group.id", topic)
        .set("enable.auto.commit", "false")
        .create()
        .unwrap();

    let mut partitions = rdkafka::TopicPartitionList::new();
    partitions.add_partition_offset(topic, 0, rdkafka::Offset::Beginning).unwrap();
    consumer.assign(&partitions).unwrap();
    for _ in 0..records {
        consumer.poll(LIMIT).unwrap().unwrap();
    }
}

/// The database's transactions per second and its buffer accesses per second, over `time`.
pub async fn database_load(app: &TestApp, time: Duration) -> [f64; 2] {
    let totals = async || {
        let query = "SELECT unnest(ARRAY[xact_commit + xact_rollback, blks_hit + blks_read])::text
                       FROM pg_stat_database WHERE datname = current_database()";
        let totals = query_column(app, query).await;
        [0, 1].map(|index| totals[index].parse::<f64>().unwrap())
    };

    // An idle session reports its statistics up to ten seconds late.
    pass(Duration::from_secs(15)).await;
    let (before, start) = (totals().await, Instant::now());
    pass(time).await;
    let after = totals().await;
    [0, 1].map(|index| (after[index] - before[index]) / start.elapsed().as_secs_f64())
}
