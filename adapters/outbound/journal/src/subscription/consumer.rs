//! The trait that subscribers implement.

use journal_core::Sequence;
use std::error::Error;

use crate::schema::Event;

/// Why a consumer failed to process an event.
pub type ConsumerError = Box<dyn Error + Send + Sync>;

/// Builds and maintains a model from a journal's events.
///
/// A consumer is identified by its `Arc` pointer, not by equality. A subscription's callbacks run
/// sequentially on a dedicated thread. They may block, append to the journal and wait for other
/// subscriptions.
///
/// Every process that subscribes the consumer replays the same events. The consumer must rebuild
/// its state from them without repeating their external side effects.
pub trait Consumer: Send + Sync + 'static {
    /// The consumer's name in logs.
    fn name(&self) -> &str {
        std::any::type_name::<Self>()
    }

    /// Applies one event.
    ///
    /// # Errors
    /// An error or panic *degrades* the subscription: it stops for good, and this event and all
    /// later ones count as unprocessed. The consumer MUST then leave its visible model unchanged.
    fn apply(&self, sequence: Sequence, event: &dyn Event) -> Result<(), ConsumerError>;

    /// Called once, when the replay is complete. Events after this call are live. It should only
    /// prepare, and do nothing irreversible.
    ///
    /// # Errors
    /// As for [`Consumer::apply`]: the subscription degrades and never comes online.
    fn online(&self) -> Result<(), ConsumerError> {
        Ok(())
    }
}
