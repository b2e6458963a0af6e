//! Released paths of [`crate::operator`].

pub use crate::operator::*;

#[doc(hidden)]
#[deprecated = "renamed to `ActionRequest`"]
pub type Order = crate::operator::ActionRequest;
#[doc(hidden)]
#[deprecated = "renamed to `Justification`"]
pub type Why = crate::operator::Justification;
