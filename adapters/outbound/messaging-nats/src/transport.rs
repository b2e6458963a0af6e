//! The executor's [`Transport`] port.

use crate::Connection;
use crate::publish::{Failure, PublishAck, TIMEOUT};
use crate::subscription::{CoreSubscription, PullSubscription};
use application_core::Cause;
use application_core::nats::definition::Consumer;
use application_core::nats::ports::{
    Outgoing, Published, Response, Source, Subscription, Transport,
};
use async_nats::Request;
use async_trait::async_trait;
use futures_util::future::join_all;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use std::time::Duration;
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

/// JetStream's error codes.
const CONSUMER_NOT_FOUND: u64 = 10014;
const MESSAGE_NOT_FOUND: u64 = 10037;
const STREAM_NOT_FOUND: u64 = 10059;

/// Servers queue API requests, and drop them when the queue is full.
const CONCURRENT_API_REQUESTS: usize = 128;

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
                    self.store(&message.subject, stream, Some(&message.message_id), payload)
                        .await
                }
            };
            match outcome {
                Ok(()) => Published::Acknowledged,
                Err(Failure::Refused(reason)) => Published::Refused(reason),
                Err(Failure::Unknown(reason)) => Published::Unknown(reason),
            }
        });
        join_all(outcomes).await
    }

    async fn request(&self, subject: &str, payload: &[u8], timeout: Duration) -> Response {
        let request = Request::new().payload(payload.to_vec().into());
        match self
            .exchange(
                subject,
                request,
                timeout,
                "no responder subscribes to the subject",
            )
            .await
        {
            Ok(payload) => match PublishAck::stream_of(&payload) {
                Some(stream) => Response::Unknown(format!(
                    "stream {stream} captures {subject} and answered before any responder; remove the subject from the stream"
                )),
                None => Response::Received(payload),
            },
            Err(Failure::Refused(reason)) => Response::Refused(reason),
            Err(Failure::Unknown(reason)) => Response::Unknown(reason),
        }
    }

    async fn subscribe(&self, source: &Source) -> Result<Box<dyn Subscription>, Cause> {
        self.require_connected().await?;
        Ok(match source {
            Source::Core(filter) => Box::new(CoreSubscription::open(self, filter).await?),
            Source::Consumer(consumer) => {
                self.consumer(consumer)
                    .await?
                    .ok_or_else(|| missing(consumer))?;
                Box::new(PullSubscription::open(self, consumer).await?)
            }
        })
    }

    async fn is_drained(&self, consumer: &Consumer, time_ms: u64) -> Result<bool, Cause> {
        let info = self
            .consumer(consumer)
            .await?
            .ok_or_else(|| missing(consumer))?;
        // A consumer that is still starting reports zeros.
        if info.delivered.stream_seq > 0 && info.num_pending == 0 && info.num_ack_pending == 0 {
            return Ok(true);
        }
        let next = json!({"seq": info.ack_floor.stream_seq + 1, "next_by_subj": info.config["filter_subject"]});
        let call = format!("STREAM.MSG.GET.{}", consumer.stream);
        let Some(oldest) = self
            .api::<Value>(&call, next.to_string(), &[MESSAGE_NOT_FOUND])
            .await?
        else {
            return Ok(true);
        };
        let stored = OffsetDateTime::parse(
            oldest["message"]["time"].as_str().unwrap_or_default(),
            &Rfc3339,
        )?;
        Ok(stored.unix_timestamp_nanos() / 1_000_000 > i128::from(time_ms))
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
}

impl Connection {
    async fn consumer(&self, consumer: &Consumer) -> Result<Option<ConsumerInfo>, Cause> {
        let call = format!("CONSUMER.INFO.{}.{}", consumer.stream, consumer.name);
        self.api(
            &call,
            String::new(),
            &[CONSUMER_NOT_FOUND, STREAM_NOT_FOUND],
        )
        .await
    }

    /// Calls the JetStream API. The error codes in `absent` become `None`.
    async fn api<T: DeserializeOwned>(
        &self,
        call: &str,
        body: String,
        absent: &[u64],
    ) -> Result<Option<T>, Cause> {
        let subject = format!("{}.{call}", self.api);
        let request = Request::new().payload(body.into());
        let response = self
            .exchange(&subject, request, TIMEOUT, "JetStream is unavailable")
            .await;
        let response: Value =
            serde_json::from_slice(&response.map_err(|error| format!("{subject}: {error}"))?)?;
        match response["error"]["err_code"].as_u64() {
            None => Ok(Some(T::deserialize(response)?)),
            Some(code) if absent.contains(&code) => Ok(None),
            Some(code) => {
                Err(format!("{subject}: {} ({code})", response["error"]["description"]).into())
            }
        }
    }
}

fn missing(Consumer { stream, name }: &Consumer) -> String {
    format!(
        "consumer {name} of stream {stream} does not exist; run `countersign bundle provision --apply`"
    )
}
