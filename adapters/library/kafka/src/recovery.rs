//! Creates clients that find the cluster again after any outage.
//!
//! librdkafka's own recovery forgets every advertised broker once all are down, and recreates the configured ones without
//! backoff. A client is then lost if those are gone, and floods them if they are not. That recovery is turned off here. Instead,
//! a thread per client checks that the cluster answers, and otherwise gives the client every known address again.
//!
//! Invariant: a client gets only the configured addresses, and those that a cluster advertised through the same list.

use crate::connection::Connection;
use crate::ffi::add_brokers;
use rdkafka::client::{Client, ClientContext};
use rdkafka::config::{ClientConfig, FromClientConfigAndContext};
use rdkafka::error::{KafkaError, KafkaResult};
use rdkafka::metadata::MetadataBroker;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::{Duration, Instant};

/// The pause after a check that succeeded.
const INTERVAL: Duration = Duration::from_secs(5);
/// The pause after one that failed, and before a client's first.
const RETRY: Duration = Duration::from_secs(1);
const CHECK_TIMEOUT: Duration = Duration::from_secs(1);
/// The pause between two additions during one outage. The client tries the addresses until it gets metadata, so a second
/// addition is needed only if that names no broker. The client also keeps a copy of each addition until it is closed.
const ADD_INTERVAL: Duration = Duration::from_secs(10);

/// The brokers that were last advertised, by configured list. Clients are replaced often, and a new one must be able to
/// connect after the configured brokers have gone.
fn advertised() -> MutexGuard<'static, BTreeMap<Vec<String>, Vec<String>>> {
    static ADVERTISED: Mutex<BTreeMap<Vec<String>, Vec<String>>> = Mutex::new(BTreeMap::new());
    ADVERTISED.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Connection {
    /// Creates a client that is supplied with tokens and recovers from outages until it is dropped. `config` must come
    /// from [`Self::client_config`], and `client` returns the librdkafka client inside the result. The checks ask for
    /// `topic`. Without one, they would list every topic, so the client keeps librdkafka's own recovery.
    ///
    /// Other threads hold the result for up to a second at a time, so one of them may be the one that closes it.
    ///
    /// # Errors
    /// The client or one of its threads could not be created.
    #[doc(hidden)]
    pub fn create<T, Context, Inner>(
        &self,
        config: &ClientConfig,
        topic: Option<&str>,
        context: Context,
        client: fn(&T) -> &Client<Inner>,
    ) -> KafkaResult<Arc<T>>
    where
        T: FromClientConfigAndContext<Context> + Send + Sync + 'static,
        Context: ClientContext,
        Inner: ClientContext + 'static,
    {
        let mut config = config.clone();
        if topic.is_some() {
            config.set("metadata.recovery.strategy", "none");
        }
        let owner = Arc::new(config.create_with_context(context)?);
        self.security.supply_tokens(&owner, client)?;
        let Some(topic) = topic.map(str::to_owned) else {
            return Ok(owner);
        };
        let (weak, configured) = (Arc::downgrade(&owner), self.brokers.clone());
        let thread = std::thread::Builder::new().name("kafka-recovery".to_owned());
        match thread.spawn(move || watch(&weak, client, &configured, &topic)) {
            Ok(_) => Ok(owner),
            Err(error) => Err(KafkaError::ClientCreation(format!(
                "cannot start the recovery thread: {error}"
            ))),
        }
    }
}

fn watch<T, C: ClientContext>(
    owner: &Weak<T>,
    client: fn(&T) -> &Client<C>,
    configured: &[String],
    topic: &str,
) {
    // Most clients are closed before their first check. The process's first one learns the addresses at once.
    if advertised().contains_key(configured) {
        std::thread::park_timeout(RETRY);
    }
    let mut added_at = None::<Instant>;
    while let Some(owner) = owner.upgrade() {
        let found = brokers(client(&owner), topic);
        let pause = if found.is_empty() { RETRY } else { INTERVAL };
        if !found.is_empty() {
            advertised().insert(configured.to_vec(), found);
            added_at = None;
        } else if added_at.is_none_or(|at| at.elapsed() >= ADD_INTERVAL) {
            let known = advertised().get(configured).cloned().unwrap_or_default();
            add_brokers(client(&owner), &[configured, &known].concat());
            added_at = Some(Instant::now());
        }
        drop(owner);
        std::thread::park_timeout(pause);
    }
}

/// The `host:port` of each broker; none if the cluster does not answer.
///
/// librdkafka's `DescribeCluster` needs no topic, but aborts the process if the answer names no broker.
fn brokers<C: ClientContext>(client: &Client<C>, topic: &str) -> Vec<String> {
    let address = |broker: &MetadataBroker| match broker.host().trim_matches(['[', ']']) {
        host if host.contains(':') => format!("[{host}]:{}", broker.port()),
        host => format!("{host}:{}", broker.port()),
    };
    let metadata = client.fetch_metadata(Some(topic), CHECK_TIMEOUT);
    metadata.map_or(Vec::new(), |found| {
        found.brokers().iter().map(address).collect()
    })
}
