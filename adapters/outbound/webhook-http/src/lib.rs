//! Delivers events as webhooks. Each is a `POST` of the exact envelope, signed according to
//! [Standard Webhooks](https://www.standardwebhooks.com), which has libraries for most languages.
//!
//! Invariant: only a 2xx response acknowledges an event. The `webhook-id` is the event id, in every
//! retry and replay. Errors never contain the secret, the response body, or the URL's path or
//! query, which may hold a token.
#![forbid(unsafe_code)]

mod headers;
mod metadata;
mod redirect;
mod response;
mod tls;
mod workers;

pub use headers::HeaderError;
pub use tls::HandshakeError;
pub use workers::worker_request;

use application_core::Cause;
use application_core::inbox::ports::{
    ApplyError, AttemptInfo, FailedAttempt, Later, Received, Webhook,
};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use domain_core::inbox::schedule::FailureKind;
use domain_core::inbox::{Trouble, TroubleClass};
use http_body_util::{BodyExt as _, Limited};
use library_http::header::{AUTHORIZATION, HeaderMap, LOCATION};
use library_http::{Client, Idempotent, Request, Service, Uri};
use ring::hmac;
use secrecy::{ExposeSecret as _, SecretString};
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use tokio::time::timeout;

/// The default time limit of a request.
const TIMEOUT: Duration = Duration::from_secs(15);
/// The number of response bytes that are drained so that the connection can be reused.
const DRAIN_BYTES: usize = 64 << 10;
/// The sizes of a signing key that Standard Webhooks allows.
const KEY_BYTES: std::ops::RangeInclusive<usize> = 24..=64;

/// Why a [`HttpWebhook`] cannot be created.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum WebhookError {
    /// The URL is not a valid http or https URL.
    #[error("must be an http or https URL, such as https://billing.internal/events")]
    Url,
    /// The signing secret is malformed.
    #[error(
        "each line of the signing secret must be 24 to 64 bytes in base64, optionally prefixed with `whsec_`; \
         generate one with `openssl rand -base64 32`"
    )]
    Secret,
    /// The system's CA certificates cannot be loaded.
    #[error("cannot load the system CA certificates; install them or set SSL_CERT_FILE")]
    Authorities,
}

/// Posts signed events to one URL.
pub struct HttpWebhook {
    client: Client,
    url: Uri,
    /// One for each line of the secret.
    keys: Vec<hmac::Key>,
    headers: HeaderMap,
    timeout: Duration,
    /// The `logicalDestination` that is posted for a record that names none.
    destination: String,
    /// The names of the record headers that are passed to the receiver.
    forwarded: Vec<String>,
}

impl HttpWebhook {
    /// Creates a webhook from the receiver's URL and the shared signing secret.
    pub fn new(url: &str, secret: &SecretString) -> Result<Self, WebhookError> {
        Self::with_client(url, secret, None)
    }

    fn with_client(
        url: &str,
        secret: &SecretString,
        client: Option<Client>,
    ) -> Result<Self, WebhookError> {
        let url: Uri = url.parse().map_err(|_| WebhookError::Url)?;
        if !matches!(url.scheme_str(), Some("http" | "https")) || url.host().is_none() {
            return Err(WebhookError::Url);
        }

        let client = client
            .map_or_else(Client::from_environment, Ok)
            .map_err(|_| WebhookError::Authorities)?;

        let keys = keys(secret)?;
        let (url, headers) = headers::defaults(url).ok_or(WebhookError::Url)?;
        Ok(Self {
            client,
            url,
            keys,
            headers,
            timeout: TIMEOUT,
            destination: "external".to_owned(),
            forwarded: Vec::new(),
        })
    }

    /// Checks a signing secret's format.
    pub fn check_secret(secret: &SecretString) -> Result<(), WebhookError> {
        keys(secret).map(drop)
    }

    /// Sets how long a request may wait for its response.
    #[must_use]
    pub fn with_timeout(self, timeout: Duration) -> Self {
        Self { timeout, ..self }
    }

    /// Sets the `logicalDestination` that is posted for a record that names none.
    #[must_use]
    pub fn with_destination(mut self, destination: &str) -> Self {
        destination.clone_into(&mut self.destination);
        self
    }

    /// Passes these record headers and `CloudEvents` extensions to the receiver.
    #[must_use]
    pub fn with_forwarded_headers(mut self, names: &[String]) -> Self {
        self.forwarded = names.to_vec();
        self
    }

    /// Sends `user:password` as Basic authentication, in place of any credentials in the URL.
    #[must_use]
    pub fn with_basic_auth(mut self, credentials: &SecretString) -> Self {
        headers::basic(&mut self.headers, credentials.expose_secret().as_bytes());
        self
    }

    /// Adds request headers, given as one `Name: value` per line.
    pub fn with_headers(mut self, lines: &SecretString) -> Result<Self, HeaderError> {
        let headers = headers::parse(lines.expose_secret())?;
        if headers.contains_key(AUTHORIZATION) && self.headers.contains_key(AUTHORIZATION) {
            return Err(HeaderError::Authorization);
        }
        self.headers.extend(headers);
        Ok(self)
    }

    fn host(&self) -> String {
        self.client.route(&self.url)
    }

    /// Describes an unsuccessful response.
    fn explain<Body>(&self, response: &library_http::Response<Body>) -> String {
        let mut text = format!("{} {}", self.host(), response::explain(response.status()));
        if response.status().is_redirection() {
            let location = response.headers().get(LOCATION).and_then(|value| value.to_str().ok());
            text.push_str(&redirect::explain(&self.url, location));
        }
        text
    }

    /// Posts an event and waits for the receiver to acknowledge it.
    ///
    /// # Errors
    /// [`Later`] if the receiver is unreachable or busy, and otherwise its rejection.
    pub async fn deliver(&self, event: &Received) -> Result<(), Cause> {
        self.send(event, AttemptInfo::first(event)).await.map_err(|attempt| match attempt.error {
            ApplyError::Later(later) => Cause::from(later),
            ApplyError::Failed(failure) => failure.reason.into(),
            other => other.into(),
        })
    }

    fn request(&self, event: &Received, info: AttemptInfo) -> Request<Vec<u8>> {
        let id = event.event_id.as_str();
        let time = now().as_secs();
        let record = &event.record;
        let body = event.envelope(&self.destination);

        // Receivers deduplicate on `webhook-id`.
        let mut request = Request::post(&self.url)
            .extension(Idempotent)
            .body(body.to_vec())
            .expect("the URL is valid");
        request.headers_mut().clone_from(&self.headers);
        metadata::add(request.headers_mut(), event, &self.forwarded);
        metadata::add_attempt(request.headers_mut(), info);
        let signatures = Vec::from_iter(self.keys.iter().map(|key| sign(key, id, time, &body)));

        for (name, value) in [
            ("content-type", Some("application/json")),
            ("webhook-id", Some(id)),
            ("webhook-timestamp", Some(&time.to_string())),
            ("webhook-signature", Some(&signatures.join(" "))),
            ("traceparent", record.headers.traceparent.as_deref()),
            ("tracestate", record.headers.tracestate.as_deref()),
        ] {
            // Only trace context from a foreign producer can be invalid, and it must not block the
            // event.
            if let Some(Ok(value)) = value.map(str::parse) {
                request.headers_mut().insert(name, value);
            }
        }
        request
    }
}

#[async_trait::async_trait]
impl Webhook for HttpWebhook {
    async fn send(&self, event: &Received, info: AttemptInfo) -> Result<(), FailedAttempt> {
        let (reason, response) =
            match self.client.send_within(self.request(event, info), self.timeout).await {
                Ok(mut answer) => {
                    let status = answer.status();
                    let failure = if status.is_success() {
                        None
                    } else {
                        let response = response::read(&mut answer, now()).await;
                        Some((self.explain(&answer), Some(response)))
                    };

                    // Reading the body to its end lets the connection be reused.
                    let rest = Limited::new(answer.into_body(), DRAIN_BYTES).collect();
                    tokio::spawn(timeout(self.timeout, rest));
                    let Some(failure) = failure else { return Ok(()) };
                    failure
                }
                Err(library_http::Error::Timeout(limit)) => {
                    (format!("{} did not respond within {limit:?}", self.host()), None)
                }
                Err(error) => (error.diagnose(Service::Webhook, &self.url).to_string(), None),
            };

        // Only a rejection of the event itself is its failure. Anything else is retried later.
        let error = match response.as_ref().map(|response| response.kind) {
            Some(FailureKind::Rejected) => {
                ApplyError::Failed(Trouble::new(TroubleClass::HandlerFailed, reason))
            }
            _ => ApplyError::Later(Later(reason)),
        };
        Err(FailedAttempt { error, response })
    }
}

/// The key on each line of a secret. A request is signed with all of them, so that a receiver can
/// change from one to another.
fn keys(secret: &SecretString) -> Result<Vec<hmac::Key>, WebhookError> {
    let lines = secret.expose_secret().lines().map(str::trim).filter(|line| !line.is_empty());
    let keys: Option<Vec<_>> = lines.map(key).collect();
    keys.filter(|keys| !keys.is_empty()).ok_or(WebhookError::Secret)
}

fn key(secret: &str) -> Option<hmac::Key> {
    let secret = secret.strip_prefix("whsec_").unwrap_or(secret);
    let bytes = STANDARD.decode(secret).ok()?;
    KEY_BYTES.contains(&bytes.len()).then(|| hmac::Key::new(hmac::HMAC_SHA256, &bytes))
}

fn sign(key: &hmac::Key, id: &str, time: u64, body: &[u8]) -> String {
    let mut signing = hmac::Context::with_key(key);
    signing.update(format!("{id}.{time}.").as_bytes());
    signing.update(body);
    format!("v1,{}", STANDARD.encode(signing.sign()))
}

/// The wall-clock time, which the receiver compares with its own clock to reject replayed requests.
#[expect(clippy::disallowed_methods, reason = "the timestamp is sent to another machine")]
fn now() -> Duration {
    let since = SystemTime::now().duration_since(UNIX_EPOCH);
    since.unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;
    use conformance::suite::inbox::event;
    use library_http::StatusCode;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::net::TcpListener;

    const SECRET: &str = "whsec_MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSw";

    /// The test vector of the Standard Webhooks libraries.
    #[test]
    fn signature_matches_the_reference_vector() {
        let key = key(SECRET).expect("a key");
        let signature =
            sign(&key, "msg_p5jXN8AQM9LWM0D4loKWxJek", 1_614_265_330, br#"{"test": 2432232314}"#);
        assert_eq!(signature, "v1,g0hM9SsE+OTPJTGt/tmIKtSyZlE3uFJELVlNIOLJ1OE=");

        // The constructor rejects a URL that is not HTTP, and a secret that is not a key.
        for (url, secret, expected_error) in [
            ("billing", SECRET, WebhookError::Url),
            ("ftp://billing/", SECRET, WebhookError::Url),
            ("http://billing/", "hunter2", WebhookError::Secret),
        ] {
            assert_eq!(HttpWebhook::new(url, &secret.into()).err(), Some(expected_error));
        }
    }

    #[test]
    fn signs_with_each_line_of_the_secret() {
        let newer = STANDARD.encode([7; 32]);
        let is_signed_by_both = |secret: &str| {
            let event = event("e-1", "k", 1);
            let request = HttpWebhook::new("http://billing/", &secret.into())?
                .request(&event, AttemptInfo::first(&event));
            let header = |name| request.headers()[name].to_str().expect("ASCII").to_owned();
            let time = header("webhook-timestamp").parse().expect("seconds");
            let expected = [SECRET, &newer]
                .map(|line| sign(&key(line).expect("a key"), "e-1", time, request.body()));
            Ok(header("webhook-signature") == expected.join(" "))
        };
        assert_eq!(is_signed_by_both(&format!("{SECRET}\r\n\r\n {newer} \n")), Ok(true));
        assert_eq!(is_signed_by_both(&format!("{SECRET}\nhunter2")), Err(WebhookError::Secret));
        assert_eq!(is_signed_by_both("\n"), Err(WebhookError::Secret));
    }

    /// Answers one request with a status; returns the request.
    async fn answer(listener: &TcpListener, status: u16) -> String {
        let (mut stream, _) = listener.accept().await.expect("a connection");
        let (mut request, mut part) = (Vec::new(), [0; 4096]);
        // The test event's body is its id and its key.
        while !request.ends_with(b"e-1 k") {
            let length = stream.read(&mut part).await.expect("a request");
            request.extend_from_slice(&part[..length]);
        }
        let answer = format!(
            "HTTP/1.1 {status} Any\r\ncontent-length: 0\r\nconnection: close\r\n\
             location: /events/?token=hunter2\r\n\r\n"
        );
        stream.write_all(answer.as_bytes()).await.expect("answered");
        String::from_utf8(request).expect("a text")
    }

    #[tokio::test]
    async fn classifies_responses_and_connection_failures() {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        // `hunter2` stands for a secret, which no error may quote.
        let url = format!("http://{}/events?token=hunter2", listener.local_addr().expect("bound"));
        let webhook = HttpWebhook::new(&url, &SECRET.into()).expect("a webhook");

        let event = event("e-1", "k", 1);
        struct Case {
            status: u16,
            is_acknowledged: bool,
            /// Whether the error asks for a later attempt, instead of rejecting the event.
            is_later: bool,
        }

        for Case { status, is_acknowledged, is_later } in [
            Case { status: 204, is_acknowledged: true, is_later: false },
            Case { status: 302, is_acknowledged: false, is_later: true },
            Case { status: 422, is_acknowledged: false, is_later: false },
            Case { status: 401, is_acknowledged: false, is_later: true },
            Case { status: 404, is_acknowledged: false, is_later: true },
            Case { status: 407, is_acknowledged: false, is_later: true },
            Case { status: 500, is_acknowledged: false, is_later: true },
            Case { status: 503, is_acknowledged: false, is_later: true },
            Case { status: 429, is_acknowledged: false, is_later: true },
        ] {
            let (delivered, request) =
                tokio::join!(webhook.deliver(&event), answer(&listener, status));
            assert!(request.starts_with("POST /events?token=hunter2 "));
            assert!(request.contains("webhook-id: e-1"));
            assert_eq!(delivered.is_ok(), is_acknowledged, "{status}");

            if let Err(error) = delivered {
                assert_eq!(error.is::<Later>(), is_later, "{status}");
                // This message ends up in logs, holds and dead letters.
                let message = error.to_string();
                let status = StatusCode::from_u16(status).expect("valid");
                assert!(message.starts_with(&format!("127.0.0.1 responded with {status}")));
                assert!(!message.contains("hunter2"), "{message}");
                assert_eq!(message.contains("differs by a trailing slash"), status == 302);
            }
        }

        // The status decides the result, without waiting for the body.
        let endless = async {
            let (mut stream, _) = listener.accept().await.expect("a connection");
            let _ = stream.read(&mut [0; 4096]).await.expect("a request");
            let answer = b"HTTP/1.1 200 OK\r\ncontent-length: 9\r\n\r\n";
            stream.write_all(answer).await.expect("answered");
            stream
        };
        let (delivered, _stream) = tokio::join!(webhook.deliver(&event), endless);
        delivered.expect("the event is acknowledged");

        // A connection that is closed without a response is retried, and so is a refused one.
        let closing = async { drop(listener.accept().await.expect("a connection")) };
        let (closed, ()) = tokio::join!(webhook.deliver(&event), closing);
        let closed = closed.expect_err("the connection was closed");
        assert!(closed.is::<Later>(), "{closed}");

        let address = listener.local_addr().expect("bound");
        let expected =
            format!("the protocol exchange with the receiver failed (address {address}: ");
        assert!(closed.to_string().starts_with(&expected), "{closed}");
        drop(listener);
        let gone = webhook.deliver(&event).await.expect_err("the port is closed");
        assert!(gone.is::<Later>(), "{gone}");

        let gone = gone.to_string();
        let expected = format!("the connection to the receiver failed (address {address}: ");
        assert!(gone.starts_with(&expected), "{gone}");
        assert!(gone.contains("refused") && !gone.contains("hunter2"), "{gone}");
    }
}
