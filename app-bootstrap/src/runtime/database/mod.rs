//! Connects to the PostgreSQL database of the profile, which is the process's configuration file.
//!
//! Invariant: an error names the profile key of a URL, never the URL.

mod pool;
mod stores;
mod url;

pub(crate) use pool::{open, open_for_operators};
pub(crate) use stores::{Stores, check_topics};
pub(super) use url::OPERATOR_DATABASE;
pub(crate) use url::{DATABASE, DatabaseUrl};
