//! Applies events once, in transactions of your own database.
//!
//! ```no_run
//! # async fn run(pool: sqlx::PgPool) -> Result<(), Box<dyn std::error::Error>> {
//! use countersign::Event;
//! use countersign_consumer::{Configuration, Connection, Consumer, Received};
//! use serde::{Deserialize, Serialize};
//!
//! #[derive(Serialize, Deserialize, Event)]
//! #[event("shop.order.placed", version = 2)]
//! struct OrderPlaced {
//!     customer: Option<String>,
//!     total: f64,
//! }
//!
//! let topic = Configuration::new(Connection::plaintext(&["localhost:9092"]), "shop.events");
//! let consumer = Consumer::new("revenue", &pool)
//!     .on(|mut tx, event: Received<OrderPlaced>| async move {
//!         let add = sqlx::query("UPDATE revenue SET total = total + $1");
//!         add.bind(event.payload.total).execute(&mut *tx).await?;
//!         Ok(tx)
//!     })
//!     .subscribe(topic)?;
//! consumer.run(std::future::pending()).await?;
//! # Ok(())
//! # }
//! ```
//!
//! The handler's transaction already contains the event's inbox row. When the handler returns the transaction, the
//! consumer commits it, including any events that the handler appended, and then commits the Kafka offset. An error
//! rolls the transaction back. After five failed attempts, the event goes to the dead-letter topic if there is one.
//! Otherwise it is held, with the later events of its key, until an operator retries or skips it.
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
//! Each consumer commits an event's effect once, however often the event is delivered. Effects outside the
//! transaction, such as HTTP calls, can repeat.
#![forbid(unsafe_code)]

mod deprecated;

use application_core::inbox::ports::{Consumer as Identity, Handler, Received as Raw};
use contracts::{Check, Subscription};
use domain_core::identity::ConsumerId;
use outbound_persistence_postgres::{PostgresInbox, PostgresStore};
use serde::de::DeserializeOwned;
use sqlx::{PgPool, Postgres};
use std::collections::BTreeMap;
use std::sync::Arc;

pub use application_core::inbox::ports::Later;
pub use contracts::Mapping;
#[expect(deprecated, reason = "released names stay exported")]
pub use deprecated::Standing;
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

/// The transaction that a handler gets, and gives back to have it committed.
pub type Transaction = sqlx::Transaction<'static, Postgres>;

/// Why a handler does not apply an event. Any error will do; its words are shown to operators, so no payload
/// belongs in them. [`Later`] says that the event is well, and something else is away.
pub type Error = Box<dyn std::error::Error + Send + Sync>;

/// Connections to the database: as many partitions are worked on at once.
const CONNECTIONS: u32 = 8;

/// An event as its handler gets it.
#[derive(Debug, Clone)]
pub struct Received<E> {
    /// What its writer wrote.
    pub payload: E,
    /// What stands beside it: its identity, its aggregate and place there, what caused it, its record.
    pub event: Arc<Raw>,
}

/// What a service does with the events of a topic.
pub struct Consumer {
    name: String,
    store: PostgresStore,
    subscription: Subscription,
    handlers: BTreeMap<(String, u32), Handler<Transaction>>,
    findings: Vec<String>,
    connections: u32,
    policy: Option<Policy>,
    mapping: Mapping,
}

impl Consumer {
    /// A consumer in the database of this pool, which has an outbox. Its name is what an event is applied once for:
    /// keep it as long as the effect is the same, whatever becomes of the service.
    pub fn new(name: &str, pool: &PgPool) -> Self {
        let options = (*pool.connect_options()).clone();
        Self {
            name: name.to_owned(),
            store: PostgresStore::new(options, CONNECTIONS),
            subscription: Subscription::new(usize::MAX),
            handlers: BTreeMap::new(),
            findings: Vec::new(),
            connections: CONNECTIONS,
            policy: None,
            mapping: Mapping::default(),
        }
    }

    /// Applies the events of one version of a contract. Events of contracts without any handler are passed over; one
    /// of a version that no handler takes is in trouble.
    #[must_use]
    pub fn on<E, F, R>(mut self, handler: F) -> Self
    where
        E: countersign::Event + DeserializeOwned + Send + 'static,
        F: Fn(Transaction, Received<E>) -> R + Send + Sync + 'static,
        R: Future<Output = Result<Transaction, Error>> + Send + 'static,
    {
        let contract = E::contract();
        let version = contract.version().unsigned_abs();
        let check: Check = Arc::new(|payload| contract.check(payload));
        self.subscription.add(contract.id(), version, check);
        self.register(contract.id(), version, handler)
    }

    /// Applies, without validation, the events of every contract that has no handler of its own. That includes other
    /// producers' records, as `external.record` or `external.tombstone`. `E` can be `serde_json::Value`.
    #[must_use]
    pub fn on_any<E, F, R>(mut self, handler: F) -> Self
    where
        E: DeserializeOwned + Send + 'static,
        F: Fn(Transaction, Received<E>) -> R + Send + Sync + 'static,
        R: Future<Output = Result<Transaction, Error>> + Send + 'static,
    {
        self.subscription.add_unchecked(Subscription::ANY);
        self.register(Subscription::ANY, 1, handler)
    }

    fn register<E, F, R>(mut self, contract_id: &str, version: u32, handler: F) -> Self
    where
        E: DeserializeOwned + Send + 'static,
        F: Fn(Transaction, Received<E>) -> R + Send + Sync + 'static,
        R: Future<Output = Result<Transaction, Error>> + Send + 'static,
    {
        let typed: Handler<Transaction> = Arc::new(move |tx, event| {
            // The serializer's own words may quote a value.
            let payload = serde_json::from_str(event.payload()).map_err(|error| {
                let column = error.column();
                format!(
                    "the payload matches its schema but cannot be deserialized into the \
                     handler's type (at byte {column})"
                )
            });
            match payload {
                Ok(payload) => Box::pin(handler(tx, Received { payload, event })),
                Err(error) => Box::pin(async move { Err(error.into()) }),
            }
        });
        let key = (contract_id.to_owned(), version);
        if self.handlers.insert(key, typed).is_some() {
            let twice =
                format!("{contract_id} version {version} has two handlers; register only one");
            self.findings.push(twice);
        }
        self
    }

    /// Also reads records that name no contract, such as those of Debezium's outbox event router. Every mapped
    /// contract version needs a handler.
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

    /// Decodes Avro, Protobuf and JSON Schema records with this schema registry, so that handlers receive their JSON.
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

    /// Applies keys in parallel, each event in its own transaction, instead of each partition in batches. An event that
    /// fails with [`Later`] follows the policy's retry schedule and delays only its own key. Concurrency is also limited
    /// by [`connections`](Self::connections).
    #[must_use]
    pub fn by_key(mut self, policy: Policy) -> Self {
        self.policy = Some(policy);
        self
    }

    /// Says where the events come from. The group is `DATABASE.NAME` unless the configuration has another: two services may
    /// call their consumers the same, and each wants every event.
    ///
    /// # Errors
    /// Everything that is wrong.
    pub fn subscribe(self, mut topic: Configuration) -> Result<KafkaConsumer, ConfigurationError> {
        let Self {
            name,
            store,
            mut subscription,
            handlers,
            mut findings,
            connections,
            policy,
            mapping,
        } = self;
        findings.extend(
            subscription
                .set_mapping(mapping)
                .err()
                .into_iter()
                .flat_map(|error| error.0),
        );
        let id = ConsumerId::parse(name).map_err(|error| findings.push(error.to_string()));
        let (Ok(id), true) = (id, findings.is_empty()) else {
            return Err(ConfigurationError(findings));
        };
        topic
            .group
            .get_or_insert_with(|| format!("{}.{id}", store.database()));
        let identity = Identity {
            id,
            effect_generation: 0,
        };
        let dispatch: Handler<Transaction> = Arc::new(move |tx, event| {
            let key = (event.contract_id.to_string(), event.payload_version.value());
            match handlers
                .get(&key)
                .or_else(|| handlers.get(&(Subscription::ANY.to_owned(), 1)))
            {
                Some(handler) => handler(tx, event),
                // The subscription has let it through, so there is one.
                None => Box::pin(async {
                    Err("no handler is registered for the event's contract version".into())
                }),
            }
        });
        let inbox = store.inbox(
            identity.clone(),
            dispatch,
            connections,
            PostgresInbox::MOST_STORED,
        );
        let inbox = Arc::new(inbox);
        let consumer = KafkaConsumer::new(topic, identity, inbox.clone(), subscription)?;
        Ok(match policy {
            Some(mut policy) => {
                policy.concurrency = policy.concurrency.min(connections as usize);
                consumer.by_key(policy, inbox)
            }
            None => consumer,
        })
    }
}
