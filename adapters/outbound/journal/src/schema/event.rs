//! The trait for domain events stored in a journal.
//!
//! Invariant: an event's kind is its concrete Rust type, not its name or stored version.

use std::any::Any;
use std::fmt;

use domain_core::instant::OccurredAt;
use uuid::Uuid;

/// A domain event: a fact that has happened, as opposed to a command.
///
/// Its `Debug` form is what `countersign journal dump` shows an operator.
/// The journal itself logs no event.
pub trait Event: Any + fmt::Debug + Send + Sync {
    /// When it happened, by the domain's clock. It does not order the journal.
    fn occurred_at(&self) -> OccurredAt;

    /// A free-text note.
    fn note(&self) -> Option<&str> {
        None
    }

    /// Groups the independently meaningful events of one workflow. It guarantees neither their
    /// number nor their atomicity, so put inseparable facts in one event.
    fn correlation_id(&self) -> Option<Uuid> {
        None
    }
}

impl dyn Event {
    /// The event, when it is a `T`.
    pub fn downcast_ref<T: Event>(&self) -> Option<&T> {
        let any: &dyn Any = self;
        any.downcast_ref()
    }
}
