//! One page of an export, with which an operator saves the events of a bulk action, for example
//! before skipping them.

use domain_core::identity::EventId;

/// Some of a bulk action's events, in order.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct ExportPage {
    /// Each event's id and stored envelope.
    pub events: Vec<(EventId, Vec<u8>)>,
    /// The position after which the next page starts; `None` on the last.
    pub next: Option<i64>,
}
