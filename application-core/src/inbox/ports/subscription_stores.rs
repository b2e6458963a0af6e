//! All the ports through which one subscription reaches its database.

use super::{CheckpointStore, GroupStore, Inbox, Replay, ReplayStore, TopicMoveStore, TopicStore};
use std::sync::Arc;

/// A subscription's ports. They MUST share one database, because a checkpoint covers the effects of
/// the inbox.
#[derive(Clone)]
pub struct SubscriptionStores {
    pub inbox: Arc<dyn Inbox>,
    pub topics: Arc<dyn TopicStore>,
    pub checkpoints: Arc<dyn CheckpointStore>,
    pub moves: Arc<dyn TopicMoveStore>,
    pub groups: Arc<dyn GroupStore>,
    pub replays: Arc<dyn ReplayStore>,
    /// Creates the ports of one run of a replay, which apply events under its effect generation.
    pub for_replay: Arc<dyn Fn(&Replay) -> Self + Send + Sync>,
}

impl SubscriptionStores {
    /// Decorates the inbox, and the inbox of every replay.
    #[must_use]
    pub fn wrap_inbox<W>(self, wrap: W) -> Self
    where
        W: Fn(Arc<dyn Inbox>) -> Arc<dyn Inbox> + Send + Sync + 'static,
    {
        let inbox = wrap(self.inbox);
        let plain = self.for_replay;
        let for_replay = move |replay: &Replay| {
            let stores = plain(replay);
            Self { inbox: wrap(stores.inbox), ..stores }
        };
        Self { inbox, for_replay: Arc::new(for_replay), ..self }
    }
}
