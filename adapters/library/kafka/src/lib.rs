//! Code shared by the Kafka adapters: connections, error classification and topic checks.
//!
//! Invariant: the only unsafe code is in `ffi`. A [`Failure`](domain_core::failure::Failure)
//! created here quotes the broker's or the client's message, which contains no payload, password or
//! key.

mod acl;
mod classify;
mod client_watch;
mod cluster_watch;
mod connection;
mod connection_log;
mod create;
mod durability;
mod evidence;
#[expect(
    unsafe_code,
    reason = "the wrapper exposes neither the message status nor what a principal may do with a topic, \
              and its header iteration panics at a name that is not UTF-8"
)]
mod ffi;
mod identity;
mod login;
mod metadata;
mod options;
mod probe;
mod read_back;
mod security;
mod thread;
mod throttle;
mod tls;
mod token;
mod topic;
mod watched_consumer;

pub use acl::AclError;
pub use classify::{Phase, failure, names_record};
pub use client_watch::ClientWatch;
pub use connection::{Connection, client_config, creation_failure};
pub use connection_log::ConnectionLog;
pub use durability::Durability;
pub use evidence::{Evidence, EvidenceError};
pub use ffi::{FetchQueue, Fetched, MessageRef, Position, tune_allocator};
pub use ffi::{MessageStatus, all_headers, cluster_id, last_header, message_status};
pub use identity::identify;
pub use login::LoginError;
pub use metadata::{Access, Partition, Topic};
pub use options::{Compression, Options};
pub use probe::Diagnostics;
pub use read_back::{ReadBackError, ReadBackRecord, read_back_topic};
pub use security::{Authorities, Credentials, MaterialError, Security};
pub use thread::on_thread;
pub use throttle::Throttle;
pub use tls::{ClientCertificate, Sasl, Tls};
pub use token::{ClientCredentials, MskIam};
pub use topic::unanswered;
pub use topic::{TopicBinding, inspect};
pub use watched_consumer::WatchedConsumer;
