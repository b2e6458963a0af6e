//! The Kafka client that sends one subscription's dead letters.
//!
//! Invariant: an acknowledgement from another cluster does not count. The client starts on first
//! use, and is replaced when it has lost the cluster.

use crate::threads::DropOffThread;
use library_consumer::sync::lock;
use library_kafka::{ClientWatch, Connection, Diagnostics, creation_failure};
use rdkafka::config::ClientConfig;
use rdkafka::error::KafkaResult;
use rdkafka::producer::{FutureProducer, FutureRecord, Producer as _};
use std::sync::{Arc, Mutex};
use std::time::Instant;
use tokio::sync::OnceCell;

pub(super) struct Producer {
    connection: Connection,
    config: ClientConfig,
    diagnostics: Diagnostics,
    client: Mutex<Option<Arc<Client>>>,
}

struct Client {
    producer: DropOffThread<FutureProducer<Diagnostics>>,
    /// Detects that the client has lost its cluster, or has reached another (*foreign*) one.
    watch: Arc<ClientWatch>,
    /// Set once the client must be replaced. One of several concurrent sends checks that for all.
    outdated: OnceCell<()>,
}

type Letter<'a> = FutureRecord<'a, [u8], [u8]>;

impl Producer {
    pub(super) fn new(
        connection: Connection,
        config: ClientConfig,
        diagnostics: Diagnostics,
    ) -> Self {
        Self { connection, config, diagnostics, client: Mutex::default() }
    }

    /// Returns once this cluster has acknowledged the record. `letter` builds it for each attempt.
    pub(super) async fn send<'a>(
        &self,
        cluster_id: &str,
        letter: impl Fn() -> Letter<'a>,
    ) -> Result<(), String> {
        let start = Instant::now();
        // A rejected login would otherwise read as a timeout.
        let login_rejection = || {
            let failure = self
                .connection
                .security
                .token_failure()
                .or_else(|| self.diagnostics.rejection(start));
            failure.map(|failure| failure.to_string())
        };

        // Send, and repeat with a new client whenever the current one becomes outdated, unless
        // the login was rejected.
        let send = async {
            loop {
                let client = self.client().map_err(|error| creation_failure(&error).reason)?;
                // From now on, any other cluster counts as foreign.
                client.watch.pin(Some(cluster_id));
                let letter = letter();
                let weak_producer = Arc::downgrade(&client.producer);
                let topic = letter.topic;
                let outdated =
                    || client.watch.outdated(weak_producer, FutureProducer::client, topic);
                tokio::select! {
                    biased;
                    Some(sent) = self.send_through(&client, letter) => return sent.map_err(|error| error.to_string()),
                    _ = client.outdated.get_or_init(outdated) => {
                        if let Some(rejection) = login_rejection() {
                            return Err(rejection);
                        }
                    }
                }
            }
        };

        // Longer than the client's own limit for one record.
        let sent = tokio::time::timeout(self.connection.timeout * 4, send).await;
        sent.unwrap_or_else(|_| {
            Err("the Kafka cluster did not acknowledge the record in time".to_owned())
        })
        .map_err(|reason| login_rejection().unwrap_or_else(|| self.explain_timeout(reason)))
    }

    /// Adds what the client knows about its broker connections to the reason for a timeout.
    fn explain_timeout(&self, reason: String) -> String {
        match &*lock(&self.client) {
            Some(client) => client.watch.connections.explain_timeout(&reason),
            None => reason,
        }
    }

    /// Makes one attempt with this client. `None` if the client has reached another cluster.
    async fn send_through(
        &self,
        Client { producer, watch, .. }: &Client,
        letter: Letter<'_>,
    ) -> Option<KafkaResult<()>> {
        if watch.is_foreign(producer.client()) {
            return None;
        }
        let topic = letter.topic;
        let sent = producer.send(letter, self.connection.timeout).await.map_err(|(error, _)| error);
        // librdkafka writes to a new connection without asking for its cluster, so the leader that
        // acknowledged the record is asked afterwards.
        if let Ok(delivery) = &sent {
            watch.confirm_leader(producer, FutureProducer::client, topic, delivery.partition).await;
        }
        (!watch.is_foreign(producer.client())).then(|| sent.map(drop))
    }

    /// The current client, or a new one if that is outdated or has failed.
    fn client(&self) -> KafkaResult<Arc<Client>> {
        let mut current = lock(&self.client);
        let is_usable = |client: &&Arc<Client>| {
            !client.outdated.initialized() && client.producer.client().fatal_error().is_none()
        };
        if let Some(client) = current.as_ref().filter(is_usable) {
            return Ok(Arc::clone(client));
        }

        let mut config = self.config.clone();
        let watch = ClientWatch::new(&self.connection, &mut config)?;
        let context = self.diagnostics.clone().watched_by(&watch);
        let producer = self.connection.create(&config, context, FutureProducer::client)?;
        let client =
            Client { producer: DropOffThread::new(producer), watch, outdated: OnceCell::new() };
        Ok(Arc::clone(current.insert(Arc::new(client))))
    }
}
