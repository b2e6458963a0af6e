//! Replaces a client's connections and CAs while it is in use.
//!
//! An open connection keeps reaching the server that it was opened to, also after that server was
//! replaced and only answers with errors. All connections are therefore dropped together,
//! periodically and after a failure.
//!
//! Invariant: a request in flight finishes on its connection.

use crate::Error;
use crate::connector::Connector;
use crate::proxies::Proxies;
use http_body_util::Full;
use hyper::body::Bytes;
use hyper_rustls::HttpsConnector;
use hyper_util::client::legacy;
use hyper_util::rt::{TokioExecutor, TokioTimer};
use rustls::ClientConfig;
use std::panic::RefUnwindSafe;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

/// How long connections and CAs are used for new requests.
pub(crate) const LIFETIME: Duration = Duration::from_secs(60);
/// Their shortest lifetime, so that a server which keeps failing is not flooded with handshakes.
pub(crate) const SHORTEST_LIFETIME: Duration = Duration::from_secs(1);
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);

/// Limits on the idle connections per host.
const KEEP_ALL_IDLE: usize = usize::MAX;
const KEEP_NONE_IDLE: usize = 0;

pub(crate) type Connections = legacy::Client<HttpsConnector<Connector>, Full<Bytes>>;

/// Reads the CAs.
pub(crate) struct LoadTls(
    pub(crate) Box<dyn Fn() -> Result<ClientConfig, Error> + Send + Sync + RefUnwindSafe>,
);

impl std::fmt::Debug for LoadTls {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("LoadTls")
    }
}

#[derive(Debug)]
pub(crate) struct Pool {
    load_tls: LoadTls,
    proxies: Arc<Proxies>,
    state: Mutex<State>,
}

#[derive(Debug)]
struct State {
    tls: Expiring<Arc<ClientConfig>>,
    connections: Expiring<Connections>,
}

#[derive(Debug)]
struct Expiring<T> {
    value: T,
    created: Instant,
    has_failed: bool,
}

impl<T> Expiring<T> {
    fn new(value: T) -> Self {
        Self { value, created: Instant::now(), has_failed: false }
    }

    fn has_expired(&self) -> bool {
        let age = self.created.elapsed();
        age >= LIFETIME || self.has_failed && age >= SHORTEST_LIFETIME
    }
}

impl Pool {
    pub(crate) fn new(load_tls: LoadTls, proxies: Arc<Proxies>) -> Result<Self, Error> {
        let tls = Arc::new(load_tls.0()?);
        let state = State {
            connections: Expiring::new(connections(&tls, &proxies, KEEP_ALL_IDLE)),
            tls: Expiring::new(tls),
        };
        Ok(Self { load_tls, proxies, state: Mutex::new(state) })
    }

    /// The connections for the next request.
    pub(crate) fn connections(&self) -> Connections {
        let mut state = self.state();
        let reloads_tls = state.tls.has_expired();
        if reloads_tls {
            let tls = self.load_tls.0().map(Arc::new).unwrap_or_else(|error| {
                tracing::warn!("{error}; the previous certificates stay in use");
                Arc::clone(&state.tls.value)
            });
            state.tls = Expiring::new(tls);
        }

        if reloads_tls || state.connections.has_expired() {
            let replacement = connections(&state.tls.value, &self.proxies, KEEP_ALL_IDLE);
            state.connections = Expiring::new(replacement);
        }
        state.connections.value.clone()
    }

    /// Opens a new connection for each request.
    pub(crate) fn unpooled(&self) -> Connections {
        connections(&self.state().tls.value, &self.proxies, KEEP_NONE_IDLE)
    }

    /// A connector for a trial handshake, outside the pool. If the client has no certificate,
    /// `certificate_request` records whether the server asks for one.
    pub(crate) fn connector(
        &self,
        certificate_request: Arc<crate::tls::CertificateRequest>,
    ) -> HttpsConnector<Connector> {
        let tls = Arc::clone(&self.state().tls.value);
        let mut to_server = ClientConfig::clone(&tls);
        if !tls.client_auth_cert_resolver.has_certs() {
            to_server.client_auth_cert_resolver = certificate_request;
        }
        (Connector::new(tls, Arc::clone(&self.proxies)), to_server).into()
    }

    /// Makes the connections expire after their shortest lifetime.
    pub(crate) fn request_failed(&self) {
        self.state().connections.has_failed = true;
    }

    /// Makes the CAs, and with them the connections, expire after their shortest lifetime.
    pub(crate) fn handshake_failed(&self) {
        self.state().tls.has_failed = true;
    }

    /// Makes the connections and the CAs older.
    #[cfg(test)]
    pub(crate) fn advance(&self, by: Duration) {
        let mut state = self.state();
        state.tls.created -= by;
        state.connections.created -= by;
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn connections(tls: &Arc<ClientConfig>, proxies: &Arc<Proxies>, max_idle: usize) -> Connections {
    let connector = Connector::new(Arc::clone(tls), Arc::clone(proxies));
    legacy::Client::builder(TokioExecutor::new())
        .pool_timer(TokioTimer::new())
        .pool_idle_timeout(IDLE_TIMEOUT)
        .pool_max_idle_per_host(max_idle)
        .build((connector, Arc::clone(tls)).into())
}
