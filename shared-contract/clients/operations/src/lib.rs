//! Runs the interactions, pipelines and requests of a NATS contract bundle inside your service.
//! `countersign operation` and `countersign serve` are built on it. See
//! `docs/components/nats-operations.md`.
//!
//! A *bundle* is a directory of AsyncAPI contracts. An *operation* is one run of an interaction or
//! a pipeline: it sends requests to *peers* and gathers their results. *Evidence* is a signed
//! statement that NATS permissions keep one peer from answering for another. An *adapter* is a
//! named function that a contract refers to, for example to select peers or to combine results.
//!
//! ```no_run
//! use countersign_operations::{Attestation, Config, Invocation, Operations, Store};
//! use serde_json::json;
//! use std::sync::Arc;
//!
//! # async fn example() -> Result<(), Box<dyn std::error::Error>> {
//! let mut config = Config::new("examples/plant", Store::Sqlite("operations.db".into()));
//! config.nats.servers = vec!["nats://127.0.0.1:4222".into()];
//! config.policy.groups.insert("north".into(), vec!["ada".into(), "bob".into(), "cyd".into()]);
//! config.policy.attestation = Attestation::TrustSubjects;
//! let operations = Arc::new(Operations::open(config).await?);
//!
//! let executor = operations.clone();
//! tokio::spawn(async move { executor.run().await });
//!
//! let input = json!({"crew": "north", "site": "hall 7"});
//! let id = operations.start(&Invocation::new("approveSite", "site-7", input)).await?;
//! if let Some(operation) = operations.wait(&id).await? {
//!     println!("{id}: {}", operation.state());
//! }
//! # Ok(()) }
//! ```
#![forbid(unsafe_code)]
#![warn(missing_docs)]

mod ambient;
mod attestation;
mod readiness;
pub mod types;

pub use attestation::Attestation;
pub use nats_core::interaction::{BranchState, Outcome};
pub use nats_core::ports;
pub use nats_core::ports::{ListFilter, Summary};
pub use nats_core::{
    Adapters, BranchView, Error, Event, Executor, Invocation, Observer, Operation, Setup, StepView,
    Votes, adapters, definition,
};
pub use outbound_messaging_nats::Settings;
pub use outbound_persistence_postgres::PostgresStore;
#[doc(hidden)]
pub use readiness::NotReady;

use ambient::{Log, ProcessTime};
use application_core::store::StoreError;
use attestation::CurrentEvidence;
use nats_core::{Directory, Identity, MemoryStore};
use outbound_contract_asyncapi::{Bundle, Options, Refused, runtime};
use outbound_messaging_nats::Connection;
use outbound_persistence_sqlite::SqliteInteractions;
use readiness::Resources;
use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

/// An [`Executor`] for one application of a bundle, connected to NATS and to its store.
pub struct Operations {
    executor: Executor,
    contract: definition::Contract,
    connection: Connection,
    store: Arc<dyn ports::InteractionStore>,
    directory: Arc<Directory>,
    evidence: Arc<CurrentEvidence>,
    resources: Resources,
}

/// The settings of [`Operations`]. Start from [`Config::new`].
#[non_exhaustive]
pub struct Config {
    /// The directory of a locked bundle.
    pub bundle: PathBuf,
    /// The application's id or directory, if several in the bundle have something to run.
    pub application: Option<String>,
    /// The NATS servers and credentials.
    pub nats: Settings,
    /// Whether opening fails while no server answers. If `false`, it connects in the background.
    pub require_connection: bool,
    /// Where durable operations are kept.
    pub store: Store,
    /// The principal of the operations started here; `countersign` by default.
    pub principal: String,
    /// The application's own peer id; `countersign` by default.
    pub peer: String,
    /// How long settled operations and their keys are kept; 7 days by default.
    pub retention: Duration,
    /// The settings that [`Operations::reload`] can change.
    pub policy: Policy,
}

/// Where durable operations are kept.
pub enum Store {
    /// A SQLite file, created if it is missing. Processes on one machine can share it.
    Sqlite(PathBuf),
    /// A migrated PostgreSQL database, whose user has the `countersign_executor` role.
    Postgres(PostgresStore),
}

/// Group membership, revocations and evidence.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Policy {
    /// The peers of each group or scope, for the built-in adapter `directory.v1`, which selects and
    /// authorizes peers.
    pub groups: BTreeMap<String, Vec<String>>,
    /// The peers that `directory.v1` does not authorize, and the principals that may neither start
    /// nor send anything.
    pub revoked: BTreeSet<String>,
    /// Why a subject can be trusted to name its publisher.
    pub attestation: Attestation,
}

/// Why [`Operations`] cannot be opened.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum OpenError {
    /// The bundle has findings, one on each line.
    #[error("the bundle does not pass `countersign bundle check`:\n{0}")]
    Findings(String),
    /// The bundle cannot be read, or has no such application.
    #[error(transparent)]
    Bundle(runtime::Error),
    /// The connection settings are invalid, or no server answers.
    #[error(transparent)]
    Nats(#[from] outbound_messaging_nats::Error),
    /// The server is older than the contracts' `minimumServerVersion`.
    #[error("{0}")]
    ServerVersion(String),
    /// The SQLite file cannot be opened.
    #[error("cannot open the operation store {}; check that its directory exists and is writable", .0.display())]
    Store(PathBuf, #[source] StoreError),
}

impl Config {
    /// The defaults. Set at least `nats.servers`, and `policy` if the contract gathers results.
    pub fn new(bundle: impl Into<PathBuf>, store: Store) -> Self {
        Self {
            bundle: bundle.into(),
            application: None,
            nats: Settings::default(),
            require_connection: true,
            store,
            principal: "countersign".to_owned(),
            peer: "countersign".to_owned(),
            retention: Duration::from_hours(7 * 24),
            policy: Policy::default(),
        }
    }
}

impl Store {
    async fn open(self) -> Result<Arc<dyn ports::InteractionStore>, OpenError> {
        let store: Arc<dyn ports::InteractionStore> = match self {
            Self::Postgres(store) => Arc::new(store),
            Self::Sqlite(path) => match SqliteInteractions::open(&path).await {
                Ok(store) => Arc::new(store),
                Err(error) => return Err(OpenError::Store(path, error)),
            },
        };
        Ok(store)
    }
}

impl Operations {
    /// Checks the bundle, opens the store and connects. Then poll [`Executor::run`].
    pub async fn open(config: Config) -> Result<Self, OpenError> {
        Self::open_with(config, |_| {}).await
    }

    /// Like [`open`](Self::open), and lets `customize` register adapters or replace the observer.
    pub async fn open_with(
        config: Config,
        customize: impl FnOnce(&mut Setup),
    ) -> Result<Self, OpenError> {
        let runtime = load(&config).map_err(bundle_error)?;
        let store = config.store.open().await?;

        let connection = if config.require_connection {
            Connection::open(&config.nats).await?
        } else {
            Connection::open_in_background(&config.nats).await?
        };
        let connection = connection.with_minimum_version(runtime.minimum_server_version());
        if config.require_connection {
            connection.check_version().map_err(OpenError::ServerVersion)?;
        }

        // Take what the executor needs from the bundle, before `runtime` moves into the evidence.
        let contract = runtime.contract().clone();
        let schemas = runtime.schemas();
        let mismatches = runtime.aggregation_mismatches().clone();
        let Policy { groups, revoked, attestation } = config.policy;
        let evidence =
            Arc::new(CurrentEvidence::new(runtime, config.nats.inbox_prefix, &attestation));
        let (system, account) = evidence.system_and_account();
        let directory = Arc::new(Directory::new(groups, revoked));
        let time = Arc::new(ProcessTime::start());

        let mut setup = Setup {
            contract,
            identity: Identity {
                principal: config.principal,
                sender_peer: config.peer,
                system,
                account,
                jetstream_domain: config.nats.domain.unwrap_or_else(|| "default".to_owned()),
            },
            adapters: Adapters::shipped(directory.clone()),
            store,
            memory: Arc::new(MemoryStore::new(time.clone(), ambient::epoch_ms())),
            transport: Arc::new(connection.clone()),
            schemas,
            evidence: evidence.clone(),
            timer: time,
            observer: Arc::new(Log::default()),
            retention: config.retention,
        };
        let built_in_aggregators = setup.adapters.aggregators.clone();
        customize(&mut setup);

        // An aggregator combines the peers' results into one value. `mismatches` has each
        // interaction whose schemas the built-in aggregator does not fit, with the reason. Such an
        // interaction cannot run, unless `customize` has replaced that aggregator.
        let uses_built_in_aggregator = |name: &String| {
            let interaction = setup.contract.interactions.get(name);
            let aggregator = interaction
                .and_then(|interaction| interaction.aggregation.as_ref())
                .and_then(|aggregation| setup.adapters.aggregators.get(&aggregation.version));
            aggregator.is_some_and(|aggregator| {
                built_in_aggregators.values().any(|built_in| Arc::ptr_eq(built_in, aggregator))
            })
        };
        let mut executor = Executor::new(setup.clone());
        for (name, reason) in &mismatches {
            if uses_built_in_aggregator(name) {
                executor.set_unrunnable(name, reason);
            }
        }

        Ok(Self {
            store: setup.store,
            contract: setup.contract,
            executor,
            connection,
            directory,
            evidence,
            resources: Resources::default(),
        })
    }

    /// Replaces the groups, the revocations and the evidence of a running executor.
    pub fn reload(&self, policy: &Policy) {
        self.directory.replace(policy.groups.clone(), policy.revoked.clone());
        self.evidence.replace(&policy.attestation);
    }

    /// Checks that new operations are admitted, and returns warnings. An executor can be
    /// [ready](Self::is_ready) without that, because it still has to finish admitted work.
    ///
    /// # Errors
    /// The error with which [`Executor::start`] rejects an affected operation.
    #[doc(hidden)]
    pub async fn check_admission(&self) -> Result<Vec<String>, Error> {
        // No operation has the empty id, so this only reads the store's clock.
        let now_ms = self.store.load("", 0).await?.now_ms;
        let expiry = self.evidence.status(now_ms)?;
        self.executor.check_deployment().await?;
        Ok(self.executor.unrunnable().cloned().chain(expiry).collect())
    }

    /// Whether the store answers, and NATS is connected, recent enough and has the streams and
    /// consumers that the operations need, with their subjects. A missing one is logged.
    pub async fn is_ready(&self) -> bool {
        self.check_readiness().await.is_ok()
    }

    /// Like [`is_ready`](Self::is_ready), with the reason.
    ///
    /// # Errors
    /// The first problem that is found.
    #[doc(hidden)]
    pub async fn check_readiness(&self) -> Result<(), NotReady> {
        if !self.connection.is_connected() {
            return Err(NotReady::Disconnected);
        }

        // Any lookup shows whether the store answers.
        self.store.load("", 0).await.map_err(NotReady::Store)?;
        let peers = self.directory.peers();
        self.resources.check(&self.connection, &self.contract, &peers).await
    }
}

impl std::ops::Deref for Operations {
    type Target = Executor;

    fn deref(&self) -> &Executor {
        &self.executor
    }
}

fn bundle_error(error: runtime::Error) -> OpenError {
    match error {
        runtime::Error::Refused(Refused::Findings(findings)) => OpenError::Findings(
            findings.iter().map(ToString::to_string).collect::<Vec<_>>().join("\n"),
        ),
        other => OpenError::Bundle(other),
    }
}

/// Reads and checks the bundle, and selects the application.
fn load(config: &Config) -> Result<runtime::Runtime, runtime::Error> {
    // Accept bindings that cannot be proved compatible, because the executor validates every
    // payload that it builds.
    let options = Options { runtime_schema_check: true, ..Options::default() };
    Bundle::read(&config.bundle)?.runtime(config.application.as_deref(), &options)
}
