//! The NATS adapter.
//!
//! A NATS *contract* declares operations, and the streams and consumers that they need. The
//! *executor* coordinates an operation through a [`Connection`], and a [`Worker`] does one of its
//! steps. Separately, [`jetstream`] lets the outbox publish its events to streams.
//! `docs/guides/concepts.md` defines the outbox's terms, and `docs/components/nats-operations.md`
//! those of operations.
//!
//! This file has the [`Provisioner`], which compares a contract's streams and consumers with those
//! on the server, and creates missing ones.
//!
//! Invariant: provisioning only creates missing resources that a contract owns, and compares the
//! configuration that the server reports.
#![forbid(unsafe_code)]

mod acknowledgement;
#[cfg(feature = "command")]
pub mod command;
mod compare;
mod connection;
mod credentials;
mod diagnosis;
mod files;
pub mod jetstream;
mod permissions;
mod publish;
mod subscription;
mod transport;
mod version;
mod worker;

pub use compare::Difference;
pub use connection::{Connection, Settings};
pub use transport::{Capture, Presence};
pub use worker::{Closed, Worker};

use compare::differences;
use serde_json::{Value, json};
use std::path::PathBuf;

/// The address and credentials of a JetStream server.
#[derive(Clone)]
pub struct Server {
    /// `nats://` or `tls://`, with host and port.
    pub url: String,
    /// A file with a user's JWT and seed.
    pub credentials: Option<PathBuf>,
    /// The JetStream domain, if it is not the server's own.
    pub domain: Option<String>,
}

/// The expected configuration of a stream or consumer.
#[derive(Clone, Debug)]
pub struct Wanted {
    /// The stream's name.
    pub stream: String,
    /// The consumer's name, or `None` for the stream itself.
    pub consumer: Option<String>,
    /// Whether the contract owns the resource, so that it may be created.
    pub owned: bool,
    /// The native configuration.
    pub config: Value,
}

/// A resource's state on the server.
#[derive(Clone, Debug, PartialEq)]
pub enum State {
    /// It exists with the expected configuration.
    Equal,
    /// It was missing, and has been created with the expected configuration.
    Created,
    /// It does not exist.
    Missing,
    /// It exists with a different configuration.
    Different(Vec<Difference>),
}

/// Why a resource could not be inspected or created.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The URL, credentials or TLS files cannot be used.
    #[error("invalid NATS connection settings")]
    Credentials(#[source] std::io::Error),
    /// No connection. The client's error is not a source, because its text already includes its own
    /// causes.
    #[error("cannot connect to the NATS server: {}", diagnosis::describe(.0))]
    Connect(async_nats::ConnectError),
    /// The server rejected the request.
    #[error("the NATS server rejected the request for {what}: {reason}")]
    Refused {
        /// The stream or consumer.
        what: String,
        /// The server's message and error code.
        reason: String,
    },
    /// No response arrived, so the resource may or may not have been created.
    /// Repeating the request is safe.
    #[error(
        "no JetStream response for {what}; check that JetStream is enabled and reachable in this domain, then run \
         the command again"
    )]
    Unknown {
        /// The stream or consumer.
        what: String,
        /// The client's error.
        #[source]
        source: async_nats::RequestError,
    },
    /// The response is not a valid JetStream response.
    #[error("cannot parse the JetStream response for {0}")]
    Answer(String),
}

/// Inspects and creates streams and consumers.
#[derive(Clone, Debug)]
pub struct Provisioner {
    connection: Connection,
}

impl Provisioner {
    /// Connects without retrying.
    pub async fn connect(server: &Server) -> Result<Self, Error> {
        let settings = Settings {
            servers: vec![server.url.clone()],
            credentials_file: server.credentials.clone(),
            domain: server.domain.clone(),
            ..Settings::default()
        };
        Connection::open(&settings).await.map(Self::new)
    }

    /// Uses an open connection.
    pub fn new(connection: Connection) -> Self {
        Self { connection }
    }

    /// Compares without writing.
    pub async fn compare(&self, wanted: &Wanted) -> Result<State, Error> {
        let subject = match &wanted.consumer {
            None => format!("STREAM.INFO.{}", wanted.stream),
            Some(consumer) => format!("CONSUMER.INFO.{}.{consumer}", wanted.stream),
        };
        let response = self.request(wanted, &subject, &json!({})).await?;
        state_from(wanted, &response, State::Equal)
    }

    /// Compares, and creates a missing resource if the contract owns it.
    pub async fn apply(&self, wanted: &Wanted) -> Result<State, Error> {
        let state = self.compare(wanted).await?;
        if state != State::Missing || !wanted.owned {
            return Ok(state);
        }

        let (subject, body) = match &wanted.consumer {
            None => (format!("STREAM.CREATE.{}", wanted.stream), wanted.config.clone()),
            // Without `action`, the request would update a consumer that was created concurrently.
            Some(consumer) => (
                format!("CONSUMER.DURABLE.CREATE.{}.{consumer}", wanted.stream),
                json!({"stream_name": wanted.stream, "config": wanted.config, "action": "create"}),
            ),
        };
        let response = self.request(wanted, &subject, &body).await?;
        state_from(wanted, &response, State::Created)
    }

    async fn request(&self, wanted: &Wanted, subject: &str, body: &Value) -> Result<Value, Error> {
        let subject = format!("{}.{subject}", self.connection.api);
        let response = self
            .connection
            .client
            .request(subject, body.to_string().into())
            .await
            .map_err(|source| Error::Unknown { what: name(wanted), source })?;
        serde_json::from_slice(&response.payload).map_err(|_| Error::Answer(name(wanted)))
    }
}

/// Interprets JetStream's response to an info or create request. `state_if_equal` is the result if
/// the reported configuration is the wanted one.
fn state_from(wanted: &Wanted, response: &Value, state_if_equal: State) -> Result<State, Error> {
    if let Some(error) = response.get("error") {
        // JetStream also returns 404 for a consumer whose stream is missing.
        if error.get("code") == Some(&json!(404)) {
            return Ok(State::Missing);
        }
        let description =
            error.get("description").and_then(Value::as_str).unwrap_or("no reason given");
        return Err(Error::Refused {
            what: name(wanted),
            reason: format!("{description} ({})", error.get("err_code").unwrap_or(&Value::Null)),
        });
    }

    let found = response.get("config").ok_or_else(|| Error::Answer(name(wanted)))?;
    let differences = differences(&wanted.config, found);
    Ok(if differences.is_empty() { state_if_equal } else { State::Different(differences) })
}

fn name(wanted: &Wanted) -> String {
    match &wanted.consumer {
        None => format!("stream {}", wanted.stream),
        Some(consumer) => format!("consumer {consumer} of {}", wanted.stream),
    }
}

impl std::fmt::Debug for Server {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Server")
            .field("url", &connection::redacted(&self.url))
            .field("credentials", &self.credentials)
            .field("domain", &self.domain)
            .finish()
    }
}

impl std::fmt::Display for Wanted {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&name(self))
    }
}
