//! The further types that appear in this crate's signatures.

pub use application_core::Cause;
pub use domain_core::delivery::Disposition;
pub use domain_core::hashing::{DigestError, Sha256Digest};
pub use domain_core::identity::{IdentityError, LogicalDestinationId};
pub use inbound_operator_http::Tokens;
