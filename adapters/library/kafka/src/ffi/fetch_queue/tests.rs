//! A `FetchQueue` on a mock cluster: its size limit covers all partitions together, and its errors
//! name their partition.

use super::*;
use rdkafka::mocking::MockCluster;
use rdkafka::producer::{BaseProducer, BaseRecord, DefaultProducerContext, Producer as _};
use rdkafka::{ClientConfig, ClientContext, Offset, Statistics, TopicPartitionList};
use std::sync::Mutex;
use std::time::{Duration, Instant};

const TOPIC: &str = "backlog";
const PARTITIONS: i32 = 12;
const RECORD_BYTES: usize = 100_000;
const TIMEOUT: Duration = Duration::from_secs(60);

/// The number of fetched records at each statistics report, and the reported errors.
#[derive(Default)]
struct Reports {
    records: Mutex<Vec<i64>>,
    errors: Mutex<Vec<KafkaError>>,
}

impl ClientContext for Reports {
    fn stats(&self, statistics: Statistics) {
        self.records.lock().unwrap().push(statistics.rxmsgs);
    }

    fn error(&self, error: KafkaError, _: &str) {
        self.errors.lock().unwrap().push(error);
    }
}

impl ConsumerContext for Reports {}

/// Each partition has one record. A fetch returns one record, and two exceed the queue's limit.
struct Backlog {
    queue: FetchQueue<Reports>,
    _cluster: MockCluster<'static, DefaultProducerContext>,
}

impl Backlog {
    fn read_from(offset_of: fn(i32) -> i64) -> Self {
        let cluster = MockCluster::new(1).unwrap();
        cluster.create_topic(TOPIC, PARTITIONS, 1).unwrap();
        let mut config = ClientConfig::new();
        config.set("bootstrap.servers", cluster.bootstrap_servers());

        let producer: BaseProducer = config.create().unwrap();
        for partition in 0..PARTITIONS {
            let record = BaseRecord::<(), [u8]>::to(TOPIC).partition(partition);
            producer.send(record.payload(&[0; RECORD_BYTES])).unwrap();
        }
        producer.flush(TIMEOUT).unwrap();

        config
            .set("group.id", "readers")
            .set("enable.auto.commit", "false")
            .set("auto.offset.reset", "error")
            .set("statistics.interval.ms", "100")
            .set("message.max.bytes", "64000")
            .set("fetch.max.bytes", "64000")
            .set("fetch.queue.backoff.ms", "10")
            .set("queued.max.messages.kbytes", "150");
        let consumer = Arc::new(config.create_with_context(Reports::default()).unwrap());

        let mut queue = FetchQueue::new(Arc::clone(&consumer), || {});
        let mut assignment = TopicPartitionList::new();
        for partition in 0..PARTITIONS {
            assert!(queue.add(TOPIC, partition));
            let offset = Offset::Offset(offset_of(partition));
            assignment.add_partition_offset(TOPIC, partition, offset).unwrap();
        }
        consumer.assign(&assignment).unwrap();
        Self { queue, _cluster: cluster }
    }

    /// Serves the client's callbacks until `probe` returns a value.
    fn until<T>(&self, mut probe: impl FnMut() -> Option<T>) -> T {
        let deadline = Instant::now() + TIMEOUT;
        loop {
            if let Some(value) = probe() {
                return value;
            }
            assert!(Instant::now() < deadline, "timed out");
            assert!(!matches!(self.queue.consumer.poll(Duration::from_millis(10)), Some(Ok(_))));
        }
    }

    /// Takes one record's size, or one error, for each partition.
    fn take_all(&self) -> BTreeMap<i32, Result<usize, Code>> {
        let next = || {
            let fetched = self.queue.poll()?;
            let size = fetched.message().map(|message| message.payload().unwrap().len());
            Some((fetched.partition(), size))
        };
        (0..PARTITIONS).map(|_| self.until(next)).collect()
    }
}

#[test]
fn stops_fetching_every_partition_while_the_queue_is_full() {
    let backlog = Backlog::read_from(|_| 0);
    let reports = backlog.queue.consumer.context();

    // Wait until the count has stayed the same over four statistics reports. Two records fill the
    // queue, so the other ten must not have been fetched.
    let fetched = backlog.until(|| match reports.records.lock().unwrap()[..] {
        [.., earlier, _, _, latest] if latest >= 2 && latest == earlier => Some(latest),
        _ => None,
    });
    assert_eq!(fetched, 2);

    let expected = (0..PARTITIONS).map(|partition| (partition, Ok(RECORD_BYTES)));
    assert_eq!(backlog.take_all(), expected.collect());
}

#[test]
fn names_the_partition_of_an_error_and_tells_the_context() {
    const FAILING: i32 = 7;
    const BEYOND_THE_END: i64 = 100;
    let backlog =
        Backlog::read_from(|partition| if partition == FAILING { BEYOND_THE_END } else { 0 });

    let mut errors = backlog.take_all();
    errors.retain(|_, result| result.is_err());
    assert_eq!(errors, BTreeMap::from([(FAILING, Err(Code::AutoOffsetReset))]));

    let reported = backlog.queue.consumer.context().errors.lock().unwrap().clone();
    assert!(reported.contains(&KafkaError::Global(Code::AutoOffsetReset)), "{reported:?}");
}
