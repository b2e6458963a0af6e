//! Runs the conformance suite that every broker adapter must pass. It publishes on two *lanes*,
//! which are independent ordered streams. A journal is one partition, so each lane gets its own.

use application_core::relay::ports::Routes;
use application_core::relay::ports::{Batch, PublishResult, RelayBroker, TopicCheck};
use conformance::suite::{Arrived, BrokerCase, BrokerSubject};
use domain_core::envelope::Envelope;
use domain_core::failure::Failure;
use domain_core::hashing::envelope_sha256;
use domain_core::lane::Lane;
use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use outbound_journal::broker::{EnvelopePublished, JournalBroker, MAX_ENVELOPE_BYTES};
use std::sync::Arc;

struct Journals([JournalBroker; 2]);

impl Journals {
    fn of(&self, lane: &Lane) -> &JournalBroker {
        &self.0[usize::try_from(lane.number).expect("0 or 1")]
    }
}

#[async_trait::async_trait]
impl RelayBroker for Journals {
    fn publish(&self, batch: Batch) -> BoxFuture<'static, PublishResult> {
        let published = self.of(&batch.lane).publish(batch);
        // The suite looks an offset up in a list; the first record is number 1.
        let from_zero = |mut published: PublishResult| {
            published.offsets.iter_mut().for_each(|offset| *offset -= 1);
            published
        };
        published.map(from_zero).boxed()
    }

    fn reachable(&self) -> Result<(), Failure> {
        self.0.iter().try_for_each(RelayBroker::reachable)
    }

    fn ready(&self, lane: &Lane) -> Result<(), Failure> {
        self.of(lane).ready(lane)
    }

    async fn check_topic(&self, lane: &Lane) -> TopicCheck {
        self.of(lane).check_topic(lane).await
    }

    fn publishes_on_settle(&self) -> bool {
        false
    }

    fn routes(&self) -> Option<Arc<Routes>> {
        None
    }
}

#[async_trait::async_trait]
impl BrokerSubject for Journals {
    fn broker(&self) -> &dyn RelayBroker {
        self
    }

    fn lanes(&self) -> [Lane; 2] {
        [0, 1].map(|number| Lane {
            number,
            destination: "shop-events".parse().expect("a name"),
            partition: 0,
        })
    }

    /// A payload that makes the envelope too large for a record.
    fn refused_payload(&self) -> String {
        format!(r#"{{"text":"{}"}}"#, "x".repeat(MAX_ENVELOPE_BYTES))
    }

    /// The events that have arrived on a lane, in order.
    async fn log(&self, lane: &Lane) -> Vec<Arrived> {
        let mut reader = self.of(lane).journal().reader().expect("a reader");
        let mut log = Vec::new();
        while let Some(record) = reader.next_record().expect("readable") {
            let published = EnvelopePublished::read(&record).expect("an envelope");
            let document = std::str::from_utf8(&published.envelope).expect("UTF-8");
            log.push(Arrived {
                event_id: Envelope::read(document).expect("the one layout").event_id.to_owned(),
                key: published.partition_key.to_hex(),
                sha256: *envelope_sha256(&published.envelope).as_bytes(),
            });
        }
        log
    }
}

/// Runs one case on new journals. The macro below defines a test for each case.
fn run(_name: &str, case: BrokerCase) {
    let folder = tempfile::tempdir().expect("a folder");
    let open = |name| JournalBroker::open(&folder.path().join(name)).expect("opened");
    let journals = Journals(["first", "second"].map(open));
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build();
    runtime.expect("a runtime").block_on(case(&journals));
}

conformance::broker!(run);
