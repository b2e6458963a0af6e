//! The API routes and console pages for consumers: subscriptions, failed records and replays.

pub(crate) mod api;
pub(crate) mod console;
