//! Publishes to JetStream, and waits for the acknowledgement of the intended stream.
//!
//! Every stream that captures a subject responds, and across leaf nodes two of them can have one
//! name. A plain request returns only the first response. Once that has come from another stream,
//! the connection subscribes to an inbox for each publish, so that it can read all responses.
//!
//! A [`Failure`] is `Refused` if the message was not stored, and `Unknown` if it may have been.

use crate::Connection;
use crate::publish::{DUPLICATE_IN_PROGRESS, Failure, TIMEOUT};
use async_nats::{HeaderMap, Request, StatusCode};
use futures_util::StreamExt as _;
use serde::Deserialize;
use serde_json::{Map, Value};
use std::sync::atomic::Ordering;
use tokio::time::timeout;

const NO_RESPONDERS_REASON: &str = "no stream captures the subject, or the stream has no leader";

/// The stream that must acknowledge.
/// `None` accepts any, and a server without a domain has the empty one.
#[derive(Clone, Copy)]
pub(crate) struct Target<'a> {
    pub(crate) stream: Option<&'a str>,
    pub(crate) domain: Option<&'a str>,
}

/// A stream's response to a published message. A rejection has the sequence 0 and no domain, and a
/// response that is not from JetStream has neither a sequence nor an error.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct PublishAck {
    stream: String,
    domain: String,
    pub(crate) seq: u64,
    pub(crate) error: Option<ApiError>,
}

/// An error in JetStream's response.
#[derive(Debug, Default, Deserialize, thiserror::Error)]
#[serde(default)]
#[error("{description} ({err_code})")]
pub(crate) struct ApiError {
    pub(crate) err_code: u32,
    description: String,
}

impl PublishAck {
    fn of(response: &[u8]) -> Self {
        serde_json::from_slice(response).unwrap_or_default()
    }

    fn is_from_other_stream(&self, target: Target<'_>) -> bool {
        let has_other_name =
            !self.stream.is_empty() && target.stream.is_some_and(|name| name != self.stream);
        let has_other_domain =
            self.seq > 0 && target.domain.is_some_and(|name| name != self.domain);
        has_other_name || has_other_domain
    }

    /// The failure for a response that came from another stream than the target.
    fn other_stream_failure(&self) -> Failure {
        Failure::Unknown(format!(
            "answered by stream {:.255} in domain \"{:.255}\", but not yet by the configured stream",
            self.stream, self.domain
        ))
    }

    /// The stream's name, if the payload is an acknowledgement and has no other fields.
    pub(crate) fn stream_of(payload: &[u8]) -> Option<String> {
        let fields: Map<String, Value> = serde_json::from_slice(payload).ok()?;
        let known = |field: &String| {
            ["stream", "seq", "domain", "duplicate", "error"].contains(&field.as_str())
        };
        let exact =
            fields.contains_key("stream") && fields.contains_key("seq") && fields.keys().all(known);
        let ack: Self = serde_json::from_value(fields.into()).ok()?;
        exact.then_some(ack.stream)
    }
}

impl Connection {
    /// Publishes to JetStream and waits for the stream's acknowledgement.
    /// A duplicate of a stored id is acknowledged.
    pub(crate) async fn store(
        &self,
        subject: &str,
        stream: Option<&str>,
        message_id: Option<&str>,
        payload: Vec<u8>,
    ) -> Result<(), Failure> {
        let mut headers = HeaderMap::new();
        for (name, value) in [("Nats-Msg-Id", message_id), ("Nats-Expected-Stream", stream)] {
            if let Some(value) = value {
                headers.insert(name, value);
            }
        }

        let domain = self.domain.as_deref();
        let response = self.publish_to(Target { stream, domain }, subject, headers, payload);
        let PublishAck { stream, seq, error, .. } = response.await?;

        // A response that names no stream is not a stream's, whatever else it contains.
        match error.filter(|_| !stream.is_empty()) {
            // An earlier publish with this message id is still being stored, and may yet fail.
            Some(error) if error.err_code == DUPLICATE_IN_PROGRESS => {
                Err(Failure::Unknown(error.to_string()))
            }
            Some(error) => {
                Err(Failure::Refused(format!("stream {stream} rejected the message: {error}")))
            }
            None if seq > 0 && !stream.is_empty() => Ok(()),
            None => {
                Err(Failure::Unknown("the response is not a stream's acknowledgement".to_owned()))
            }
        }
    }

    /// Publishes a message, and returns a response that is not another stream's acknowledgement.
    pub(crate) async fn publish_to(
        &self,
        target: Target<'_>,
        subject: &str,
        headers: HeaderMap,
        payload: Vec<u8>,
    ) -> Result<PublishAck, Failure> {
        if self.has_other_streams.load(Ordering::Relaxed) {
            return self.publish_with_inbox(target, subject, headers, payload).await;
        }

        let request = Request::new().headers(headers).payload(payload.into());
        let response = self.exchange(subject, request, TIMEOUT, NO_RESPONDERS_REASON).await?;
        let ack = PublishAck::of(&response);
        if ack.is_from_other_stream(target) {
            self.has_other_streams.store(true, Ordering::Relaxed);
            return Err(ack.other_stream_failure());
        }
        Ok(ack)
    }

    /// Publishes a message, and reads responses until the target acknowledges it. After the
    /// timeout, the result is a rejection if one arrived, or else a failure.
    async fn publish_with_inbox(
        &self,
        target: Target<'_>,
        subject: &str,
        headers: HeaderMap,
        payload: Vec<u8>,
    ) -> Result<PublishAck, Failure> {
        self.require_connected().await?;
        // A rejection does not say which domain it is from, so it counts only if no acknowledgement
        // follows.
        let mut fallback = Err(crate::publish::timed_out());
        let acknowledged = async {
            let inbox = self.client.new_inbox();
            let mut responses = self
                .client
                .subscribe(inbox.clone())
                .await
                .map_err(|error| Failure::Refused(error.to_string()))?;
            let sent = self.client.publish_with_reply_and_headers(
                subject.to_owned(),
                inbox,
                headers,
                payload.into(),
            );
            sent.await.map_err(|error| Failure::Refused(error.to_string()))?;

            while let Some(response) = responses.next().await {
                let ack = PublishAck::of(&response.payload);
                if response.status == Some(StatusCode::NO_RESPONDERS) {
                    return Err(Failure::Refused(NO_RESPONDERS_REASON.to_owned()));
                } else if ack.seq == 0 {
                    // Another stream's rejection does not replace an earlier one.
                    if fallback.is_err() || !ack.is_from_other_stream(target) {
                        fallback = Ok(ack);
                    }
                } else if !ack.is_from_other_stream(target) {
                    return Ok(ack);
                } else if fallback.is_err() {
                    fallback = Err(ack.other_stream_failure());
                }
            }
            Err(Failure::Unknown("the connection was closed".to_owned()))
        };

        let result = timeout(TIMEOUT, acknowledged).await;
        result.unwrap_or(fallback)
    }
}
