//! The further types that appear in this crate's signatures.

pub use domain_core::failure::{Certainty, FailureClass};
pub use domain_core::instant::DatabaseInstant;
pub use library_kafka::{Access, AclError, LoginError, MaterialError};
