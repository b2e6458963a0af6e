//! The interfaces through which consumers reach the inbox.

mod replay;
mod retry;
mod store;
mod topics;

pub use replay::{Part, Replay, ReplayReport, ReplayRequest, ReplayStatus, Scope};
pub use retry::{DueRecord, Endpoint, FailedAttempt, Response, RetryStore};
pub use store::call_handler;
pub use store::{ApplyError, Consumer, Handler, Headers, Held, Inbox, Later, Received, Record};
pub use topics::{
    Attached, ContractFilter, MemberReport, PartitionReport, PartitionState, TopicState, TopicStore,
};
