//! The session service: serves its *actors* (kinds of session, each with its command handlers) over
//! HTTP, and runs the worker that claims saved commands under a lease and executes them.
//!
//! Invariant: all state is in the database, so any number of processes can serve and run the same
//! sessions.

use crate::calls::RunningCalls;
use crate::slots::ActiveSlots;
use crate::worker::Worker;
use crate::{Actor, Authenticator, ConfigurationError, Server, StoreError};
use application_core::clock::Timer;
use application_core::stop::with_stop;
use inbound_operator_http::SessionLimits;
use outbound_persistence_postgres::{PostgresSessions, PostgresStore};
use sessions_core::{Executor, Host, Refusal};
use sqlx::PgPool;
use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep_until};

/// The database connections for requests, update streams and lease renewals.
const CONNECTIONS: u32 = 8;

/// A service's sessions. Clones share their connections.
#[derive(Clone)]
pub struct Service {
    /// Answers clients' requests, and saves (admits) their commands.
    host: Host,
    /// Runs the saved commands.
    worker: Worker,
    limits: SessionLimits,
}

/// Configures a [`Service`].
pub struct Builder {
    database: PostgresStore,
    actors: Vec<Actor>,
    concurrency: u32,
    timeout: Duration,
    drain_timeout: Duration,
    limits: SessionLimits,
}

impl Builder {
    fn new(pool: &PgPool, handlers_use_pool: bool) -> Self {
        Self {
            database: PostgresStore::beside(pool, CONNECTIONS, handlers_use_pool)
                .with_required_role("countersign_session"),
            actors: Vec::new(),
            concurrency: 8,
            timeout: Duration::from_secs(30),
            drain_timeout: Duration::from_secs(10),
            limits: SessionLimits::default(),
        }
    }

    /// Serves an actor's sessions.
    #[must_use]
    pub fn actor(mut self, actor: Actor) -> Self {
        self.actors.push(actor);
        self
    }

    /// Lets the handlers of [`Service::builder`] run with another role or search path than the pool's.
    #[must_use]
    pub fn ignore_pool_settings(self) -> Self {
        self.database.ignore_pool_settings();
        self
    }

    /// Declares that a failover changes the database's address. An unknown address then does not
    /// make the service treat the database as a copy.
    #[must_use]
    pub fn changing_address(mut self) -> Self {
        self.database = self.database.with_changing_address();
        self
    }

    /// Sets how many commands run at once, each with its own connection; 8 by default.
    #[must_use]
    pub fn concurrency(mut self, commands: u32) -> Self {
        self.concurrency = commands;
        self
    }

    /// Sets the time limit of one call of a handler, a hook or an authorizer; 30 seconds by
    /// default.
    #[must_use]
    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.timeout = timeout;
        self
    }

    /// Sets how long a shutdown waits for running commands; 10 seconds by default.
    #[must_use]
    pub fn drain_timeout(mut self, timeout: Duration) -> Self {
        self.drain_timeout = timeout;
        self
    }

    /// Sets the rate limit of each principal's HTTP requests, and of each WebSocket's messages; 50
    /// by default. A principal may send a burst of four times as many.
    #[must_use]
    pub fn requests_per_second(mut self, requests: u32) -> Self {
        self.limits.requests_per_second = requests;
        self
    }

    /// Sets how many WebSockets and event streams may be open at once; 64 by default.
    #[must_use]
    pub fn followers(mut self, followers: u32) -> Self {
        self.limits.followers = followers;
        self
    }

    /// Sets how many of the [followers](Self::followers) one principal may have; all by default.
    #[must_use]
    pub fn followers_per_principal(mut self, followers: u32) -> Self {
        self.limits.followers_per_principal = Some(followers);
        self
    }

    /// One message for each invalid setting.
    fn check_settings(&self) -> Vec<String> {
        let mut findings = Vec::new();
        if self.actors.is_empty() {
            findings.push("register at least one actor".to_owned());
        }
        if self.concurrency == 0 {
            findings.push("the concurrency must be at least 1".to_owned());
        }
        if self.limits.requests_per_second == 0 {
            findings.push("the requests per second must be at least 1".to_owned());
        }
        if self.limits.followers == 0 || self.limits.followers_per_principal == Some(0) {
            findings.push("each limit of followers must be at least 1".to_owned());
        }
        if self.timeout.is_zero() || self.timeout > Duration::from_hours(24) {
            findings.push("the timeout must be above zero and at most 24 hours".to_owned());
        }
        findings
    }

    /// Checks the configuration. Connections are opened on demand.
    ///
    /// # Errors
    /// Lists every invalid actor and setting.
    pub fn build(self) -> Result<Service, ConfigurationError> {
        let mut findings = self.check_settings();

        // `register` validates an actor, adds its handlers to `handlers` for the worker, and
        // returns the part that the host needs. `calls` tracks the handlers that are running.
        let mut handlers = BTreeMap::new();
        let calls = RunningCalls::default();
        let mut actors: Vec<Arc<dyn sessions_core::Actor>> = Vec::new();
        for actor in self.actors {
            match actor.register(&self.database, &calls, self.timeout, &mut handlers) {
                Ok(actor) if actors.iter().any(|other| other.id() == actor.id()) => {
                    findings.push(format!("actor `{}` is registered twice", actor.id()));
                }
                Ok(actor) => actors.push(actor),
                Err(found) => findings.extend(found),
            }
        }

        if !findings.is_empty() {
            return Err(ConfigurationError(findings));
        }

        // The worker has one slot for each concurrent command. The store shares the slots, so that
        // it can hand a new command directly to this process's worker.
        let slots = Arc::new(ActiveSlots::default());
        let store = PostgresSessions::new(&self.database, self.concurrency)
            .with_handler_timeout(self.timeout)
            .with_local_worker(slots.clone());
        let store = Arc::new(store);
        let executor = Executor {
            queue: store.clone(),
            handlers,
            timeout: self.timeout,
            timer: Arc::new(TokioTimer),
        };

        let no_declared_sessions = [];
        Ok(Service {
            host: Host::new(Arc::new(self.database), no_declared_sessions)
                .with_actors(store.clone(), actors),
            worker: Worker {
                store,
                executor: Arc::new(executor),
                calls,
                slots,
                concurrency: self.concurrency as usize,
                drain_timeout: self.drain_timeout,
            },
            limits: self.limits,
        })
    }
}

impl Service {
    /// Starts to configure a service in this pool's database, which `countersign migrate` has set
    /// up. Handlers run on the pool, with its role, search path and isolation level. The service
    /// opens a few connections of its own, with the pool's current options.
    pub fn with_pool(pool: &PgPool) -> Builder {
        let handlers_use_pool = true;
        Builder::new(pool, handlers_use_pool)
    }

    /// Like [`with_pool`](Self::with_pool), but handlers run on separate connections at READ
    /// COMMITTED. Those have the pool's present connect options, and nothing that its
    /// `after_connect` hook sets. If that gives them another role or search path, no handler runs.
    pub fn builder(pool: &PgPool) -> Builder {
        let handlers_use_pool = false;
        Builder::new(pool, handlers_use_pool)
    }

    /// The service's identity: the `source` of every reply and update, which clients are configured
    /// with. Calling it at startup also checks the schema and the database user's role.
    ///
    /// # Errors
    /// The database is unavailable or not set up.
    pub async fn source(&self) -> Result<String, StoreError> {
        self.host.source().await.map_err(|refusal| match refusal {
            Refusal::Unavailable(error) => error,
            other => StoreError::Unavailable(other.into()),
        })
    }

    /// The routes under [`PATH`](crate::PATH), to merge into your own server.
    pub fn router(&self, authenticator: Authenticator) -> axum::Router {
        inbound_operator_http::sessions(self.host.clone(), authenticator, self.limits)
    }

    /// Serves the routes over plain HTTP until the server is dropped.
    ///
    /// # Errors
    /// The address cannot be bound.
    pub async fn listen(
        &self,
        address: SocketAddr,
        authenticator: Authenticator,
    ) -> io::Result<Server> {
        Server::start_for_sessions(address, self.router(authenticator), self.limits).await
    }

    /// Runs admitted commands until `shutdown`, and then gives running ones the drain timeout to
    /// finish. The rest are recovered as after a crash, except that an external handler which
    /// blocks its thread ends as `uncertain`. Database outages are logged and waited out.
    pub async fn run(&self, shutdown: impl Future<Output = ()>) {
        with_stop(shutdown, |stopped| self.worker.run(stopped)).await;
    }
}

pub(crate) struct TokioTimer;

#[async_trait::async_trait]
impl Timer for TokioTimer {
    async fn sleep(&self, duration: Duration) {
        sleep_until(Instant::now() + duration).await;
    }
}
