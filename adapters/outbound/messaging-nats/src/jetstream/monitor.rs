//! The cached state of the servers and streams, which decides whether the relay can send to a
//! destination.
//!
//! Invariant: a query only reads memory, and a probe's result is used only with the connection and
//! bindings that it was made for.

use super::api::{self, rejected};
use super::binding::{Binding, Bindings};
use crate::Connection;
use crate::publish::TIMEOUT;
use application_core::relay::ports::Routes;
use domain_core::failure::{Certainty, Failure, FailureClass};
use domain_core::identity::LogicalDestinationId;
use domain_core::topic::StreamSubject;
use domain_core::topic::TopicIdentity;
use futures_util::future::join_all;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, PoisonError, RwLock};
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::timeout;

const HEALTHY_INTERVAL: Duration = Duration::from_secs(5);
const UNHEALTHY_INTERVAL: Duration = Duration::from_secs(1);

/// The result of checking the servers and every destination's stream.
#[derive(Debug, Clone)]
pub struct Probe {
    /// Whether JetStream responded at all.
    servers: Result<(), Failure>,
    streams: BTreeMap<LogicalDestinationId, Result<UsableStream, Failure>>,
}

/// A stream that meets its destination's requirements.
#[derive(Debug, Clone)]
pub struct UsableStream {
    /// Its settings that risk losing delivered messages.
    pub warning: Option<String>,
    pub(super) identity: TopicIdentity,
    /// The JetStream domain, or empty.
    pub(super) domain: String,
    pub(super) max_message_bytes: usize,
}

/// A connection and its bindings, with their latest probe.
#[derive(Clone)]
pub(super) struct State {
    pub(super) connection: Connection,
    pub(super) bindings: Arc<Bindings>,
    pub(super) routes: Arc<Routes>,
    pub(super) probe: Probe,
}

pub(super) struct Monitor {
    state: RwLock<Arc<State>>,
    pub(super) probe_now: Notify,
}

impl Probe {
    /// Checks the streams now. It times out by itself.
    pub async fn run(connection: &Connection, bindings: &Bindings) -> Self {
        if let Err(failure) = require_supported(connection).await {
            return Self { servers: Err(failure), streams: BTreeMap::new() };
        }

        let names: BTreeSet<&str> =
            bindings.values().map(|binding| binding.stream.as_str()).collect();
        let requests = names.iter().map(|name| api::stream_info(connection, name));
        let infos = join_all(Vec::from_iter(requests)).await;
        let infos: BTreeMap<_, _> = names.iter().copied().zip(infos).collect();
        let usable = |binding: &Binding| -> Result<UsableStream, Failure> {
            let info = infos[binding.stream.as_str()].as_ref().map_err(Clone::clone)?;
            Ok(UsableStream {
                max_message_bytes: binding.check(&info.config, connection.client.max_payload())?,
                warning: binding.warning(&info.config),
                identity: info.identity(),
                domain: info.domain.clone(),
            })
        };

        // A server that is cut off from its cluster stays connected. If every request fails, and
        // not because of its stream, that counts as an outage. Another relay may reach a better
        // one.
        let is_outage = |failure: &Failure| {
            !matches!(failure.class, FailureClass::DestinationMissing | FailureClass::Unauthorized)
        };
        let is_cut_off = infos.values().all(|info| info.as_ref().is_err_and(is_outage));
        let first_failure = infos.values().find_map(|info| info.as_ref().err());
        let outage = first_failure.filter(|_| is_cut_off);

        Self {
            servers: outage.map_or(Ok(()), |failure| {
                let unavailable = rejected(FailureClass::BrokerUnavailable, &failure.reason);
                Err(Failure { cause: failure.cause, ..unavailable })
            }),
            streams: bindings.iter().map(|(id, binding)| (id.clone(), usable(binding))).collect(),
        }
    }

    /// Also checks the permission to publish.
    /// The server logs each check as a violation, so it suits only a single run.
    pub async fn check_permissions(&mut self, connection: &Connection, bindings: &Bindings) {
        for (id, binding) in bindings {
            if self.stream(id).is_ok()
                && connection
                    .errors
                    .probe_denial(&connection.client, &binding.subject, TIMEOUT)
                    .await
            {
                let denied = api::denied(Certainty::NotAccepted, &binding.subject);
                self.streams.insert(id.clone(), Err(denied));
            }
        }
    }

    /// The destination's stream.
    ///
    /// # Errors
    /// Why the relay does not send to it.
    pub fn stream(&self, destination: &LogicalDestinationId) -> Result<&UsableStream, Failure> {
        self.servers()?;
        let Some(stream) = self.streams.get(destination) else {
            let reason = format!(
                "destination {destination} has no stream; add it under [destinations] in the profile"
            );
            return Err(rejected(FailureClass::DestinationMissing, reason));
        };
        stream.as_ref().map_err(Clone::clone)
    }

    pub(super) fn servers(&self) -> Result<(), Failure> {
        self.servers.clone()
    }

    fn is_healthy(&self) -> bool {
        self.servers.is_ok() && self.streams.values().all(Result::is_ok)
    }
}

impl State {
    pub(super) async fn new(connection: Connection, bindings: Bindings) -> Self {
        let destinations = bindings.iter().map(|(id, Binding { stream, subject, .. })| {
            (id.clone(), StreamSubject { stream, subject }.to_string())
        });
        let routes = Routes { destinations: destinations.collect(), cluster_id: None };
        Self {
            probe: Probe::run(&connection, &bindings).await,
            connection,
            bindings: Arc::new(bindings),
            routes: Arc::new(routes),
        }
    }
}

impl Monitor {
    pub(super) fn new(state: State) -> Self {
        Self { state: RwLock::new(Arc::new(state)), probe_now: Notify::new() }
    }

    pub(super) fn state(&self) -> Arc<State> {
        Arc::clone(&self.state.read().unwrap_or_else(PoisonError::into_inner))
    }

    pub(super) fn replace(&self, state: State) {
        *self.state.write().unwrap_or_else(PoisonError::into_inner) = Arc::new(state);
    }

    /// Probes now, and returns the result.
    pub(super) async fn refresh(&self) -> Arc<State> {
        let mut state = State::clone(&self.state());
        state.probe = Probe::run(&state.connection, &state.bindings).await;
        let mut current = self.state.write().unwrap_or_else(PoisonError::into_inner);
        // The result is outdated if the state was replaced during the probe.
        if Arc::ptr_eq(&current.bindings, &state.bindings) {
            *current = Arc::new(state);
        }
        Arc::clone(&current)
    }

    pub(super) async fn run(self: Arc<Self>) {
        loop {
            let is_healthy = self.state().probe.is_healthy();
            let interval = if is_healthy { HEALTHY_INTERVAL } else { UNHEALTHY_INTERVAL };
            let _ = timeout(interval, self.probe_now.notified()).await;
            self.refresh().await;
        }
    }
}

/// Reading a stream from a point in time needs 2.11.
async fn require_supported(connection: &Connection) -> Result<(), Failure> {
    api::require_connected(connection).await?;
    if connection.client.is_server_compatible(2, 11, 0) {
        return Ok(());
    }
    let version = connection.client.server_info().version;
    let reason = format!("nats-server {version} is not supported; upgrade to 2.11 or later");
    Err(rejected(FailureClass::BrokerUnavailable, reason))
}
