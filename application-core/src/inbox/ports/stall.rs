//! Why a member of a subscription makes no progress.
//!
//! A member stores its reason as text, which other releases read too. The three phrases below are
//! therefore a stored format, and never change. Only the SQL function `stall_kind` reads them.

use serde::Deserialize;

/// The whole reason of a member that has stopped for an operator's pause.
pub const PAUSED: &str = "paused by an operator";
/// The start of the reason of a partition that has read everything before an open transaction.
pub const OPEN_TRANSACTION: &str = "another producer has an open Kafka transaction";
/// A part of the reason of a member that waits for a `Retry-After` to pass.
pub const THROTTLED: &str = "the receiver asked for a pause";

/// The kind of a stall.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "SCREAMING_SNAKE_CASE")]
pub enum StallKind {
    /// An operator has paused the subscription.
    Paused,
    /// Another producer's open Kafka transaction blocks a partition.
    OpenTransaction,
    /// The receiver has asked for a pause.
    Throttled,
    /// Any other cause.
    Other,
}

/// A stall, with its description for operators.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Stall {
    pub kind: StallKind,
    pub reason: String,
}
