//! The interfaces to stored history and to topics.

pub mod erasure;
pub mod reconciliation;
mod reports;
pub mod republish;
pub mod search;
pub mod topic_reader;
pub mod verification;
