//! The ports through which a consumer reaches its database.
//!
//! A consumer reads [`Record`]s from a topic, decodes them into [`Received`] events and passes
//! those to an [`Inbox`], which applies each event once. A record that cannot be applied is held.
//! [`RetryStore`] adds retries with backoff, and [`TopicStore`] tracks the topic's identity and the
//! consumer's offsets.
//!
//! A *member* is one of a subscription's processes in the Kafka consumer group. A *stored* record
//! is one that the database keeps for later: it is held, in backoff, or behind such a record. An
//! operator's retry *releases* a held record. The *receiver* is the handler, worker or webhook that
//! processes events.

mod checkpoints;
mod dead_letter;
mod decisions;
mod groups;
mod handler;
mod log;
mod moves;
mod record;
mod replay;
mod replay_store;
mod retry;
mod stall;
mod store;
mod subscription_stores;
mod topic_state;
mod topics;
mod workers;

pub use checkpoints::{
    AssignedPartition, CheckpointOwner, CheckpointStore, CheckpointUpdate, CommitOrigin,
    DatabaseEpoch, DeliveryCount, IGNORES_ID_HEADER, ResumePoints, SaveOutcome, StartState,
};
pub use dead_letter::{DeadLetter, DeadLetterNote, DeadLetterTotal};
pub use decisions::{Decisions, Fingerprint};
pub use groups::{
    CopyRefusal, DefaultGroup, GroupCheck, GroupEntry, GroupRole, GroupStore, RankedMember,
};
pub use handler::{
    ApplyError, AttemptInfo, Consumer, FailedAttempt, Handler, Later, Response, Webhook,
    call_handler,
};
pub use log::{
    DeliveredEvent, EventLog, LOG_LEASE, LeaseOutcome, LogLosses, LogPage, LogPosition, ReadLimit,
};
pub use moves::{PreviousTopic, TopicMoveStore};
pub use record::{Headers, Received, Record};
pub use replay::{
    Fate, Fates, Ignored, OffsetRange, Replay, ReplayReport, ReplayRequest, ReplaySelection,
    ReplayStatus, Selected,
};
pub use replay_store::ReplayStore;
pub use retry::Outstanding;
pub use retry::{DueRecord, HoldOutcome, RetryStore};
pub use stall::{OPEN_TRANSACTION, PAUSED, Stall, StallKind, THROTTLED};
pub use store::Inbox;
pub use subscription_stores::SubscriptionStores;
pub use topic_state::{MemberReport, PartitionReport, PartitionState, TopicState};
pub use topics::PeerContracts;
pub use topics::{AttachOutcome, ContractFilter, TopicStore};
pub use workers::{
    EndedRequest, NO_WORKER, Offer, OpenRequest, RequestEnd, RequestStore, WorkerRequest, Workers,
};
