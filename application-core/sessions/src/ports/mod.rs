//! The traits that a store of sessions implements.

mod command_store;
mod session_store;

pub use command_store::*;
pub use session_store::*;
