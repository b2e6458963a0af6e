//! The processes: `serve`, `dev` and `demo`.

mod addresses;
mod background;
mod demo;
mod descriptor;
pub(crate) mod dev;
mod dev_frameworks;
pub(crate) mod dev_subscriptions;
mod dev_tickets;
mod missing_schema;
mod prepare;
mod reload;
mod supervision;
