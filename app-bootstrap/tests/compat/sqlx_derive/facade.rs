//! sqlx as if it had been built with its `derive` feature.
//!
//! The compatibility suite compiles old releases against the test build's sqlx, which has no
//! macros. `Libraries::with_sqlx_derive` supplies this substitute.

pub use derive::FromRow;
pub use sqlx::*;
