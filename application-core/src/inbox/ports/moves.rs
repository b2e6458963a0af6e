//! Follows a destination from one topic to another.
//!
//! Invariant: a consumer reads a topic only after it has read the destination's previous topics to
//! their ends and transferred their stored records, so each key stays in order.

use crate::store::StoreError;

/// A topic that a consumer must finish before it reads its configured one.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PreviousTopic {
    /// The topic's name.
    pub name: String,
    /// Whether the topic has been read to its end, so that only stored records are left to
    /// transfer.
    pub is_read: bool,
}

/// One consumer's topic moves. Each method is one transaction and MAY fail with any [`StoreError`].
#[async_trait::async_trait]
pub trait TopicMoveStore: Send + Sync {
    /// The unfinished predecessors of `topic`, oldest first: those that the outbox in this database
    /// has recorded, and the `declared` ones. A topic from before the consumer subscribed is not
    /// included.
    async fn previous_topics(
        &self,
        topic: &str,
        declared: &[String],
    ) -> Result<Vec<PreviousTopic>, StoreError>;

    /// Marks `from` as read, transfers its stored records to `to`, cancels its replays and audits
    /// the move. Idempotent.
    async fn complete_move(&self, from: &str, to: &str, group: &str) -> Result<(), StoreError>;
}
