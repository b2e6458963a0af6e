//! Consumes one Kafka topic for one consumer.
//!
//! `docs/guides/concepts.md` and `library-consumer` define the terms that the modules share.
//!
//! `library-consumer` runs the subscription, and this crate is its source of records (`source`).
//! `KafkaConsumer::run` waits until its database may join the group (`ownership`), and reads any
//! previous topics first (`moves`). Each session has one Kafka client. One thread polls it
//! (`poll_loop`) and handles rebalances and commits (`membership`), however slow the handlers are.
//! A second thread fills the partitions' buffers (`prefetch`).
//!
//! Invariant: an offset is committed only after its records are finished, and only while the
//! partition is owned.
#![forbid(unsafe_code)]

mod configuration;
mod consumer;
mod dead_letters;
mod expiry;
mod inspector;
mod member;
mod membership;
mod message;
mod moves;
mod ownership;
mod poll_loop;
mod prefetch;
mod previous_topic;
mod replay;
mod source;
mod start_offsets;
mod threads;

pub use configuration::Configuration;
pub use consumer::KafkaConsumer;
pub use inspector::{Inspector, PartitionOffsets};
pub use library_consumer::member::Member;
pub use library_consumer::{
    ConfigurationError, ConsumerError, ConsumerStatus, Progress, Start, TopicIncident,
};
pub use ownership::{GroupSurvey, SurveyError};
