//! Opens connections for the relay, operators, the inbox and migrations: host selection, TLS and
//! pooling.
//!
//! Invariant: every connection of our own is opened through an [`Endpoint`], so the same TLS rules
//! apply to all of them.

mod application;
mod authentication;
mod checkout;
mod endpoint;
mod hosts;
mod parameters;
mod parse;
mod pool;
mod recent;
mod settings;
mod statements;
mod tls;
mod tunnel;
mod turns;
pub(crate) mod url;
pub(crate) mod url_error;

pub(crate) use application::Application;
pub(crate) use checkout::Checkout;
use endpoint::Endpoint;
pub(crate) use hosts::Hosts;
pub use parse::has_postgresql_scheme;
pub(crate) use parse::parse;
pub(crate) use pool::Pool;
pub(crate) use recent::RecentFirst;
pub(crate) use settings::LocalSettings;
pub(crate) use turns::Turn;
