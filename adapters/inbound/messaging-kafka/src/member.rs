//! The configuration and dependencies of one consumer group member.

use crate::configuration::Configuration;
use crate::inspector::Inspector;
use crate::mode::ByKey;
use crate::start::Start;
use crate::status::ConsumerStatus;
use application_core::inbox::consume::Observer;
use application_core::inbox::ports::{Consumer, DefaultGroup, Inbox, TopicStore};
use application_core::inbox::replay::Plan;
use contracts::Subscription;
use library_kafka::{Options, Security};
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::time::Duration;

/// A member of the subscription's group, or of a replay's group.
#[derive(Clone)]
pub(crate) struct Member {
    pub(crate) configuration: Configuration,
    /// Set if the store chooses the group, in place of the configuration's.
    pub(crate) default_group: Option<DefaultGroup>,
    pub(crate) options: Options,
    pub(crate) by_key: Option<ByKey>,
    /// Replaces the default time that a stopping partition has for its work in flight.
    pub(crate) drain_timeout: Option<Duration>,
    pub(crate) dead_letter_security: Option<Security>,
    /// Whether the topic is a destination of this outbox. `None` if only its records can tell.
    pub(crate) is_own_destination: Option<bool>,
    pub(crate) consumer: Consumer,
    pub(crate) inbox: Arc<dyn Inbox>,
    pub(crate) subscription: Arc<Subscription>,
    pub(crate) status: Arc<ConsumerStatus>,
    pub(crate) observer: Option<Arc<dyn Observer>>,
    /// The consumer's running Kafka clients (its own and a replay's), which divide its share of
    /// memory.
    pub(crate) sessions: Arc<AtomicUsize>,
    /// The previous topics that the application has declared, oldest first.
    pub(crate) moved_from: Vec<String>,
    pub(crate) start: Start,
    /// Set in a member of a replay's group.
    pub(crate) replay: Option<Arc<Plan>>,
    /// A Kafka client id that tells this database's members from those of a copy of the database;
    /// see `ownership`.
    pub(crate) client_id: Option<String>,
}

impl Member {
    pub(crate) fn inspector(&self, topic: &str) -> Result<Inspector, String> {
        Inspector::new(&self.configuration.connection, topic, self.group())
    }

    /// The store of the subscription's position.
    /// `None` in a replay, which must not change that position.
    pub(crate) fn topic_store(&self) -> Option<&dyn TopicStore> {
        self.inbox.topics().filter(|_| self.replay.is_none())
    }

    pub(crate) fn group(&self) -> &str {
        self.configuration.group.as_deref().unwrap_or(self.consumer.id.as_str())
    }
}
