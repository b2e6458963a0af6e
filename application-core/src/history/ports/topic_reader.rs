//! Reads a topic's records, to compare them with the outbox.
//!
//! Invariant: a read joins no consumer group and commits no offset. It ends at the offsets that the
//! topic had when the read began, and it returns committed records only.

use async_trait::async_trait;
use domain_core::verification::TopicFacts;
use std::collections::BTreeMap;
use std::fmt;

/// An offset per partition.
pub type Offsets = BTreeMap<i32, i64>;

/// Reads any topic of one cluster. The principal needs Describe and Read on the topic.
#[async_trait]
pub trait TopicReader: Send + Sync {
    /// The offset after the last record of each partition.
    async fn end_offsets(&self, topic: &str) -> Result<Offsets, TopicReadError>;

    /// Starts a read.
    async fn read(
        &self,
        topic: &str,
        from: ReadFrom,
    ) -> Result<Box<dyn TopicCursor>, TopicReadError>;
}

/// A reader that can also tell which records a topic may have deleted.
/// The principal needs DescribeConfigs too.
#[async_trait]
pub trait TopicDescriber: TopicReader {
    /// The topic's incarnation, cleanup settings and start offsets, as the brokers report them now.
    async fn describe(&self, topic: &str) -> Result<TopicFacts, TopicReadError>;

    /// Waits a few seconds at most until a read would return every record that is in the topic now.
    /// Another producer's open transaction hides the records behind it; if it stays open, the error
    /// is [`TopicReadError::Unavailable`].
    async fn wait_for_transactions(&self, topic: &str) -> Result<(), TopicReadError>;
}

/// A read in progress. Dropping it ends the read.
#[async_trait]
pub trait TopicCursor: Send {
    /// The offsets at which this read ends. Pass them as [`ReadFrom::Offsets`] to continue later.
    fn end_offsets(&self) -> &Offsets;

    /// The next records, in offset order within each partition, or `None` at the end.
    /// A batch has bounded size.
    async fn next_batch(&mut self) -> Result<Option<Vec<TopicRecord>>, TopicReadError>;
}

/// Where a read starts.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ReadFrom {
    /// The oldest retained record.
    Beginning,
    /// These offsets. A partition that is not listed, or whose offset is out of range, is read from
    /// its beginning.
    Offsets(Offsets),
    /// The first record of each partition whose timestamp is at or after this time, in Unix
    /// milliseconds.
    Time(i64),
}

/// One record, byte for byte. Its `Debug` output omits the contents.
#[derive(Clone, PartialEq, Eq)]
pub struct TopicRecord {
    /// The partition.
    pub partition: i32,
    /// The offset in the partition.
    pub offset: i64,
    /// The record timestamp, in Unix milliseconds.
    pub timestamp: Option<i64>,
    /// The key.
    pub key: Option<Vec<u8>>,
    /// The value; `None` for a tombstone.
    pub value: Option<Vec<u8>>,
    /// All headers in wire order. Invalid UTF-8 in a name is replaced.
    pub headers: Vec<(String, Option<Vec<u8>>)>,
}

/// Why a topic could not be read.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum TopicReadError {
    /// The topic does not exist.
    #[error("topic {0} does not exist")]
    Missing(String),
    /// The principal may not read the topic.
    #[error("not authorized to read topic {0}; grant Describe and Read on it")]
    Unauthorized(String),
    /// The brokers did not answer. A later read may succeed.
    #[error("cannot read topic {topic}: {reason}")]
    Unavailable {
        /// The topic.
        topic: String,
        /// The client's error.
        reason: String,
    },
}

impl TopicRecord {
    /// The last header of this name, unless it is null or not UTF-8.
    pub fn header(&self, name: &str) -> Option<&str> {
        let (_, value) = self.headers.iter().rfind(|(found, _)| found == name)?;
        std::str::from_utf8(value.as_deref()?).ok()
    }
}

impl fmt::Debug for TopicRecord {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "TopicRecord({}@{})", self.partition, self.offset)
    }
}
