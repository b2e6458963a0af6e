//! Shares one metadata client among all `Inspector`s with the same login, and replaces it when it
//! becomes stale.

use crate::threads::DropOffThread;
use library_consumer::sync::lock;
use library_kafka::{Connection, WatchedConsumer};
use rdkafka::error::KafkaResult;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, Weak};
use std::time::{Duration, Instant};

/// The shortest life of a client that reaches the cluster, but not a topic's leaders.
const MIN_LIFETIME: Duration = Duration::from_secs(30);

static CLIENTS: Mutex<Vec<Weak<SharedClient>>> = Mutex::new(Vec::new());

pub(super) struct SharedClient {
    pub(super) connection: Connection,
    current: Mutex<Current>,
}

struct Current {
    client: DropOffThread<WatchedConsumer>,
    created_at: Instant,
    topic_ids: BTreeMap<String, String>,
}

impl Current {
    fn new(connection: &Connection) -> KafkaResult<Self> {
        let mut config = library_kafka::client_config(connection);
        // Another producer's open transaction must not hide the records behind it.
        config.set("isolation.level", "read_uncommitted");
        Ok(Self {
            client: DropOffThread::new(Arc::new(WatchedConsumer::new(connection, &config)?)),
            created_at: Instant::now(),
            topic_ids: BTreeMap::new(),
        })
    }
}

impl SharedClient {
    pub(super) fn of(connection: &Connection) -> KafkaResult<Arc<Self>> {
        let mut clients = lock(&CLIENTS);
        clients.retain(|client| client.strong_count() > 0);
        if let Some(client) = clients
            .iter()
            .filter_map(Weak::upgrade)
            .find(|client| client.connection.is_same(connection))
        {
            return Ok(client);
        }

        let client = Arc::new(Self {
            connection: connection.clone(),
            current: Mutex::new(Current::new(connection)?),
        });
        clients.push(Arc::downgrade(&client));
        Ok(client)
    }

    pub(super) fn get(&self) -> Arc<WatchedConsumer> {
        Arc::clone(&lock(&self.current).client)
    }

    /// Replaces the client if the topic was recreated: it keeps the old leader epochs and would
    /// ignore the new leaders.
    pub(super) fn note_topic_id(&self, client: &WatchedConsumer, topic: &str, id: &str) {
        self.replace_if(client, |current| {
            current.topic_ids.insert(topic.to_owned(), id.to_owned()).is_some_and(|old| old != id)
        });
    }

    /// Replaces a client that cannot reach a topic's leaders.
    /// Without topic ids, nothing else shows a recreated topic.
    pub(super) fn note_leader_failure(&self, client: &WatchedConsumer) {
        self.replace_if(client, |current| current.created_at.elapsed() >= MIN_LIFETIME);
    }

    /// Checks the client after a failed request, and replaces it if necessary.
    /// Blocks for a second or two.
    pub(super) fn note_failure(&self, client: &WatchedConsumer, topic: &str) {
        let is_outdated = client.is_outdated(topic);
        self.replace_if(client, |_| is_outdated);
    }

    /// Does nothing if `client` has been replaced already, or if no new one can be created.
    fn replace_if(&self, client: &WatchedConsumer, condition: impl FnOnce(&mut Current) -> bool) {
        let mut current = lock(&self.current);
        if std::ptr::eq(client, Arc::as_ptr(&current.client))
            && condition(&mut current)
            && let Ok(new) = Current::new(&self.connection)
        {
            *current = new;
        }
    }
}
