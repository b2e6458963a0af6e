//! Routes of the operator API.

pub mod attempts;
pub mod bulk_records;
mod query;
pub mod records;
pub mod replay;
pub mod subscriptions;
