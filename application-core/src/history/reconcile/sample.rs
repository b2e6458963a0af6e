//! Compares a destination's settings with the records that other producers have written to its
//! topic.
//!
//! Invariant: a warning quotes no key and no value.

use super::verify::{ENVELOPE_START, observed, outbox_record};
use crate::history::ports::topic_reader::{ReadFrom, TopicReadError, TopicReader, TopicRecord};
use crate::wire::{DestinationFormat, Format, KeySource};
use domain_core::lane::Partitioner;
use std::collections::BTreeSet;

/// The offsets that are read at the end of each partition.
const SAMPLE_OFFSETS: i64 = 20;
/// The length of a hashed record key: a SHA-256 in hexadecimal.
const HASHED_KEY_BYTES: usize = 64;

/// A destination's setting that a sample can contradict.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Setting {
    /// `format`.
    Format,
    /// `key`.
    Key,
    /// `partitioner`.
    Partitioner,
}

/// A setting that would surprise the topic's consumers.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Mismatch {
    /// The setting.
    pub setting: Setting,
    /// The warning, with its remedy.
    pub text: String,
    /// False if at most a tenth of the keys disagree, as a console producer's would.
    pub is_clear: bool,
}

#[derive(Default)]
struct Sample {
    partitions: i32,
    has_records: bool,
    has_envelopes: bool,
    /// Each key with its partition.
    keys: BTreeSet<(Vec<u8>, i32)>,
}

/// Reads the latest records of a topic, and warns about each setting that would surprise its
/// consumers. A topic that already has records of this destination gets no warnings.
///
/// # Errors
/// The topic cannot be read.
pub async fn sample_topic(
    reader: &dyn TopicReader,
    destination: &str,
    topic: &str,
    format: DestinationFormat,
    partitioner: Partitioner,
) -> Result<Vec<Mismatch>, TopicReadError> {
    let ends = reader.end_offsets(topic).await?;
    if ends.values().all(|end| *end == 0) {
        return Ok(Vec::new());
    }

    let mut sample =
        Sample { partitions: i32::try_from(ends.len()).unwrap_or(i32::MAX), ..Sample::default() };
    let starts =
        ends.into_iter().map(|(partition, end)| (partition, (end - SAMPLE_OFFSETS).max(0)));

    let mut cursor = reader.read(topic, ReadFrom::Offsets(starts.collect())).await?;
    while let Some(records) = cursor.next_batch().await? {
        for record in records {
            // A record that an outbox has published names its destination.
            let from_outbox = outbox_record((&record, observed(&record)));
            if from_outbox.is_some_and(|own| own.destination == destination) {
                return Ok(Vec::new());
            }
            sample.add(record);
        }
    }
    Ok(sample.warnings(&format!("destinations.{destination}"), format, partitioner))
}

impl Sample {
    fn add(&mut self, record: TopicRecord) {
        self.has_records = true;
        self.has_envelopes |=
            record.value.is_some_and(|value| value.starts_with(ENVELOPE_START.as_bytes()));
        // librdkafka places an empty key at random.
        self.keys
            .extend(record.key.filter(|key| !key.is_empty()).map(|key| (key, record.partition)));
    }

    /// `section` is the destination's name in the configuration file, for the messages.
    fn warnings(
        &self,
        section: &str,
        format: DestinationFormat,
        partitioner: Partitioner,
    ) -> Vec<Mismatch> {
        let mut warnings = Vec::new();
        if self.has_records && !self.has_envelopes && format.format == Format::Envelope {
            let text = format!(
                "its latest records are not Countersign envelopes, so its consumers may reject ours; set {section}.format, for example to \"payload\""
            );
            warnings.push(Mismatch { setting: Setting::Format, text, is_clear: true });
        }

        let is_hash = |(key, _): &(Vec<u8>, i32)| {
            key.len() == HASHED_KEY_BYTES && key.iter().all(u8::is_ascii_hexdigit)
        };
        let sends_hashes = format.key == KeySource::Hash && format.format != Format::Record;
        if sends_hashes && !self.keys.is_empty() && !self.keys.iter().any(is_hash) {
            let text = format!(
                "its latest keys are not hashes, but ours would be; set {section}.key = \"aggregate-id\""
            );
            warnings.push(Mismatch { setting: Setting::Key, text, is_clear: true });
        }

        warnings.extend(self.partitioner_warning(section, partitioner));
        warnings
    }

    /// Warns if the configured partitioner would put sampled keys into other partitions than they
    /// are in, and suggests the partitioners that fit better.
    fn partitioner_warning(&self, section: &str, configured: Partitioner) -> Option<Mismatch> {
        let keys_moved_by = |partitioner: Partitioner| {
            self.keys
                .iter()
                .filter(|(key, partition)| {
                    partitioner.partition_of(key, self.partitions) != *partition
                })
                .count()
        };

        let keys = self.keys.len();
        let is_at_most_a_tenth = |count: usize| count * 10 <= keys;
        let moving = keys_moved_by(configured);
        if moving == 0 {
            return None;
        }

        // A few records from a console producer must not hide the main producer's rule.
        let fitting = Partitioner::ALL.iter().filter(|other| {
            keys_moved_by(**other) < moving && is_at_most_a_tenth(keys_moved_by(**other))
        });

        let names: Vec<_> = fitting.map(|other| format!("{:?}", other.as_str())).collect();
        let remedy = if names.is_empty() {
            "no other partitioner fits, so check for a custom partitioner, \
             several kinds of producer or recently added partitions"
                .to_owned()
        } else {
            format!("set {section}.partitioner = {} before the first append", names.join(" or "))
        };

        let text = format!(
            "{} would move {moving} of {keys} sampled keys to another partition, which breaks their order; {remedy}",
            configured.as_str()
        );
        Some(Mismatch {
            setting: Setting::Partitioner,
            text,
            is_clear: !is_at_most_a_tenth(moving),
        })
    }
}
