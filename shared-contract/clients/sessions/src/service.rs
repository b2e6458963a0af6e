//! The session service: serves its *actors* (kinds of session, each with its command handlers) over
//! HTTP, and runs the worker that claims saved commands under a lease and executes them.
//!
//! Invariant: all state is in the database, so any number of processes can serve and run the same
//! sessions.

use crate::calls::RunningCalls;
use crate::{Actor, Authenticator, ConfigurationError, Server, StoreError, Transaction};
use application_core::clock::Timer;
use application_core::sessions;
use application_core::sessions::ports::ClaimedCommand;
use application_core::sessions::{Executed, Executor, Host, Refusal};
use application_core::stop::{Stopped, with_stop};
use domain_core::identity::ClaimToken;
use futures_util::future::join_all;
use outbound_persistence_postgres::{PostgresSessions, PostgresStore};
use sqlx::PgPool;
use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until, timeout};

/// The database connections for requests, update streams and lease renewals.
const CONNECTIONS: u32 = 8;
/// How often to poll for commands that another process admitted, or whose backoff has ended.
const POLL: Duration = Duration::from_millis(250);
/// How often to poll while the database is unavailable.
const POLL_AFTER_ERROR: Duration = Duration::from_secs(2);
/// How long a shutdown waits for a cancelled handler to reach an `await`.
const CANCEL_TIMEOUT: Duration = Duration::from_secs(2);

/// A service's sessions. Clones share their connections.
#[derive(Clone)]
pub struct Service {
    host: Host,
    store: Arc<PostgresSessions>,
    executor: Arc<Executor<Transaction>>,
    calls: RunningCalls,
    concurrency: usize,
    drain_timeout: Duration,
    requests_per_second: u32,
}

/// Configures a [`Service`].
pub struct Builder {
    database: PostgresStore,
    actors: Vec<Actor>,
    concurrency: u32,
    timeout: Duration,
    drain_timeout: Duration,
    requests_per_second: u32,
}

impl Builder {
    fn new(pool: &PgPool, runs_handlers: bool) -> Self {
        Self {
            database: PostgresStore::beside(pool, CONNECTIONS, runs_handlers)
                .with_required_role("countersign_session"),
            actors: Vec::new(),
            concurrency: 8,
            timeout: Duration::from_secs(30),
            drain_timeout: Duration::from_secs(10),
            requests_per_second: inbound_operator_http::REQUESTS_PER_SECOND,
        }
    }

    /// Serves an actor's sessions.
    #[must_use]
    pub fn actor(mut self, actor: Actor) -> Self {
        self.actors.push(actor);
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
        self.requests_per_second = requests;
        self
    }

    /// Checks the configuration. Connections are opened on demand.
    ///
    /// # Errors
    /// Lists every invalid actor and setting.
    pub fn build(self) -> Result<Service, ConfigurationError> {
        let mut findings = Vec::new();
        if self.actors.is_empty() {
            findings.push("register at least one actor".to_owned());
        }
        if self.concurrency == 0 {
            findings.push("the concurrency must be at least 1".to_owned());
        }
        if self.requests_per_second == 0 {
            findings.push("the requests per second must be at least 1".to_owned());
        }
        if self.timeout.is_zero() || self.timeout > Duration::from_hours(24) {
            findings.push("the timeout must be above zero and at most 24 hours".to_owned());
        }

        let mut handlers = BTreeMap::new();
        let calls = RunningCalls::default();
        let mut actors: Vec<Arc<dyn sessions::Actor>> = Vec::new();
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

        let store = PostgresSessions::new(&self.database, self.concurrency);
        let store = Arc::new(store.with_handler_timeout(self.timeout));
        let executor = Executor {
            queue: store.clone(),
            handlers,
            timeout: self.timeout,
            timer: Arc::new(TokioTimer),
        };

        Ok(Service {
            host: Host::new(Arc::new(self.database), []).with_actors(store.clone(), actors),
            store,
            executor: Arc::new(executor),
            calls,
            concurrency: self.concurrency as usize,
            drain_timeout: self.drain_timeout,
            requests_per_second: self.requests_per_second,
        })
    }
}

impl Service {
    /// Starts to configure a service in this pool's database, which `countersign migrate` has set
    /// up. Handlers run on the pool, with its role, search path and isolation level. The service
    /// opens a few connections of its own, with the pool's current options.
    pub fn with_pool(pool: &PgPool) -> Builder {
        Builder::new(pool, true)
    }

    /// Like [`with_pool`](Self::with_pool), but handlers run on separate connections at READ
    /// COMMITTED. Those have the pool's present connect options, and nothing that its
    /// `after_connect` hook sets.
    pub fn builder(pool: &PgPool) -> Builder {
        Builder::new(pool, false)
    }

    /// The `source` of every reply and update, which clients are configured with. Calling it at
    /// startup also checks the schema and the database user's role.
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
        let host = self.host.clone();
        inbound_operator_http::sessions_with_rate(host, authenticator, self.requests_per_second)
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
        Server::start(address, self.router(authenticator)).await
    }

    /// Runs admitted commands until `shutdown`, and then gives running ones the drain timeout to
    /// finish. The rest are recovered as after a crash, except that an external handler which
    /// blocks its thread ends as `uncertain`. Database outages are logged and waited out.
    pub async fn run(&self, shutdown: impl Future<Output = ()>) {
        with_stop(shutdown, |stopped| self.run_and_drain(stopped)).await;
    }

    async fn run_and_drain(&self, mut shutdown: Stopped) {
        let mut running = JoinSet::new();
        let mut claims: Vec<Weak<ClaimedCommand>> = Vec::new();
        while !shutdown.is_requested() {
            while running.try_join_next().is_some() {}
            claims.retain(|claim| claim.strong_count() > 0);

            let (claimed, pause) = self.claim(self.concurrency - running.len()).await;
            for claim in claimed.into_iter().map(Arc::new) {
                let executor = Arc::clone(&self.executor);
                claims.push(Arc::downgrade(&claim));
                running.spawn(async move { log(&claim, executor.execute(&claim).await) });
            }

            // A slot that stayed free means that no command is ready.
            let is_full = running.len() == self.concurrency;
            tokio::select! {
                () = &mut shutdown => break,
                _ = running.join_next(), if is_full => {}
                () = self.store.submitted(), if !is_full => {}
                () = TokioTimer.sleep(pause) => {}
            }
        }

        let drained = async { while running.join_next().await.is_some() {} };
        if timeout(self.drain_timeout, drained).await.is_err() {
            let commands = running.len();
            tracing::warn!(
                commands,
                "shutdown timed out; running commands will be recovered when their leases expire"
            );
            let claims = Vec::from_iter(claims.iter().filter_map(Weak::upgrade));
            running.shutdown().await;
            join_all(claims.iter().map(|claim| self.abandon_if_running(claim))).await;
        }
    }

    /// Claims commands for the free slots, and returns them with the time until the next poll.
    async fn claim(&self, free_slots: usize) -> (Vec<ClaimedCommand>, Duration) {
        if free_slots == 0 {
            return (Vec::new(), POLL);
        }

        let worker = ClaimToken::from_random(*uuid::Uuid::new_v4().as_bytes());
        match self.executor.claim_many(worker, free_slots).await {
            Ok(claimed) => (claimed, POLL),
            Err(error) => {
                tracing::warn!(?error, "cannot claim session commands; retrying in 2 s");
                (Vec::new(), POLL_AFTER_ERROR)
            }
        }
    }

    async fn abandon_if_running(&self, claim: &ClaimedCommand) {
        let ended = self.calls.clone().ended(claim.command.id.clone());
        if timeout(CANCEL_TIMEOUT, ended).await.is_err() {
            log(claim, self.executor.abandon(claim).await);
        }
    }
}

fn log(claim: &ClaimedCommand, executed: Result<Executed, StoreError>) {
    let session = claim.command.session.as_str();
    let command = claim.command.id.as_str();
    let name = claim.command.name.as_str();
    let attempt = claim.attempt;

    match executed {
        Ok(Executed::Settled) => tracing::debug!(session, command, name, "command settled"),
        Ok(Executed::Retried(reason)) => {
            tracing::warn!(
                session,
                command,
                name,
                attempt,
                reason,
                "command attempt did not finish; it will be retried or reconciled"
            );
        }
        Ok(Executed::Abandoned(outcome, reason)) => {
            tracing::error!(
                session,
                command,
                name,
                outcome = outcome.as_str(),
                reason,
                "gave up on a command"
            );
        }
        Ok(Executed::Superseded) => {
            tracing::warn!(
                session,
                command,
                name,
                "another worker took over the command; this attempt was rolled back"
            );
        }
        Err(error) => {
            tracing::error!(
                session,
                command,
                name,
                ?error,
                "cannot save a command's result; it will be recovered when its lease expires"
            );
        }
    }
}

pub(crate) struct TokioTimer;

#[async_trait::async_trait]
impl Timer for TokioTimer {
    async fn sleep(&self, duration: Duration) {
        sleep_until(Instant::now() + duration).await;
    }
}
