//! The export of a bulk action's events.

use crate::wire::{Reasons, requests};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

// The macro declares the struct, with the `Reasons` that every operator action must give.
requests! {
    /// Reads a page of a bulk action's events, with their payloads.
    ExportRequest {
        /// The previous page's `next_cursor`.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        #[schema(pattern = "^[0-9]{1,18}$")]
        cursor: Option<String>,
    }
}

/// A page of a bulk action's events, in the order of their append.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Export {
    /// The events. Those that were erased after the preview are left out.
    pub events: Vec<ExportedEvent>,
    /// The `cursor` for the next page. Absent on the last.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next_cursor: Option<String>,
}

/// An event with its payload.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct ExportedEvent {
    /// The event's id.
    pub event_id: String,
    /// The stored envelope's exact text. It is JSON unless it is corrupt.
    pub envelope: String,
}
