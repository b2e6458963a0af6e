//! sqlx as if it had been built with its `derive` feature.

pub use derive::FromRow;
pub use sqlx::*;
