//! The embedded journal as the broker of `countersign dev`.
//!
//! A journal record holds at most [`MAX_ENVELOPE_BYTES`], so a larger envelope is split into
//! consecutive records that start with [`FIRST`], [`MIDDLE`] or [`LAST`]. An envelope itself starts
//! with `{`.
//!
//! Invariant: an event is acknowledged, printed and read only when its last record is on disk.

use crate::config::Profile;
use crate::runtime::{BrokerStatus, ManagedBroker};
use anyhow::Context as _;
use application_core::relay::ports::{Batch, Broker, OutboxEvent, PublishResult, TopicCheck};
use application_core::wire::WireRecords;
use domain_core::failure::Failure;
use domain_core::lane::Lane;
use futures_util::future::BoxFuture;
use outbound_journal::broker::{EnvelopePublished, JournalBroker, MAX_ENVELOPE_BYTES, registry};
use outbound_journal::{OpenError, ReadError, Reader, Schemas, export_valid};
use outbound_persistence_postgres::PostgresStore;
use std::path::{Path, PathBuf};
use std::sync::Arc;

const FIRST: u8 = b'<';
const MIDDLE: u8 = b'+';
const LAST: u8 = b'>';

/// Is called with each acknowledged envelope.
type Listener = Arc<dyn Fn(&[u8]) + Send + Sync>;

pub(crate) struct DevJournal {
    broker: JournalBroker,
    store: Arc<PostgresStore>,
    offset_base: i64,
    listener: Listener,
}

/// Reads whole envelopes from the start of the journal.
pub(crate) struct EnvelopeReader {
    records: Reader,
    offset_base: i64,
    partial: Vec<u8>,
}

/// Opens a broker's journal. A process that was killed while writing may have left an incomplete
/// record. It was never acknowledged, so it is dropped and the outbox sends its event again. A file
/// that was truncated later looks the same, so the original is kept.
pub(crate) fn open(path: &Path) -> anyhow::Result<JournalBroker> {
    let torn = match JournalBroker::open(path) {
        Err(OpenError::History { source: ReadError::Rejected(torn), .. })
            if torn.is_truncated_tail() =>
        {
            torn
        }
        opened => return Ok(opened?),
    };

    let draft = tempfile::tempdir_in(path.parent().context("the journal has no directory")?)?;
    let whole = draft.path().join("whole");
    export_valid(path, &whole, Schemas::Registry(registry()), |_, _| {})?;

    let original = keep_original(path)
        .with_context(|| format!("cannot copy {} before repairing it", path.display()))?;
    std::fs::rename(whole, path)?;
    tracing::warn!(
        journal = %path.display(), original = %original.display(), cause = %torn,
        "dropped an incomplete last record and kept the original file"
    );
    Ok(JournalBroker::open(path)?)
}

/// Copies the journal to `PATH.torn-N`, with the first unused number.
fn keep_original(path: &Path) -> anyhow::Result<PathBuf> {
    let mut names = (1..u32::MAX).map(|number| path.with_added_extension(format!("torn-{number}")));
    let copy = names.find(|name| !name.exists()).context("no unused name")?;
    std::fs::copy(path, &copy)?;
    std::fs::File::open(&copy)?.sync_all()?;
    Ok(copy)
}

impl DevJournal {
    /// An event's offset is `offset_base` plus the number of its last record.
    pub(crate) fn new(
        broker: JournalBroker,
        store: Arc<PostgresStore>,
        offset_base: i64,
        listener: impl Fn(&[u8]) + Send + Sync + 'static,
    ) -> Self {
        Self { broker, store, offset_base, listener: Arc::new(listener) }
    }

    pub(crate) fn reader(&self) -> anyhow::Result<EnvelopeReader> {
        Ok(EnvelopeReader {
            records: self.broker.journal().reader()?,
            offset_base: self.offset_base,
            partial: Vec::new(),
        })
    }
}

#[async_trait::async_trait]
impl Broker for DevJournal {
    fn publish(&self, batch: Batch) -> BoxFuture<'static, PublishResult> {
        let events = Arc::clone(&batch.events);
        let mut fragments = Vec::new();
        let mut last_fragments = Vec::new();
        for event in events.iter() {
            fragments.extend(split(&event.envelope).into_iter().map(|envelope| OutboxEvent {
                position: event.position,
                event_id: event.event_id.clone(),
                key: event.key.clone(),
                envelope,
                envelope_sha256: event.envelope_sha256,
                traceparent: event.traceparent.clone(),
                tracestate: None,
            }));
            last_fragments.push(fragments.len() - 1);
        }

        let written = self.broker.publish(Batch { events: Arc::new(fragments), ..batch });
        let offset_base = self.offset_base;
        let listener = Arc::clone(&self.listener);
        let store = Arc::clone(&self.store);

        Box::pin(async move {
            let written = written.await;
            let numbers = last_fragments.iter().map_while(|last| written.offsets.get(*last));
            let offsets: Vec<_> = numbers.map(|number| offset_base + number).collect();
            for event in &events[..offsets.len()] {
                listener(&event.envelope);
            }

            if let Some(last) = events[..offsets.len()].last() {
                // An error is ignored: the relay reports an outage, and the next batch records a
                // later position.
                drop(store.mark_journaled(last.position).await);
            }
            PublishResult { offsets, ..written }
        })
    }

    /// Stores envelopes whatever the wire format, because its only readers are webhooks, which post
    /// envelopes.
    fn publish_formatted(&self, batch: Batch, _: WireRecords) -> BoxFuture<'static, PublishResult> {
        self.publish(batch)
    }

    fn reachable(&self) -> Result<(), Failure> {
        self.broker.reachable()
    }

    fn ready(&self, lane: &Lane) -> Result<(), Failure> {
        self.broker.ready(lane)
    }

    async fn check_topic(&self, lane: &Lane) -> TopicCheck {
        self.broker.check_topic(lane).await
    }
}

#[async_trait::async_trait]
impl ManagedBroker for DevJournal {
    fn producer(self: Arc<Self>) -> Arc<dyn Broker> {
        self
    }

    fn status(&self) -> anyhow::Result<BrokerStatus> {
        match self.reachable() {
            Ok(()) => Ok(BrokerStatus::default()),
            Err(failure) => {
                anyhow::bail!("{failure}; check the disk and restart `countersign dev`")
            }
        }
    }

    /// A journal has no credentials, and accepts every destination.
    async fn reload(&self, _: &Profile) -> anyhow::Result<()> {
        Ok(())
    }
}

impl EnvelopeReader {
    /// The next envelope with its offset, or `None` at the current end of the journal.
    pub(crate) fn next_envelope(&mut self) -> anyhow::Result<Option<(i64, EnvelopePublished)>> {
        while let Some(record) = self.records.next_record()? {
            let offset = self.offset_base + i64::try_from(record.sequence.value())?;
            let mut published = EnvelopePublished::read(&record)?;
            match published.envelope.split_first() {
                // Also discards the fragments of an envelope whose write was interrupted.
                Some((&FIRST, part)) => self.partial = part.to_vec(),
                Some((&MIDDLE, part)) => self.partial.extend(part),
                Some((&LAST, part)) => {
                    self.partial.extend(part);
                    published.envelope = std::mem::take(&mut self.partial);
                    return Ok(Some((offset, published)));
                }
                _ => return Ok(Some((offset, published))),
            }
        }
        Ok(None)
    }
}

fn split(envelope: &[u8]) -> Vec<Vec<u8>> {
    if envelope.len() <= MAX_ENVELOPE_BYTES {
        return vec![envelope.to_vec()];
    }

    let parts = envelope.chunks(MAX_ENVELOPE_BYTES - 1);
    let last = parts.len() - 1;
    let marked = parts.enumerate().map(|(index, part)| {
        let marker = match index {
            0 => FIRST,
            _ if index == last => LAST,
            _ => MIDDLE,
        };
        [&[marker], part].concat()
    });
    marked.collect()
}
