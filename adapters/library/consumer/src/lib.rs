//! Runs a subscription, whatever its records come from.
//!
//! `docs/guides/concepts.md` defines the terms that the modules share. A *member* is one process of
//! a subscription, and a *checkpoint* is an offset that is saved in the database.
//!
//! A `Member` of a consumer group reads one topic through one port (`source`), as a series of
//! sessions (`supervisor`). Each session first has the store accept the topic (`attach`), and then
//! reports its lag (`monitor`). The source fills a buffer for each partition that it owns, within
//! the process's budget (`memory`). Each partition has its own task (`partition`), which takes
//! records from that buffer (`feed`), so a slow partition blocks no other. Finished offsets are
//! saved in the database before the source commits them (`checkpoints`). Kafka is one source, in
//! its own crate. The other is a log in PostgreSQL (`event_log`).
//!
//! Invariant: a partition's offset passes a record only after that record was applied, recognised
//! as a duplicate, stored or acknowledged by the dead-letter topic, and only while the partition is
//! owned.
//!
//! The hidden items are for sources and for the code that starts a member. They can change in any
//! release.
#![forbid(unsafe_code)]

mod attach;
mod attach_error;
pub mod changes;
pub mod checkpoints;
mod cleanup;
mod delivery_counts;
mod error;
pub mod event_log;
mod feed;
mod filter;
pub mod incidents;
mod log;
pub mod member;
pub mod memory;
pub mod mode;
mod monitor;
pub mod partition;
mod permanent;
pub mod record;
pub mod replay_requests;
pub mod session;
pub mod shared;
pub mod source;
mod start;
mod status;
mod supervisor;
pub mod sync;
pub mod time;
mod topic_status;

pub use error::{ConfigurationError, ConsumerError};
pub use start::Start;
pub use status::{ConsumerStatus, Progress};
pub use topic_status::TopicIncident;
