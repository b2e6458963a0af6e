//! The interfaces to stored history and to topics.
//!
//! The ports that `OperatorStore` and `OperatorView` return are defined beside those traits, so
//! that `operator` does not import this feature.

pub mod topic_reader;
pub mod verification;

pub use crate::operator::ports::{erasure, republish, search};
