//! Creates Kafka clients that start from the addresses at which their cluster was last found.

use crate::cluster_watch::ClusterWatch;
use crate::connection::Connection;
use rdkafka::client::{Client, ClientContext};
use rdkafka::config::{ClientConfig, FromClientConfigAndContext};
use rdkafka::error::KafkaResult;
use std::sync::Arc;

impl Connection {
    /// Creates a client. If its login uses OAuth tokens, they are renewed until it is dropped.
    /// `config` must come from [`crate::client_config`], and `client` returns the librdkafka client
    /// inside the result. A long-lived client also needs a [`ClientWatch`](crate::ClientWatch),
    /// which says when to replace it.
    ///
    /// # Errors
    /// The client or one of its threads could not be created.
    #[doc(hidden)]
    pub fn create<T, Context, Inner>(
        &self,
        config: &ClientConfig,
        context: Context,
        client: fn(&T) -> &Client<Inner>,
    ) -> KafkaResult<Arc<T>>
    where
        T: FromClientConfigAndContext<Context> + Send + Sync + 'static,
        Context: ClientContext,
        Inner: ClientContext + 'static,
    {
        self.create_at(&ClusterWatch::bootstrap(&self.brokers), config, context, client)
    }

    /// Like [`Self::create`], with `addresses` as the bootstrap servers.
    pub(crate) fn create_at<T, Context, Inner>(
        &self,
        addresses: &[String],
        config: &ClientConfig,
        context: Context,
        client: fn(&T) -> &Client<Inner>,
    ) -> KafkaResult<Arc<T>>
    where
        T: FromClientConfigAndContext<Context> + Send + Sync + 'static,
        Context: ClientContext,
        Inner: ClientContext + 'static,
    {
        let mut config = config.clone();
        // librdkafka's own recovery forgets the advertised brokers, and dials the listed ones
        // without backoff.
        config
            .set("metadata.recovery.strategy", "none")
            .set("bootstrap.servers", addresses.join(","));
        let owner = Arc::new(config.create_with_context(context)?);
        self.security.supply_tokens(&owner, client)?;
        Ok(owner)
    }
}
