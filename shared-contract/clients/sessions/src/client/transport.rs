//! Sends one request of the session protocol, DASP, over HTTP, and validates the reply.
//!
//! Requests and replies are CloudEvents. The *host* is the service that runs commands. It answers a
//! command with a *receipt*, and later with an *outcome*. The header `Prefer: wait=N` asks it to
//! hold a request open for up to N seconds until there is a result.

use super::message::{decode, validate};
use super::{ClientError, HostError, Violation};
use crate::{Error, PATH};
use library_http::{Bytes, Request, Response, Uri, header};
use serde::de::IgnoredAny;
use serde_json::{Value, json};
use shared_contract::json::{MAXIMUM_DEPTH, read};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, UNIX_EPOCH};

const REQUEST_TIMEOUT: Duration = Duration::from_secs(60);
/// The longest `Retry-After` that is honoured.
const MAX_RETRY_AFTER: Duration = Duration::from_hours(1);
/// Below the host's limit of 25 seconds, and the 30 of many proxies.
const WAIT: &str = "wait=20";
/// Only finds out whether the host is able to wait.
const NO_WAIT: &str = "wait=0";
const EVENT_OR_BATCH: &str = "application/cloudevents+json, application/cloudevents-batch+json";
/// Twice the protocol's limit for a message.
const REPLY_BYTES: usize = 2 << 20;

/// A client of one host. Clones share their connections.
#[derive(Clone)]
pub struct Client {
    http: library_http::Client,
    url: Uri,
    /// The host's expected identity, which changes when its database is replaced.
    pub(super) source: String,
    token: Arc<dyn Fn() -> String + Send + Sync>,
    /// Whether the URL is known to lead to a session host.
    has_valid_reply: Arc<AtomicBool>,
}

/// The type of a request and of its reply.
#[derive(Clone, Copy)]
pub(super) struct Exchange {
    request: &'static str,
    reply: &'static str,
    /// The value of the header `Prefer`.
    preference: Option<&'static str>,
}

impl Exchange {
    pub(super) const OPEN: Self = Self::new("session.open", "session.opened");
    pub(super) const SUBMIT: Self = Self::new("command", "receipt");
    /// Submits a command, and waits for its outcome in the same request.
    pub(super) const CALL: Self = Self::SUBMIT.preferring(WAIT);
    pub(super) const VIEW: Self = Self::new("view.read", "view");
    pub(super) const UPDATES: Self = Self::new("updates.read", "updates").preferring(NO_WAIT);
    pub(super) const NEXT_UPDATE: Self = Self::UPDATES.preferring(WAIT);
    pub(super) const OUTCOME: Self = Self::new("outcome.read", "outcome").preferring(WAIT);

    const fn new(request: &'static str, reply: &'static str) -> Self {
        Self { request, reply, preference: None }
    }

    const fn preferring(self, preference: &'static str) -> Self {
        Self { preference: Some(preference), ..self }
    }
}

/// The data of a valid reply.
pub(super) struct Answer {
    pub(super) data: Value,
    /// The data of the outcome that followed a receipt, if one did.
    pub(super) outcome: Option<Value>,
    /// Whether the host has applied the preference to wait.
    pub(super) can_wait: bool,
}

/// Why one request failed.
pub(super) enum RequestError {
    Temporary {
        cause: Error,
        /// The pause that the response asked for, or zero.
        retry_after: Duration,
    },
    Permanent(ClientError),
}

#[derive(Debug, thiserror::Error)]
#[error("the reply is not JSON, so a proxy may have sent it")]
struct NotJson;

impl RequestError {
    fn temporary(cause: impl Into<Error>) -> Self {
        Self::Temporary { cause: cause.into(), retry_after: Duration::ZERO }
    }

    pub(super) fn is_rate_limit(&self) -> bool {
        let Self::Temporary { cause, .. } = self else { return false };
        matches!(cause.downcast_ref(), Some(ClientError::Status(429)))
    }
}

impl<E: Into<ClientError>> From<E> for RequestError {
    fn from(error: E) -> Self {
        match error.into() {
            ClientError::Rejected(error) if error.retryable => Self::temporary(error),
            error => Self::Permanent(error),
        }
    }
}

impl Client {
    /// `url` is the host's base URL, and `source` its [identity](crate::Service::source). `token`
    /// returns the bearer token for each request. The client trusts the system's CAs and follows
    /// the proxy variables.
    pub fn new(
        url: &str,
        source: &str,
        token: impl Fn() -> String + Send + Sync + 'static,
    ) -> Result<Self, ClientError> {
        let url = format!("{}{PATH}", url.trim_end_matches('/').trim_end_matches(PATH));
        let url = url
            .parse::<Uri>()
            .ok()
            .filter(|url| matches!(url.scheme_str(), Some("http" | "https")));
        Ok(Self {
            url: url.ok_or_else(|| misconfigured("expected a URL such as https://example.org"))?,
            http: library_http::Client::from_environment().map_err(misconfigured)?,
            source: source.to_owned(),
            token: Arc::new(token),
            has_valid_reply: Arc::default(),
        })
    }

    /// Sends one request, without retrying, and returns its validated reply.
    pub(super) async fn request(
        &self,
        exchange: Exchange,
        data: &Value,
    ) -> Result<Answer, RequestError> {
        let id = uuid::Uuid::new_v4().to_string();
        let request = json!({
            "specversion": "1.0", "id": id, "requestid": id, "source": "urn:countersign:client",
            "type": format!("dasp.v1.{}", exchange.request), "datacontenttype": "application/json",
            "data": data, "expectedsource": self.source,
        });
        let response = self.post(&request, exchange.preference).await?;

        let mut replies = match self.parse(response.body())? {
            Value::Array(batch) if exchange.preference.is_some() => batch.into_iter(),
            reply => vec![reply].into_iter(),
        };
        let data =
            self.validate_reply(&request, replies.next().unwrap_or_default(), exchange.reply)?;

        // The command is admitted whatever follows its receipt, so an invalid outcome is ignored.
        // The caller then reads the outcome separately, which reports any failure.
        let outcome =
            replies.next().and_then(|reply| self.validate_reply(&request, reply, "outcome").ok());

        let applied = response.headers().get("preference-applied");
        let can_wait = applied
            .and_then(|value| value.to_str().ok())
            .is_some_and(|value| value.contains("wait="));
        Ok(Answer { data, outcome, can_wait })
    }

    /// Returns the data of a reply, which must have the type `reply_kind` and answer the request.
    fn validate_reply(
        &self,
        request: &Value,
        mut reply: Value,
        reply_kind: &str,
    ) -> Result<Value, RequestError> {
        // Take a page's updates (the entries of the session's history) out of the schema check, and
        // put them back at the end. The caller validates them one by one, so that those before a
        // malformed one can be applied.
        let events =
            reply.pointer_mut("/data/events").and_then(Value::as_array_mut).map(std::mem::take);
        validate(&reply)?;
        if reply["requestid"] != request["requestid"] {
            return Err(Violation::Malformed.into());
        }
        self.has_valid_reply.store(true, Ordering::Relaxed);

        let mut answer = reply["data"].take();
        match decode::<Option<HostError>>(&answer["error"])? {
            // `source` identifies the host's database, so a host that cannot read it may not know
            // the value.
            Some(error) if error.code == "unavailable" => return Err(error.into()),
            _ if reply["source"] != self.source => {
                let found = reply["source"].as_str();
                tracing::error!(
                    expected = self.source,
                    found,
                    "the session host has another source"
                );
                return Err(Violation::OtherHost.into());
            }
            Some(error) => return Err(error.into()),
            None => {}
        }

        // A reply repeats each of these fields that the request has.
        let requested = &request["data"];
        let has_other_value = ["session_id", "command_id", "actor_id", "profile", "after"]
            .into_iter()
            .any(|field| !requested[field].is_null() && answer[field] != requested[field]);
        if reply["type"] != format!("dasp.v1.{reply_kind}") || has_other_value {
            return Err(Violation::Malformed.into());
        }

        answer["events"] = events.into();
        Ok(answer)
    }

    /// Posts a message, and classifies a failure as temporary or permanent.
    async fn post(
        &self,
        message: &Value,
        preference: Option<&str>,
    ) -> Result<Response<Bytes>, RequestError> {
        let mut request = Request::post(&self.url)
            .header(header::AUTHORIZATION, format!("Bearer {}", (self.token)()))
            .header(header::CONTENT_TYPE, "application/cloudevents+json")
            .extension(library_http::Idempotent);
        if let Some(preference) = preference {
            request = request.header("prefer", preference).header(header::ACCEPT, EVENT_OR_BATCH);
        }
        let request = request.body(message.to_string()).map_err(misconfigured)?;

        let response = match self.http.fetch(request, REPLY_BYTES, REQUEST_TIMEOUT).await {
            Ok(response) => response,
            Err(library_http::Error::TooLarge(_)) => return Err(Violation::Malformed.into()),
            Err(error) if error.is_tls() => return Err(misconfigured(error).into()),
            Err(error) => return Err(RequestError::temporary(error)),
        };

        match response.status().as_u16() {
            200 => Ok(response),
            status @ (408 | 429 | 500..) => Err(RequestError::Temporary {
                cause: ClientError::Status(status).into(),
                retry_after: retry_after(&response).unwrap_or_default().min(MAX_RETRY_AFTER),
            }),
            status => Err(ClientError::Status(status).into()),
        }
    }

    /// Before the first valid reply, a body that is not JSON more likely means a wrong URL than a
    /// proxy's maintenance page.
    fn parse(&self, body: &[u8]) -> Result<Value, RequestError> {
        read(body, MAXIMUM_DEPTH).map_err(|_| {
            let is_json = serde_json::from_slice::<IgnoredAny>(body).is_ok();
            if !is_json && self.has_valid_reply.load(Ordering::Relaxed) {
                RequestError::temporary(NotJson)
            } else {
                Violation::Malformed.into()
            }
        })
    }
}

fn retry_after(response: &Response<Bytes>) -> Option<Duration> {
    let value = response.headers().get(header::RETRY_AFTER)?.to_str().ok()?;
    library_http::parse_retry_after(value, UNIX_EPOCH.elapsed().ok()?)
}

fn misconfigured(cause: impl Into<Error>) -> ClientError {
    ClientError::Configuration(cause.into())
}
