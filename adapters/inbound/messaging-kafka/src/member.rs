//! Adds Kafka's client settings to a [`Member`], which is one process of a subscription.

use crate::configuration::ClientSettings;
use crate::inspector::Inspector;
use application_core::inbox::ports::DefaultGroup;
use library_consumer::ConsumerError;
use library_consumer::member::Member;

/// A member with the settings that only Kafka has.
#[derive(Clone)]
pub(crate) struct KafkaMember {
    pub(crate) member: Member,
    pub(crate) settings: ClientSettings,
    /// If set, the database chooses the consumer group, instead of `member.group`.
    pub(crate) default_group: Option<DefaultGroup>,
    /// The previous topics that the application has declared, oldest first.
    pub(crate) moved_from: Vec<String>,
}

impl KafkaMember {
    pub(crate) fn new(member: Member, settings: ClientSettings) -> Self {
        Self { member, settings, default_group: None, moved_from: Vec::new() }
    }

    /// Consumes the member's topic until `stop` completes.
    pub(crate) async fn consume(
        &self,
        stop: impl Future<Output = ()>,
    ) -> Result<(), ConsumerError> {
        self.member.consume(&self.settings, stop).await
    }

    pub(crate) fn inspector(&self, topic: &str) -> Result<Inspector, String> {
        Inspector::new(&self.settings.connection, topic, &self.member.group)
    }
}
