//! The port through which a member reads a topic. A *source* is a broker's client, opened for one
//! topic and one group.
//!
//! Invariant: a source gives each partition to one member of the group at a time, and fills that
//! partition's buffer in the order of its offsets.

use crate::error::ConsumerError;
use crate::member::Member;
use crate::session::Session;
use crate::shared::Shared;
use crate::start::Start;
use application_core::inbox::consume::DeadLetters;
use application_core::inbox::replay::Stop;
use application_core::jobs::ports::PartitionOffsets;
use domain_core::topic::TopicIdentity;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// Opens a source for each session of a member.
pub trait SourceFactory: Send + Sync {
    /// Opens the member's topic for its group, without connecting.
    fn open(&self, member: &Member) -> Result<Box<dyn TopicSource>, SourceError>;
}

/// One topic, as one member of a group sees it. Each request MAY fail with
/// [`SourceError::Unavailable`], and is then repeated.
#[async_trait::async_trait]
pub trait TopicSource: Send + Sync {
    /// The topic's identity and partition count, from a request that starts during the call. While
    /// the topic does not exist, every call but the first MUST fail with [`SourceError::Missing`].
    async fn identify(&self) -> Result<(TopicIdentity, i32), SourceError>;

    /// The first and the end offset of these partitions.
    async fn offsets(
        &self,
        partitions: Vec<i32>,
        commits: Commits,
    ) -> Result<BTreeMap<i32, PartitionOffsets>, SourceError>;

    /// The first offset of each of a new subscription's partitions.
    async fn resolve_start(&self, start: &Start, partitions: i32) -> Result<Vec<i64>, SourceError>;

    /// Commits those offsets for the group, with `stamp` as their metadata.
    async fn commit_start(&self, first: &[i64], stamp: &str) -> Result<(), SourceError>;

    /// How long the topic and its dead-letter topic keep a record; `None` if either does for ever.
    async fn retention(&self) -> Result<Option<Duration>, SourceError>;

    /// The member's dead-letter topic, if it has one.
    fn dead_letters(&self, session: &Arc<Session>) -> Option<Arc<dyn DeadLetters>>;

    /// Acquires partitions, starts their workers and fills their buffers, until `stop` completes.
    /// It then lets the workers finish, saves their checkpoints and releases the partitions.
    ///
    /// It MUST keep polling `stop`, which also saves checkpoints. To be replaced by a new source,
    /// it ends the session and returns `Ok`.
    async fn run(&self, shared: Arc<Shared>, stop: Stop<'_>) -> Result<(), ConsumerError>;
}

/// Whether [`TopicSource::offsets`] also reads the group's commits.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Commits {
    Read,
    Omit,
}

/// Why a source could not answer. Each reason is a message for operators.
#[derive(Debug, thiserror::Error)]
pub enum SourceError {
    /// The broker has answered that the topic does not exist.
    #[error("{reason}")]
    Missing { reason: String },
    /// The broker did not answer or refused the request, or the request cannot be served yet.
    #[error("{reason}")]
    Unavailable { reason: String },
}

impl SourceError {
    pub fn unavailable(reason: impl std::fmt::Display) -> Self {
        Self::Unavailable { reason: reason.to_string() }
    }
}
