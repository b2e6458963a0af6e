//! Bulk actions on events or held records that are listed by id. Each id comes with the version
//! that the operator saw, so that an item which has changed since is left alone.

use crate::schema::one_of;
use crate::wire::{Reasons, requests};
use domain_core::delivery::Disposition;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;
use utoipa::openapi::schema::Schema;

// The macro declares the struct, with the `Reasons` that every operator action must give.
requests! {
    /// Previews a destructive bulk action on listed items. Give either `events` or `records`.
    ListedRequest {
        /// The action to apply to each item. Held records can only be skipped.
        #[schema(schema_with = dispositions)]
        disposition: String,
        /// Failed events, each as `EVENT_ID@DELIVERY_GENERATION.ROW_VERSION`.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        #[schema(max_items = 100)]
        events: Vec<String>,
        /// Held records, each as `RECORD@ROW_VERSION`.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        #[schema(max_items = 100)]
        records: Vec<String>,
    }
}

/// The allowed actions: to skip an item, or to accept as published an event whose publication by
/// another system is unverified.
fn dispositions() -> Schema {
    one_of([Disposition::Skip, Disposition::AcceptLegacy].map(Disposition::as_str))
}
