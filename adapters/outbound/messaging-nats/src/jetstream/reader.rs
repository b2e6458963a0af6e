//! Reads a destination's messages from its stream, for verification, which checks that delivered
//! events are still there. The stream is presented as a topic with one partition, whose offsets are
//! the stream's sequences.
//!
//! Invariant: only the stream's leader answers, and no consumer is created, so a read sees every
//! acknowledged message and leaves nothing behind.

use super::api::{self, NO_MESSAGE, StreamInfo};
use super::message::ORDERING_KEY;
use crate::Connection;
use application_core::history::ports::topic_reader::{
    Offsets, ReadFrom, TopicCursor, TopicDescriber, TopicReadError, TopicReader, TopicRecord,
};
use async_trait::async_trait;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use domain_core::failure::FailureClass;
use domain_core::topic::StreamSubject;
use domain_core::verification::TopicFacts;
use futures_util::future::try_join_all;
use serde::Deserialize;
use serde_json::{Value, json};
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;
use tokio::sync::OnceCell;

const ONLY_PARTITION: i32 = 0;
const MAX_BATCH_RECORDS: usize = 1_000;
const MAX_BATCH_BYTES: usize = 4 << 20;
/// The most requests in flight.
/// Their responses must fit into the server's 64 MiB buffer for a client.
const MAX_REQUESTS: usize = 32;
const MAX_RESPONSE_BYTES: usize = 32 << 20;

/// Reads topics named `STREAM/SUBJECT`. It connects on first use.
pub struct StreamReader {
    settings: crate::Settings,
    connection: OnceCell<Connection>,
}

struct Cursor {
    connection: Connection,
    topic: String,
    stream: String,
    subject: String,
    /// The next sequence to read.
    next: i64,
    /// One past the stream's last sequence at the time when the cursor was opened.
    end: Offsets,
    /// How many sequences to request at once. It shrinks where other subjects fill the stream.
    requests: usize,
}

#[derive(Deserialize)]
struct GetMessageResponse {
    message: StoredMessage,
}

#[derive(Deserialize)]
struct StoredMessage {
    seq: i64,
    time: String,
    /// The header block, in base64.
    #[serde(default)]
    hdrs: String,
    /// The payload, in base64.
    #[serde(default)]
    data: String,
}

impl StreamReader {
    /// A reader that has not connected yet.
    pub fn new(settings: crate::Settings) -> Self {
        Self { settings, connection: OnceCell::new() }
    }

    /// The stream, and a cursor over all that it has of the subject now.
    async fn open(&self, topic: &str) -> Result<(StreamInfo, Cursor), TopicReadError> {
        let Some(StreamSubject { stream, subject }) = StreamSubject::parse(topic) else {
            return Err(unavailable(
                topic,
                "it is a Kafka topic, and the profile is for JetStream",
            ));
        };

        let connect = || Connection::open(&self.settings);
        let connection = self
            .connection
            .get_or_try_init(connect)
            .await
            .map_err(|error| unavailable(topic, error))?;
        let info =
            api::stream_info(connection, stream).await.map_err(|failure| match failure.class {
                FailureClass::DestinationMissing => TopicReadError::Missing(topic.to_owned()),
                _ => unavailable(topic, failure.reason),
            })?;

        let cursor = Cursor {
            connection: connection.clone(),
            topic: topic.to_owned(),
            stream: stream.to_owned(),
            subject: subject.to_owned(),
            next: info.state.first_seq.max(1),
            end: [(ONLY_PARTITION, info.state.last_seq + 1)].into(),
            requests: 1,
        };
        Ok((info, cursor))
    }
}

#[async_trait]
impl TopicReader for StreamReader {
    async fn end_offsets(&self, topic: &str) -> Result<Offsets, TopicReadError> {
        let (_, cursor) = self.open(topic).await?;
        Ok(cursor.end)
    }

    async fn read(
        &self,
        topic: &str,
        from: ReadFrom,
    ) -> Result<Box<dyn TopicCursor>, TopicReadError> {
        let (_, mut cursor) = self.open(topic).await?;
        let first = cursor.next;

        let end = cursor.end[&ONLY_PARTITION];
        cursor.next = match from {
            ReadFrom::Beginning => first,
            ReadFrom::Offsets(offsets) => (offsets.get(&ONLY_PARTITION).copied())
                .filter(|offset| (first..=end).contains(offset))
                .unwrap_or(first),
            ReadFrom::Time(millis) => {
                let time = OffsetDateTime::from_unix_timestamp_nanos(
                    i128::from(millis.max(0)) * 1_000_000,
                );
                let time = time.ok().and_then(|time| time.format(&Rfc3339).ok());
                let time =
                    time.ok_or_else(|| unavailable(topic, "the start time is out of range"))?;
                let found = cursor.get(json!({ "start_time": time })).await?;
                found.map_or(end, |record| record.offset)
            }
        };
        Ok(Box::new(cursor))
    }
}

#[async_trait]
impl TopicDescriber for StreamReader {
    async fn describe(&self, topic: &str) -> Result<TopicFacts, TopicReadError> {
        let (info, _) = self.open(topic).await?;
        Ok(TopicFacts {
            identity: info.identity(),
            cleanup: info.cleanup(),
            start_offsets: [(ONLY_PARTITION, info.start_offset())].into(),
        })
    }

    /// JetStream has no transactions.
    async fn wait_for_transactions(&self, _topic: &str) -> Result<(), TopicReadError> {
        Ok(())
    }
}

#[async_trait]
impl TopicCursor for Cursor {
    fn end_offsets(&self) -> &Offsets {
        &self.end
    }

    async fn next_batch(&mut self) -> Result<Option<Vec<TopicRecord>>, TopicReadError> {
        let mut records = Vec::new();
        let mut bytes = 0;
        let end = self.end[&ONLY_PARTITION];

        let max_payload = self.connection.client.max_payload().max(1);
        let max_requests = (MAX_RESPONSE_BYTES / max_payload).clamp(1, MAX_REQUESTS);

        while self.next < end && records.len() < MAX_BATCH_RECORDS && bytes < MAX_BATCH_BYTES {
            let sequences = (self.next..end).take(self.requests);
            let requests = sequences.map(|sequence| self.get(json!({ "seq": sequence })));
            let responses = try_join_all(Vec::from_iter(requests)).await?;
            let before = records.len();

            for response in responses {
                match response.filter(|record| record.offset < end) {
                    // Every request for a sequence in a gap returns the message after the gap.
                    Some(record) if record.offset < self.next => {}
                    Some(record) => {
                        self.next = record.offset + 1;
                        bytes += record.value.as_ref().map_or(0, Vec::len);
                        records.push(record);
                    }
                    None => self.next = end,
                }
            }
            // Next time, ask for twice as many as were useful.
            self.requests = ((records.len() - before) * 2).clamp(1, max_requests);
        }
        Ok((!records.is_empty()).then_some(records))
    }
}

impl Cursor {
    /// The subject's first message at or after the request's `seq` or `start_time`.
    async fn get(&self, mut request: Value) -> Result<Option<TopicRecord>, TopicReadError> {
        request["next_by_subj"] = self.subject.as_str().into();
        let topic = &self.topic;
        let stream = &self.stream;

        match api::call::<GetMessageResponse>(&self.connection, "STREAM.MSG.GET", stream, request)
            .await
        {
            Ok(Ok(found)) => match found.message.record() {
                Some(record) => Ok(Some(record)),
                None => Err(unavailable(topic, "the server returned a malformed message")),
            },
            Ok(Err(error)) if error.err_code == NO_MESSAGE => Ok(None),
            Ok(Err(error)) => Err(unavailable(topic, error.failure(stream).reason)),
            Err(failure) => Err(unavailable(topic, failure.reason)),
        }
    }
}

impl StoredMessage {
    fn record(self) -> Option<TopicRecord> {
        let block = STANDARD.decode(self.hdrs).ok()?;
        let block = String::from_utf8_lossy(&block);
        // The first line is the protocol's version.
        let headers = block.lines().skip(1).filter_map(|line| {
            let (name, value) = line.split_once(':')?;
            Some((name.to_owned(), Some(value.trim().as_bytes().to_vec())))
        });

        let time = OffsetDateTime::parse(&self.time, &Rfc3339).ok()?;
        let mut record = TopicRecord {
            partition: ONLY_PARTITION,
            offset: self.seq,
            timestamp: i64::try_from(time.unix_timestamp_nanos() / 1_000_000).ok(),
            key: None,
            value: Some(STANDARD.decode(self.data).ok()?),
            headers: headers.collect(),
        };
        record.key = record.header(ORDERING_KEY).map(|key| key.as_bytes().to_vec());
        Some(record)
    }
}

fn unavailable(topic: &str, reason: impl ToString) -> TopicReadError {
    TopicReadError::Unavailable { topic: topic.to_owned(), reason: reason.to_string() }
}
