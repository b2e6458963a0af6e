//! Stores command sessions, whose terms `application-core/sessions/src/lib.rs` defines. A session's
//! `head` is the number of its latest update.

mod admission;
pub(crate) mod commands;
mod followers;
pub(crate) mod queue;
