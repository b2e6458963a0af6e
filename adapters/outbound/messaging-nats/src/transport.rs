//! Implements [`Transport`] over Core NATS and JetStream: publishing, request/reply, subscriptions
//! and stream queries. The executor, which runs NATS operations, sends its requests and receives
//! the workers' results through it.

use crate::Connection;
use crate::acknowledgement::PublishAck;
use crate::publish::{Failure, TIMEOUT, denied};
use crate::subscription::{CoreSubscription, PullSubscription};
use application_core::Cause;
use async_nats::{Message, Request};
use async_trait::async_trait;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use futures_util::future::join_all;
use nats_core::definition::Consumer;
use nats_core::ports::{
    History, Incoming, MessageTooLarge, Outgoing, Page, Published, Response, Source, Subscription,
    Transport,
};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use std::sync::atomic::Ordering;
use std::time::Duration;
use std::time::Instant;
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

/// JetStream's error codes.
const CONSUMER_NOT_FOUND: u64 = 10014;
const MESSAGE_NOT_FOUND: u64 = 10037;
const STREAM_NOT_FOUND: u64 = 10059;

/// Servers queue API requests, and drop them when the queue is full.
const CONCURRENT_API_REQUESTS: usize = 128;

/// Each message of a page takes one request.
const PAGE: usize = 64;

/// Whether a consumer and its stream exist.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Presence {
    Present,
    NoConsumer,
    NoStream,
}

/// How messages get into a stream.
#[derive(Clone, Debug)]
pub struct Capture {
    /// The subjects that it listens on, with wildcards.
    pub subjects: Vec<String>,
    /// Whether it also copies the messages of other streams, as a mirror or from sources.
    pub copies: bool,
}

#[derive(Deserialize)]
struct Found {
    message: Stored,
}

#[derive(Deserialize)]
struct Stored {
    subject: String,
    seq: u64,
    /// Base64.
    #[serde(default)]
    data: String,
    time: String,
}

#[derive(Deserialize)]
struct ConsumerInfo {
    config: Value,
    delivered: Position,
    ack_floor: Position,
    num_ack_pending: u64,
    num_pending: u64,
    num_waiting: u64,
}

#[derive(Deserialize)]
struct Position {
    stream_seq: u64,
}

#[async_trait]
impl Transport for Connection {
    async fn publish(&self, messages: &[Outgoing]) -> Vec<Published> {
        let outcomes = messages.iter().map(|message| async move {
            let payload = message.payload.clone().into_bytes();
            let outcome = match message.stream.as_deref() {
                None => self.send(&message.subject, payload).await,
                stream => {
                    self.store(&message.subject, stream, Some(&message.message_id), payload).await
                }
            };

            match outcome {
                Ok(()) => Published::Acknowledged,
                Err(Failure::Unknown(reason)) => Published::Unknown(reason),
                Err(unsent) => Published::Refused(unsent.to_string()),
            }
        });
        join_all(outcomes).await
    }

    async fn request(&self, subject: &str, payload: &[u8], timeout: Duration) -> Response {
        let request = Request::new().payload(payload.to_vec().into());
        let absent = "no responder subscribes to the subject";
        // The server does not answer a denied request.
        let answer = tokio::select! {
            biased;
            answer = self.first_response(subject, request, timeout, absent) => answer,
            () = self.errors.denial_since(subject, Instant::now()) => Err(Failure::Refused(denied(subject))),
        };

        match answer {
            Ok(message) => response(subject, message),
            Err(Failure::Unknown(reason)) => Response::Unknown(reason),
            Err(unsent) => Response::Refused(unsent.to_string()),
        }
    }

    async fn subscribe(&self, source: &Source) -> Result<Box<dyn Subscription>, Cause> {
        self.require_connected().await?;
        Ok(match source {
            Source::Core(filter) => Box::new(CoreSubscription::open(self, filter).await?),
            Source::Consumer(consumer) => {
                self.consumer(consumer).await?.ok_or_else(|| missing(consumer))?;
                Box::new(PullSubscription::open(self, consumer).await?)
            }
        })
    }

    /// Whether the consumer has acknowledged every message that the stream stored up to `time_ms`.
    async fn is_drained(&self, consumer: &Consumer, time_ms: u64) -> Result<bool, Cause> {
        let info = self.consumer(consumer).await?.ok_or_else(|| missing(consumer))?;
        // A consumer that is still starting reports zeros.
        if info.delivered.stream_seq > 0 && info.num_pending == 0 && info.num_ack_pending == 0 {
            return Ok(true);
        }
        let next = json!({"seq": info.ack_floor.stream_seq + 1, "next_by_subj": info.config["filter_subject"]});
        let oldest = self.stored(&consumer.stream, &next).await?;
        Ok(oldest.is_none_or(|(_, message)| message.stored_ms > Some(time_ms)))
    }

    async fn are_pulling(&self, consumers: &[Consumer]) -> Result<Vec<bool>, Cause> {
        let mut pulling = Vec::with_capacity(consumers.len());
        for chunk in consumers.chunks(CONCURRENT_API_REQUESTS) {
            for info in join_all(chunk.iter().map(|consumer| self.consumer(consumer))).await {
                pulling.push(info?.is_some_and(|info| info.num_waiting > 0));
            }
        }
        Ok(pulling)
    }

    fn is_available(&self) -> bool {
        self.is_connected() && self.check_version().is_ok()
    }

    fn connections(&self) -> u64 {
        self.client.statistics().connects.load(Ordering::Relaxed)
    }

    async fn is_full(&self, stream: &str) -> bool {
        self.stream_info(stream).await.is_some_and(|info| is_full(&info))
    }

    fn check_size(&self, message: &Outgoing) -> Result<(), MessageTooLarge> {
        let headers = message.stream.as_ref().map_or(0, |stream| {
            let framing = "NATS/1.0\r\nNats-Msg-Id: \r\nNats-Expected-Stream: \r\n\r\n";
            framing.len() + message.message_id.len() + stream.len()
        });
        let size = headers + message.payload.len();
        let limit = self.client.max_payload();

        // Before the first connection, the limit is only the client's default.
        if size <= limit || self.client.try_server_info().is_none() {
            return Ok(());
        }
        Err(MessageTooLarge { size, limit })
    }

    fn history(&self) -> Option<&dyn History> {
        Some(self)
    }
}

#[async_trait]
impl History for Connection {
    async fn read(
        &self,
        stream: &str,
        filter: &str,
        (first_ms, last_ms): (u64, u64),
        next: Option<u64>,
    ) -> Result<Page, Cause> {
        let start = OffsetDateTime::from_unix_timestamp_nanos(i128::from(first_ms) * 1_000_000)?;
        let mut page = Page { messages: Vec::new(), next };
        while page.messages.len() < PAGE {
            let query = match page.next.take() {
                Some(sequence) => json!({"seq": sequence, "next_by_subj": filter}),
                None => json!({"start_time": start.format(&Rfc3339)?, "next_by_subj": filter}),
            };
            let found = self.stored(stream, &query).await?;
            let Some((sequence, message)) = found.filter(|(_, it)| it.stored_ms <= Some(last_ms))
            else {
                break;
            };

            page.messages.push(message);
            page.next = Some(sequence + 1);
        }
        Ok(page)
    }
}

impl Connection {
    /// Looks up a consumer.
    ///
    /// # Errors
    /// If JetStream gives no definite answer.
    #[doc(hidden)]
    pub async fn presence(&self, consumer: &Consumer) -> Result<Presence, Cause> {
        let call = format!("CONSUMER.INFO.{}.{}", consumer.stream, consumer.name);
        let absent = [CONSUMER_NOT_FOUND, STREAM_NOT_FOUND];
        let answer = self.call::<Value>(&call, String::new(), &absent).await?;
        Ok(match answer {
            Ok(_) => Presence::Present,
            Err(CONSUMER_NOT_FOUND) => Presence::NoConsumer,
            Err(_) => Presence::NoStream,
        })
    }

    /// Looks up a stream's subjects. Returns `None` if it does not exist, JetStream does not
    /// answer, or the user may not ask.
    #[doc(hidden)]
    pub async fn capture(&self, stream: &str) -> Option<Capture> {
        let config = &self.stream_info(stream).await?["config"];
        let subjects = config["subjects"].as_array().into_iter().flatten();
        Some(Capture {
            subjects: subjects.filter_map(Value::as_str).map(str::to_owned).collect(),
            copies: config["mirror"].is_object() || config["sources"][0].is_object(),
        })
    }

    async fn stream_info(&self, stream: &str) -> Option<Value> {
        let call = format!("STREAM.INFO.{stream}");
        let subject = format!("{}.{call}", self.api);
        // The server does not answer a denied request.
        tokio::select! {
            biased;
            () = self.errors.recent_denial(&subject) => None,
            info = self.call(&call, String::new(), &[]) => info.ok()?.ok(),
        }
    }

    /// The first stored message that matches a query, with its sequence.
    async fn stored(&self, stream: &str, query: &Value) -> Result<Option<(u64, Incoming)>, Cause> {
        let call = format!("STREAM.MSG.GET.{stream}");
        let found = self.call(&call, query.to_string(), &[MESSAGE_NOT_FOUND]);
        let Ok(Found { message }) = found.await? else {
            return Ok(None);
        };

        let time = OffsetDateTime::parse(&message.time, &Rfc3339)?;
        let incoming = Incoming {
            subject: message.subject,
            payload: STANDARD.decode(message.data).map_err(|error| error.to_string())?,
            stored_ms: Some(u64::try_from(time.unix_timestamp_nanos() / 1_000_000)?),
        };
        Ok(Some((message.seq, incoming)))
    }

    async fn consumer(&self, consumer: &Consumer) -> Result<Option<ConsumerInfo>, Cause> {
        let call = format!("CONSUMER.INFO.{}.{}", consumer.stream, consumer.name);
        let absent = [CONSUMER_NOT_FOUND, STREAM_NOT_FOUND];
        Ok(self.call(&call, String::new(), &absent).await?.ok())
    }

    /// Calls the JetStream API. An error code in `absent` means "not found", and is returned as
    /// `Ok(Err(code))`.
    async fn call<T: DeserializeOwned>(
        &self,
        call: &str,
        body: String,
        absent: &[u64],
    ) -> Result<Result<T, u64>, Cause> {
        let subject = format!("{}.{call}", self.api);
        let request = Request::new().payload(body.into());
        let response = self.exchange(&subject, request, TIMEOUT, "JetStream is unavailable").await;
        let response: Value =
            serde_json::from_slice(&response.map_err(|error| format!("{subject}: {error}"))?)?;

        match response["error"]["err_code"].as_u64() {
            None => Ok(Ok(T::deserialize(response)?)),
            Some(code) if absent.contains(&code) => Ok(Err(code)),
            Some(code) => {
                Err(format!("{subject}: {} ({code})", response["error"]["description"]).into())
            }
        }
    }
}

fn response(subject: &str, message: Message) -> Response {
    // The NATS services API reports an error in these headers, with any payload.
    let error = ["Nats-Service-Error-Code", "Nats-Service-Error"].map(|name| {
        let value = message.headers.as_ref()?.get(name)?;
        Some(value.as_str().replace(char::is_control, "\u{fffd}"))
    });
    if error.iter().any(Option::is_some) {
        let [code, text] = error.map(Option::unwrap_or_default);
        return Response::Refused(format!(
            "the service answered with error {code:.32}: {text:.512}"
        ));
    }

    match PublishAck::stream_of(&message.payload) {
        Some(stream) => Response::Unknown(format!(
            "stream {stream} captures {subject} and answered before any responder; remove the subject from the stream"
        )),
        None => Response::Received(message.payload.into()),
    }
}

/// Whether a stream would refuse a message of its average size. A full stream stays below
/// `max_bytes`, and -1 means no limit.
fn is_full(info: &Value) -> bool {
    let [messages, bytes] =
        ["messages", "bytes"].map(|name| info["state"][name].as_u64().unwrap_or(0));
    let exceeds = |limit: &str, needed: u64| {
        info["config"][limit].as_u64().is_some_and(|limit| (1..needed).contains(&limit))
    };
    info["config"]["discard"] == "new"
        && (exceeds("max_msgs", messages + 1)
            || exceeds("max_bytes", bytes + bytes / messages.max(1)))
}

fn missing(Consumer { stream, name }: &Consumer) -> String {
    format!(
        "consumer {name} of stream {stream} does not exist; run `countersign bundle provision --apply`"
    )
}
