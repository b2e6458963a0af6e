//! An event's legal hold and failures, which supplement its details and its history.

use domain_core::delivery::State;
use domain_core::failure::Failure;
use domain_core::instant::DatabaseInstant;

/// An event's legal hold and failures.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct EventNotes {
    /// Whether it has a legal hold; `None` if the store cannot tell.
    pub legal_hold: Option<bool>,
    /// Its correlation id, if the store can tell.
    pub correlation_id: Option<String>,
    /// Whether its last batch went to a log in the database, whatever the profile's broker is.
    pub in_log: bool,
    /// Its latest 50 failures, oldest first.
    pub failures: Vec<PastFailure>,
}

/// One failure in an event's history.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PastFailure {
    /// When it was recorded.
    pub at: DatabaseInstant,
    /// The state that the event entered.
    pub state: State,
    /// Its cause.
    pub failure: Failure,
}
