//! Routes of the operator API.

pub mod attempts;
pub mod bulk_records;
pub mod records;
pub mod replay;
pub mod subscriptions;
