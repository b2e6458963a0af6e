//! The operator API's routes, requests and responses.
//!
//! Invariant: handlers only translate, and every route declares the permissions it needs. Every
//! request has a principal: from a token over HTTP, or the operating system user within this
//! process.

pub(crate) mod description;
pub(crate) mod problem;
pub(crate) mod request;
mod routes;
mod use_cases;
pub(crate) mod validate;

pub use description::description;
pub use library_operator_api::BASE;
pub use problem::{ApiError, Code};

pub(crate) use routes::{paths, router};

pub use use_cases::Api;
