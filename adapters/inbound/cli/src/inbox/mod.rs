//! The commands for consumers: `inbox`, `replay` and `subscriptions`.

mod list;
pub(crate) mod records;
pub(crate) mod render;
pub(crate) mod replay;
pub(crate) mod subscriptions;
