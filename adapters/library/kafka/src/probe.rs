//! Tests a login and its ACLs before a consumer depends on them.
//!
//! Invariant: a probe reads metadata only. It joins no group and writes no record.

use crate::classify::provider_refusal;
use crate::client_watch::ClientWatch;
use crate::connection::{Connection, creation_failure};
use crate::connection_log::ConnectionLog;
use crate::ffi::is_authorized;
use crate::metadata::Access;
use crate::throttle::Throttle;
use crate::topic::{refused, unanswered};
use domain_core::failure::{Failure, FailureClass};
use rdkafka::Statistics;
use rdkafka::client::ClientContext;
use rdkafka::config::RDKafkaLogLevel;
use rdkafka::error::{KafkaError, KafkaResult};
use rdkafka::producer::{FutureProducer, Producer as _};
use rdkafka::types::RDKafkaErrorCode as Code;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

/// How long one metadata request waits before the probe checks for a rejected login.
const ATTEMPT: Duration = Duration::from_secs(2);

/// A client context that remembers rejected logins and quota delays, which requests report only as
/// timeouts.
#[derive(Debug, Clone, Default)]
pub struct Diagnostics {
    /// The latest TLS, authentication or authorization failure, and when it was reported.
    rejection: Arc<Mutex<Option<(Instant, Failure)>>>,
    throttle: Arc<Throttle>,
    /// Detects that a long-lived client has reached another cluster or must be replaced.
    watch: Option<Arc<ClientWatch>>,
    /// Collects the causes of failed connections from the debug log. A watch feeds it itself.
    connections: Option<Arc<ConnectionLog>>,
}

impl Diagnostics {
    /// Records quota delays in `throttle`.
    pub fn new(throttle: Arc<Throttle>) -> Self {
        Self { throttle, ..Self::default() }
    }

    /// Passes the client's log lines to its watch.
    #[must_use]
    pub fn watched_by(mut self, watch: &Arc<ClientWatch>) -> Self {
        self.watch = Some(Arc::clone(watch));
        self.connections = Some(Arc::clone(&watch.connections));
        self
    }

    /// The latest TLS, authentication or authorization failure at or after `since`.
    pub fn rejection(&self, since: Instant) -> Option<Failure> {
        let latest = self.rejection.lock().unwrap_or_else(PoisonError::into_inner).clone();
        latest.filter(|(at, _)| *at >= since).map(|(_, failure)| failure)
    }

    /// Why a request failed with this error, if that was for lack of a connection.
    pub fn diagnose(&self, error: &impl std::fmt::Display) -> Option<Failure> {
        self.connections.as_ref()?.diagnose(error)
    }
}

impl rdkafka::consumer::ConsumerContext for Diagnostics {}

impl ClientContext for Diagnostics {
    fn log(&self, level: RDKafkaLogLevel, facility: &str, line: &str) {
        match (&self.watch, &self.connections) {
            (Some(watch), _) => watch.log(level, facility, line),
            // Debug lines can quote a login's messages, so they are kept out of the process's log.
            (None, Some(connections)) if matches!(level, RDKafkaLogLevel::Debug) => {
                connections.record(level, facility, line);
            }
            _ => tracing::debug!(facility, line, "kafka client"),
        }
    }

    fn stats(&self, statistics: Statistics) {
        self.throttle.record(Throttle::delay_in(&statistics), Instant::now());
    }

    fn error(&self, error: KafkaError, reason: &str) {
        let refusal = |code| match &self.connections {
            Some(connections) => connections.refusal(code, reason),
            None => provider_refusal(code, reason),
        };
        if let Some(failure) = error.rdkafka_error_code().and_then(refusal) {
            *self.rejection.lock().unwrap_or_else(PoisonError::into_inner) =
                Some((Instant::now(), failure));
        }
    }
}

impl Connection {
    /// A client for metadata and admin requests, whose errors reach its context without polling.
    pub(crate) fn admin(&self) -> KafkaResult<(Arc<FutureProducer<Diagnostics>>, Diagnostics)> {
        let mut config = crate::client_config(self);
        let connections = Some(Arc::new(ConnectionLog::new(self, &mut config)));
        let diagnostics = Diagnostics { connections, ..Diagnostics::default() };
        let producer = self.create(&config, diagnostics.clone(), FutureProducer::client)?;
        Ok((producer, diagnostics))
    }

    /// Logs in and checks that the principal has `access` to `topic`.
    /// Blocks for up to about twice the timeout.
    ///
    /// # Errors
    /// The rejected login, the missing topic or ACL, or `BROKER_UNAVAILABLE`.
    pub fn probe(&self, topic: &str, access: Access) -> Result<(), Failure> {
        let start = Instant::now();
        let (producer, diagnostics) = self.admin().map_err(|error| creation_failure(&error))?;
        while let Err(error) = producer.client().fetch_metadata(Some(topic), ATTEMPT) {
            if let Some(rejection) = diagnostics.rejection(start) {
                return Err(rejection);
            }
            if start.elapsed() >= self.timeout {
                let failure = unanswered(error.rdkafka_error_code());
                let failure = Failure { class: FailureClass::BrokerUnavailable, ..failure };
                return Err(diagnostics.diagnose(&error).unwrap_or(failure));
            }
        }

        match is_authorized(producer.client(), topic, access, self.timeout) {
            Ok(true) => Ok(()),
            Ok(false) => Err(refused(
                Code::TopicAuthorizationFailed,
                format!("topic {topic}: the principal lacks the {access:?} ACL"),
            )),
            Err(code) => Err(refused(code, format!("topic {topic}: {code}"))),
        }
    }
}
