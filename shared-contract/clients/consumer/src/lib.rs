//! Applies events once, in transactions of your own database.
//!
//! ```no_run
//! # async fn run(pool: sqlx::PgPool) -> Result<(), Box<dyn std::error::Error>> {
//! use countersign::Event;
//! use countersign_consumer::{Configuration, Connection, Consumer, Received};
//! use rust_decimal::Decimal;
//! use serde::{Deserialize, Serialize};
//!
//! #[derive(Serialize, Deserialize, Event)]
//! #[event("shop.order.paid")]
//! struct OrderPaid {
//!     total: Decimal,
//! }
//!
//! let topic = Configuration::new(Connection::plaintext(&["localhost:9092"]), "shop.events");
//! let consumer = Consumer::with_pool("revenue", &pool)
//!     .handle(async |tx, event: Received<OrderPaid>| {
//!         let add = sqlx::query("UPDATE revenue SET total = total + $1");
//!         add.bind(event.payload.total).execute(&mut **tx).await?;
//!         Ok(())
//!     })
//!     .subscribe(topic)?;
//! consumer.run(std::future::pending()).await?;
//! # Ok(())
//! # }
//! ```
//!
//! The handler's transaction already contains the event's inbox row. When the handler succeeds, the
//! consumer commits the transaction, including any events that the handler appended, and then
//! commits the Kafka offset. An error rolls the transaction back. After five failed attempts, the
//! event goes to the dead-letter topic if there is one. Otherwise it is held, with the later events
//! of its key, until an operator retries or skips it.
//!
//! A managed cluster needs a login, and dead letters can have their own:
//!
//! ```no_run
//! # use countersign_consumer::*;
//! # fn run(consumer: Consumer, secrets: [&str; 2]) -> Result<(), Box<dyn std::error::Error>> {
//! let tls = Tls::with_system_cas()?;
//! let reader = Sasl::plain("revenue".into(), secrets[0].into())?;
//! let writer = Sasl::plain("revenue-dead-letters".into(), secrets[1].into())?;
//! let connection = Connection {
//!     brokers: vec!["kafka.example.com:9092".to_owned()],
//!     security: Security::tls(tls.clone().sasl(reader)),
//!     timeout: Connection::TIMEOUT,
//! };
//! let mut topic = Configuration::new(connection, "shop.events");
//! topic.dead_letter_topic = Some("revenue.dead-letters".to_owned());
//! let consumer = consumer
//!     .subscribe(topic)?
//!     .with_dead_letter_security(Security::tls(tls.sasl(writer)));
//! # Ok(())
//! # }
//! ```
//!
//! Each consumer commits an event's effect once, however often the event is delivered. Effects
//! outside the transaction, such as HTTP calls, can repeat.
//!
//! Each call of a handler runs in the `tracing` span `handle_event`.
//! To test handlers without Kafka, see [`testing`].
#![forbid(unsafe_code)]
#![warn(missing_docs)]

mod handlers;
mod payload;
pub mod testing;
pub mod types;

use application_core::inbox::ports::{Consumer as Identity, DefaultGroup, Received as Raw};
use contracts::{Check, Subscription};
use countersign::Contract;
use domain_core::identity::ConsumerId;
use handlers::{Handlers, Registered};
use outbound_persistence_postgres::{PostgresInbox, PostgresStore};
use serde::de::DeserializeOwned;
use sqlx::{PgPool, Postgres};
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

pub use application_core::SendHandler;
pub use application_core::inbox::consume::{Observation, Observer};
pub use application_core::inbox::ports::Later;
pub use contracts::{Findings, Mapping};
pub use domain_core::inbox::schedule::Policy;
pub use domain_core::instant::DatabaseInstant;
pub use inbound_messaging_kafka::{
    Configuration, ConfigurationError, ConsumerError, ConsumerStatus, KafkaConsumer, Progress,
    Start,
};
pub use library_kafka::{
    Authorities, ClientCertificate, ClientCredentials, Compression, Connection, Credentials,
    LoginError, MskIam, Options, Sasl, Security, Tls,
};
#[cfg(feature = "registry")]
pub use outbound_schema_registry::{Registry, RegistryError, RegistryLogin};

/// The transaction that contains the event's inbox row. The consumer commits it.
pub type Transaction = sqlx::Transaction<'static, Postgres>;

/// A handler's error. Operators see its message, so keep payloads out of it. Return [`Later`] if
/// the event is valid but a dependency is unavailable.
pub type Error = Box<dyn std::error::Error + Send + Sync>;

/// The default number of database connections, which limits the partitions processed at once.
const CONNECTIONS: u32 = 8;
const HANDLER_TIMEOUTS: RangeInclusive<Duration> =
    Duration::from_millis(100)..=Duration::from_hours(24);
/// A draining consumer does not poll, and the brokers remove a member that has not polled for two
/// minutes.
const DRAIN_TIMEOUTS: RangeInclusive<Duration> = Duration::ZERO..=Duration::from_secs(90);

/// An event that is passed to a handler. In a test, create one with [`Received::builder`].
#[derive(Debug, Clone)]
pub struct Received<E> {
    /// The deserialized payload.
    pub payload: E,
    /// The metadata, such as the event id, the aggregate and the tenant, and the Kafka record.
    pub event: Arc<Raw>,
}

/// A named set of handlers. Add them with [`handle`](Self::handle), and then call
/// [`subscribe`](Self::subscribe).
pub struct Consumer {
    name: String,
    store: PostgresStore,
    subscription: Subscription,
    handlers: Handlers,
    /// The configuration errors so far, which `subscribe` reports together.
    findings: Vec<String>,
    connections: u32,
    policy: Option<Policy>,
    mapping: Mapping,
    handler_timeout: Option<Duration>,
    drain_timeout: Option<Duration>,
}

/// The parts of a consumer that need no Kafka.
struct Parts {
    identity: Identity,
    inbox: Arc<PostgresInbox>,
    subscription: Subscription,
}

impl Consumer {
    /// A consumer whose handlers run on this pool, with its role, search path and isolation level.
    /// It opens a few connections of its own, with the pool's current options. Each event is
    /// applied once per `name`, so keep the name for as long as the effect is the same.
    pub fn with_pool(name: &str, pool: &PgPool) -> Self {
        let handlers_use_pool = true;
        Self::with_store(name, PostgresStore::beside(pool, CONNECTIONS, handlers_use_pool))
    }

    /// Like [`with_pool`](Self::with_pool), but handlers run on separate connections at READ
    /// COMMITTED. Those have the pool's present connect options, and nothing that its
    /// `after_connect` hook sets. If that gives them another role or search path, no handler runs.
    pub fn new(name: &str, pool: &PgPool) -> Self {
        let handlers_use_pool = false;
        Self::with_store(name, PostgresStore::beside(pool, CONNECTIONS, handlers_use_pool))
    }

    fn with_store(name: &str, store: PostgresStore) -> Self {
        let max_record_bytes = usize::MAX;
        Self {
            name: name.to_owned(),
            store: store.with_required_role("countersign_consumer"),
            subscription: Subscription::new(max_record_bytes),
            handlers: Handlers::default(),
            findings: Vec::new(),
            connections: CONNECTIONS,
            policy: None,
            mapping: Mapping::default(),
            handler_timeout: None,
            drain_timeout: None,
        }
    }

    /// Applies the events of one version of a contract. The handler is an `async fn`, or an
    /// `async move` closure that is cloned for each event. It may use savepoints. If it ends the
    /// transaction, its event is held.
    ///
    /// Events of contracts without any handler are skipped.
    /// An event of a version without a handler fails.
    #[must_use]
    pub fn handle<E, F>(self, handler: F) -> Self
    where
        E: countersign::Event + DeserializeOwned + Send + 'static,
        F: AsyncFnOnce(&mut Transaction, Received<E>) -> Result<(), Error>,
        F: for<'t> SendHandler<'t, Transaction, Received<E>, Result<(), Error>>
            + Clone
            + Send
            + Sync
            + 'static,
    {
        self.register(Some(E::contract()), Registered::borrowing(handler))
    }

    /// Applies, without validation, the events of every contract that has no handler of its own.
    /// That includes other producers' records, as `external.record` or `external.tombstone`. `E`
    /// can be `serde_json::Value`.
    #[must_use]
    pub fn handle_any<E, F>(self, handler: F) -> Self
    where
        E: DeserializeOwned + Send + 'static,
        F: AsyncFnOnce(&mut Transaction, Received<E>) -> Result<(), Error>,
        F: for<'t> SendHandler<'t, Transaction, Received<E>, Result<(), Error>>
            + Clone
            + Send
            + Sync
            + 'static,
    {
        self.register(None, Registered::borrowing(handler))
    }

    /// Like [`handle`](Self::handle), for a handler that takes the transaction and returns it. If
    /// the handler commits it instead, the event counts as applied from then on, whatever the
    /// handler returns.
    #[must_use]
    pub fn on<E, F, R>(self, handler: F) -> Self
    where
        E: countersign::Event + DeserializeOwned + Send + 'static,
        F: Fn(Transaction, Received<E>) -> R + Send + Sync + 'static,
        R: Future<Output = Result<Transaction, Error>> + Send + 'static,
    {
        self.register(Some(E::contract()), Registered::owning(handler))
    }

    /// Like [`handle_any`](Self::handle_any), for the handlers of [`on`](Self::on).
    #[must_use]
    pub fn on_any<E, F, R>(self, handler: F) -> Self
    where
        E: DeserializeOwned + Send + 'static,
        F: Fn(Transaction, Received<E>) -> R + Send + Sync + 'static,
        R: Future<Output = Result<Transaction, Error>> + Send + 'static,
    {
        self.register(None, Registered::owning(handler))
    }

    /// Without a `contract`, the handler is the catch-all handler.
    fn register(mut self, contract: Option<&'static Contract>, handler: Registered) -> Self {
        let (contract_id, version) = match contract {
            Some(contract) => {
                let version = contract.version().unsigned_abs();
                let check: Check = Arc::new(|payload| contract.check(payload));
                self.subscription.add(contract.id(), version, check);
                (contract.id(), version)
            }
            None => {
                self.subscription.add_unchecked(Subscription::ANY);
                (Subscription::ANY, 1)
            }
        };

        if !self.handlers.insert(contract_id, version, handler) {
            let twice =
                format!("{contract_id} version {version} has two handlers; register only one");
            self.findings.push(twice);
        }
        self
    }

    /// Sets the time limit of one call of a handler: from 100 ms to 24 hours, and 30 seconds by
    /// default.
    #[must_use]
    pub fn handler_timeout(mut self, timeout: Duration) -> Self {
        self.handler_timeout = Some(self.check_range("handler_timeout", timeout, HANDLER_TIMEOUTS));
        self
    }

    /// Sets how long a shutdown or a rebalance waits for the work in flight, up to 90 seconds. A
    /// batch starts handlers for a fifth of it, so the rest must cover the slowest call. The
    /// default is 5 seconds, or the policy's with [`by_key`](Self::by_key).
    #[must_use]
    pub fn drain_timeout(mut self, timeout: Duration) -> Self {
        self.drain_timeout = Some(self.check_range("drain_timeout", timeout, DRAIN_TIMEOUTS));
        self
    }

    /// Returns `value`, and records a finding if it is outside `range`.
    fn check_range(
        &mut self,
        setting: &str,
        value: Duration,
        range: RangeInclusive<Duration>,
    ) -> Duration {
        if !range.contains(&value) {
            let (least, most) = range.into_inner();
            self.findings
                .push(format!("{setting} is {value:?}; set it between {least:?} and {most:?}"));
        }
        value
    }

    /// Also reads records that name no contract, such as those of Debezium's outbox event router.
    /// Every mapped contract version needs a handler.
    ///
    /// ```no_run
    /// # use countersign_consumer::{Consumer, Mapping};
    /// # fn map(consumer: Consumer) -> Consumer {
    /// consumer.mapping(Mapping::default().event_type("OrderPlaced", "shop.order.placed.v2"))
    /// # }
    /// ```
    #[must_use]
    pub fn mapping(mut self, mapping: Mapping) -> Self {
        self.mapping = mapping;
        self
    }

    /// Decodes Avro, Protobuf and JSON Schema records with this schema registry, so that handlers
    /// receive their JSON.
    #[cfg(feature = "registry")]
    #[must_use]
    pub fn registry(mut self, registry: Registry) -> Self {
        self.subscription.set_decoder(registry.decoder());
        self
    }

    /// Sets how many handler transactions may be open at once; 8 by default.
    #[must_use]
    pub fn connections(mut self, connections: u32) -> Self {
        self.connections = connections.max(1);
        self
    }

    /// Declares that the provider changes the database's address in a failover, as Heroku does.
    ///
    /// By default, a consumer stops on a database at a new address, which may be a copy whose
    /// consumption would take events from the original. With this setting it continues, also on a
    /// restored snapshot.
    #[must_use]
    pub fn changing_address(mut self) -> Self {
        self.store = self.store.with_changing_address();
        self
    }

    /// Lets the handlers of [`new`](Self::new) run with another role or search path than the pool's.
    #[must_use]
    pub fn ignore_pool_settings(self) -> Self {
        self.store.ignore_pool_settings();
        self
    }

    /// Applies keys in parallel, each event in its own transaction, instead of each partition in
    /// batches. An event that fails with [`Later`] follows the policy's retry schedule and delays
    /// only its own key. Concurrency is also limited by [`connections`](Self::connections).
    #[must_use]
    pub fn by_key(mut self, policy: Policy) -> Self {
        self.policy = Some(policy);
        self
    }

    /// Creates the Kafka consumer for a topic, without connecting. Its group is `DATABASE.NAME` by
    /// default, so two services that use the same consumer name each receive every event. It keeps
    /// that group if the database is renamed.
    ///
    /// # Errors
    /// Lists every invalid handler and setting.
    pub fn subscribe(
        mut self,
        mut topic: Configuration,
    ) -> Result<KafkaConsumer, ConfigurationError> {
        let default_group = topic.group.is_none().then(|| DefaultGroup {
            consumer: self.name.clone(),
            topic: topic.topic.clone(),
            database: self.store.database(),
            ending: format!(".{}", self.name),
        });
        if let Some(default) = &default_group {
            topic.group = Some(default.to_string());
        }

        let policy = self.policy.take();
        let connections = self.connections;
        let drain_timeout = self.drain_timeout;
        let Parts { identity, inbox, subscription } = self.into_parts()?;
        let member = inbound_messaging_kafka::Member::new(
            &topic.topic,
            identity,
            inbox.stores(),
            subscription,
        );
        let mut consumer = KafkaConsumer::new(topic, member)?;
        if let Some(default) = default_group {
            consumer = consumer.in_default_group(default);
        }
        if let Some(timeout) = drain_timeout {
            consumer = consumer.with_drain_timeout(timeout);
        }

        Ok(match policy {
            Some(mut policy) => {
                policy.concurrency = policy.concurrency.min(connections as usize);
                consumer.by_key(policy, inbox)
            }
            None => consumer,
        })
    }

    fn into_parts(self) -> Result<Parts, ConfigurationError> {
        let Self {
            name,
            store,
            mut subscription,
            handlers,
            mut findings,
            connections,
            policy: _,
            mapping,
            handler_timeout,
            drain_timeout,
        } = self;
        if let Err(error) = subscription.set_mapping(mapping) {
            findings.extend(error.0);
        }

        let id = ConsumerId::parse(name).map_err(|error| findings.push(error.to_string()));
        let (Ok(id), true) = (id, findings.is_empty()) else {
            return Err(ConfigurationError(findings));
        };

        // Generation 0 is live consumption. Only a replay that reprocesses events has a later one.
        let identity = Identity { id, effect_generation: 0 };
        let handlers = Arc::new(handlers);
        let dispatch = Arc::clone(&handlers).dispatch(identity.to_string());

        let stored_records_per_partition = PostgresInbox::MOST_STORED;
        let mut inbox = store
            .inbox(identity.clone(), dispatch, connections, stored_records_per_partition)
            .allowing_commits(move |event| handlers.may_commit(event));
        if let Some(timeout) = handler_timeout {
            inbox = inbox.with_handler_timeout(timeout);
        }
        if let Some(timeout) = drain_timeout {
            inbox = inbox.with_drain_timeout(timeout);
        }

        let inbox = Arc::new(inbox);
        Ok(Parts { identity, inbox, subscription })
    }
}
