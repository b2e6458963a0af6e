//! Consumes one topic for one consumer.
//!
//! `KafkaConsumer::run` runs a `Member`, on any previous topics first (`moves`), as a series of
//! sessions (`supervisor`). Each session has one Kafka client, and saves its offsets in the
//! database before they are committed (`checkpoints`). One thread polls it (`poll_loop`) and
//! handles rebalances and commits (`membership`), however slow the handlers are. Each partition has
//! its own task (`partition`) and queue (`feed`), so a slow partition blocks no other. A second
//! thread fills those queues within the process's budget (`memory`).
//!
//! Invariant: a partition's offset passes a record only after that record was applied, recognised
//! as a duplicate, stored or acknowledged by the dead-letter topic, and only while the partition is
//! owned.
#![forbid(unsafe_code)]

mod attach;
mod attach_error;
mod changes;
mod checkpoints;
mod cleanup;
mod configuration;
mod consumer;
mod dead_letters;
mod delivery_counts;
mod deprecated;
mod error;
mod expiry;
mod feed;
mod filter;
mod inspector;
mod kafka_member;
mod kafka_source;
mod log;
mod member;
mod membership;
mod memory;
mod message;
mod mode;
mod monitor;
mod moves;
mod ownership;
mod partition;
mod permanent;
mod poll_loop;
mod prefetch;
mod record;
mod replay;
mod replay_requests;
mod session;
mod shared;
mod source;
mod start;
mod start_offsets;
mod status;
mod supervisor;
mod sync;
mod threads;
mod time;
mod topic_status;

pub use configuration::Configuration;
pub use consumer::KafkaConsumer;
#[expect(deprecated, reason = "released names stay exported")]
pub use deprecated::Standing;
pub use error::{ConfigurationError, ConsumerError};
pub use inspector::{Inspector, PartitionOffsets};
pub use ownership::{GroupSurvey, SurveyError};
pub use start::Start;
pub use status::{ConsumerStatus, Progress};
pub use topic_status::TopicIncident;
