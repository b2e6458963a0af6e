//! Requests to JetStream, and the failure class of each way in which they fail.
//!
//! Invariant: a request counts as not accepted only if it was never sent or the server rejected it.

use crate::Connection;
use crate::acknowledgement::ApiError;
use crate::publish::{self, DUPLICATE_IN_PROGRESS, TIMEOUT};
use async_nats::Request;
use domain_core::diagnosis::Step;
use domain_core::failure::{Cause, Certainty, Failure, FailureClass};
use domain_core::topic::TopicIdentity;
use domain_core::verification::Cleanup;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use std::time::Instant;

/// Error codes from nats-server's `errors.json`.
const MESSAGE_TOO_LARGE: u32 = 10054;
const STREAM_NOT_FOUND: u32 = 10059;
const HEADERS_TOO_LARGE: u32 = 10097;
const STREAM_SEALED: u32 = 10109;
pub(super) const NO_MESSAGE: u32 = 10037;

/// Untagged, and the error comes first: a rejection can have the fields of a success too.
#[derive(Deserialize)]
#[serde(untagged)]
enum Response<T> {
    Error { error: ApiError },
    Success(T),
}

#[derive(Debug, Clone, Deserialize)]
pub(super) struct StreamInfo {
    pub(super) config: StreamConfig,
    pub(super) state: StreamState,
    #[serde(default)]
    pub(super) domain: String,
    created: String,
    cluster: Option<Cluster>,
}

/// A limit that is not positive means no limit.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default)]
pub(super) struct StreamConfig {
    pub(super) subjects: Vec<String>,
    pub(super) retention: String,
    pub(super) storage: String,
    pub(super) discard: String,
    pub(super) persist_mode: String,
    pub(super) num_replicas: u64,
    /// Nanoseconds.
    pub(super) max_age: i64,
    pub(super) max_bytes: i64,
    pub(super) max_msgs: i64,
    pub(super) max_msgs_per_subject: i64,
    pub(super) max_msg_size: i64,
    pub(super) no_ack: bool,
    pub(super) sealed: bool,
    pub(super) subject_transform: Option<Value>,
}

#[derive(Debug, Clone, Deserialize)]
pub(super) struct StreamState {
    pub(super) first_seq: i64,
    pub(super) last_seq: i64,
    messages: i64,
    bytes: i64,
}

#[derive(Debug, Clone, Deserialize)]
struct Cluster {
    leader: Option<String>,
}

impl StreamInfo {
    /// The limits that can explain why the stream's oldest messages are gone.
    /// A size limit does so only while the stream is near it.
    pub(super) fn cleanup(&self) -> Cleanup {
        let Self { config, state, .. } = self;
        // "Near" means within a tenth of the limit. Discarding one large message can free more than
        // that in a small stream, so the slack in bytes is at least 1 MiB or half the limit,
        // whichever is less.
        let slack = (config.max_bytes / 10).max((config.max_bytes / 2).min(1 << 20));
        let is_full = config.max_bytes > 0 && state.bytes >= config.max_bytes - slack
            || config.max_msgs > 0 && state.messages >= config.max_msgs - config.max_msgs / 10;
        Cleanup {
            retention_millis: (config.max_age > 0).then_some(config.max_age / 1_000_000),
            limits_size: config.discard == "old" && is_full,
            ..Cleanup::default()
        }
    }

    /// The sum of the limits at which old messages are discarded.
    /// It serves only to notice a change.
    pub(super) fn size_limit(&self) -> Option<i64> {
        let sum = self.config.max_bytes.max(0).saturating_add(self.config.max_msgs.max(0));
        (self.config.discard == "old" && sum > 0).then_some(sum)
    }

    /// The stream's first sequence, as a Kafka start offset. Callers take a start offset above 0 to
    /// mean that records were deleted, so the initial sequence, 1, is reported as 0.
    pub(super) fn start_offset(&self) -> i64 {
        match self.state.first_seq {
            1 => 0,
            first => first,
        }
    }

    /// Identifies the stream by its creation time, which changes if it is recreated.
    /// NATS has no cluster id.
    pub(super) fn identity(&self) -> TopicIdentity {
        TopicIdentity { cluster_id: None, topic_id: Some(self.created.clone()) }
    }
}

impl ApiError {
    pub(super) fn failure(&self, stream: &str) -> Failure {
        use FailureClass::{BrokerUnavailable, DestinationChanged, RecordTooLarge};
        let (certainty, class) = match self.err_code {
            STREAM_NOT_FOUND => {
                let reason = format!("stream {stream} does not exist");
                return rejected(FailureClass::DestinationMissing, reason);
            }
            MESSAGE_TOO_LARGE | HEADERS_TOO_LARGE => (Certainty::NotAccepted, RecordTooLarge),
            STREAM_SEALED => (Certainty::NotAccepted, DestinationChanged),
            DUPLICATE_IN_PROGRESS => (Certainty::Indeterminate, BrokerUnavailable),
            // A full stream, account or disk, or no leader. None of them is the event's fault.
            _ => (Certainty::NotAccepted, BrokerUnavailable),
        };

        let reason = format!("stream {stream}: {self}");
        Failure::new(certainty, class, reason)
    }
}

pub(super) fn rejected(class: FailureClass, reason: impl Into<String>) -> Failure {
    Failure::new(Certainty::NotAccepted, class, reason)
}

pub(super) fn denied(certainty: Certainty, subject: &str) -> Failure {
    let reason = format!("stream access denied: the NATS user may not publish to {subject}");
    Failure::new(certainty, FailureClass::Unauthorized, reason)
}

/// Waits for the first attempt to connect, and fails during an outage.
pub(super) async fn require_connected(connection: &Connection) -> Result<(), Failure> {
    connection.require_connected().await.map_err(|failure| {
        let class = match &failure {
            publish::Failure::Disconnected(Some(diagnosis)) => match diagnosis.step() {
                Step::Login => FailureClass::AuthenticationFailed,
                Step::Tls => FailureClass::TlsFailed,
                _ => FailureClass::BrokerUnavailable,
            },
            _ => FailureClass::BrokerUnavailable,
        };
        Failure { class, ..unsent(&failure) }
    })
}

/// The failure of a message or request that was certainly not delivered.
pub(super) fn unsent(failure: &publish::Failure) -> Failure {
    let is_diagnosed = matches!(failure, publish::Failure::Disconnected(Some(_)));
    let cause = is_diagnosed.then_some(Cause::Connection);
    Failure { cause, ..rejected(FailureClass::BrokerUnavailable, failure.to_string()) }
}

/// Awaits the response to a message or an API request on `subject`.
/// An error means that there was none.
pub(super) async fn exchange<T>(
    connection: &Connection,
    subject: &str,
    request: impl Future<Output = Result<T, publish::Failure>>,
) -> Result<T, Failure> {
    let started = Instant::now();
    request.await.map_err(|failure| match &failure {
        // The denial may have been another message's, so this one's outcome stays unknown.
        _ if connection.errors.denied_publish(subject, started) => {
            denied(Certainty::Indeterminate, subject)
        }
        publish::Failure::Unknown(reason) => Failure::new(
            Certainty::Indeterminate,
            FailureClass::DeadlineExceeded,
            format!("{subject}: {reason}"),
        ),
        publish::Failure::Refused(_) | publish::Failure::Disconnected(_) => Failure {
            cause: unsent(&failure).cause,
            ..rejected(FailureClass::BrokerUnavailable, format!("{subject}: {failure}"))
        },
    })
}

/// The failure for a response that JetStream cannot have sent. Another subscriber has replied, so
/// it is unknown what the stream did.
pub(super) fn foreign_response(subject: &str) -> Failure {
    let reason = format!(
        "{subject}: the response is not from JetStream; check that no other subscriber replies on this subject"
    );
    Failure::new(Certainty::Indeterminate, FailureClass::Unknown, reason)
}

/// Calls an endpoint such as `STREAM.INFO` for a stream. The outer error means that JetStream did
/// not respond, and the inner one that it rejected the request.
pub(super) async fn call<T: DeserializeOwned>(
    connection: &Connection,
    endpoint: &str,
    stream: &str,
    body: Value,
) -> Result<Result<T, ApiError>, Failure> {
    let subject = format!("{}.{endpoint}.{stream}", connection.api);
    let request = Request::new().payload(body.to_string().into());
    let no_responders_reason =
        "no responders; JetStream is disabled, or the stream is missing or has no leader";
    let request = connection.exchange(&subject, request, TIMEOUT, no_responders_reason);
    match serde_json::from_slice(&exchange(connection, &subject, request).await?) {
        Ok(Response::Success(response)) => Ok(Ok(response)),
        Ok(Response::Error { error }) => Ok(Err(error)),
        Err(_) => Err(foreign_response(&subject)),
    }
}

/// The stream as its leader describes it.
pub(super) async fn stream_info(
    connection: &Connection,
    stream: &str,
) -> Result<StreamInfo, Failure> {
    let response = call::<StreamInfo>(connection, "STREAM.INFO", stream, json!({})).await?;
    let info = response.map_err(|error| error.failure(stream))?;
    // Without a leader, a replica responds with its own state.
    if info.cluster.as_ref().is_some_and(|cluster| cluster.leader.is_none()) {
        let reason = format!("stream {stream} has no leader");
        return Err(rejected(FailureClass::BrokerUnavailable, reason));
    }
    Ok(info)
}
