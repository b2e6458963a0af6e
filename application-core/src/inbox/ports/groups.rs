//! The port that decides which database owns a consumer group: the original, or one of its copies.
//!
//! A copy, such as a restored backup or a staging clone, would otherwise join the original's groups
//! and take its records. A database takes a *rank* when it first joins a group: a timestamp, so the
//! earliest database has the lowest. Its members carry that rank in their Kafka client id. A copy
//! does not inherit it.
//!
//! Invariant: a database is *refused* if it sees a ranked member and its own rank is higher or
//! missing. It then publishes nothing and takes no rank in any group.

use crate::copies::CopySign;
use crate::store::StoreError;
use std::fmt;

/// The database's side of group ownership.
/// Each method is one transaction and MAY fail with any [`StoreError`].
#[async_trait::async_trait]
pub trait GroupStore: Send + Sync {
    /// Why this process must not consume, if the database may be a copy. Otherwise the database
    /// remembers the process and its address. Call it before each [`Self::check_group`] that takes
    /// or keeps a rank.
    async fn enter_service(&self) -> Result<Option<CopySign>, StoreError>;

    /// The group that a consumer joins.
    /// It differs from the configured one after `countersign outbox detach`.
    async fn own_group(&self, configured: &str) -> Result<String, StoreError>;

    /// The group of a subscription that sets none. That is the one in which it last ran, unless it
    /// is new, or this database was detached or is a restored copy under another name.
    async fn default_group(&self, default: &DefaultGroup) -> Result<String, StoreError>;

    /// Makes `group` the subscription's stored group, and moves its position there. The database
    /// MUST have a rank in it.
    async fn enter_default_group(
        &self,
        default: &DefaultGroup,
        group: &str,
    ) -> Result<GroupEntry, StoreError>;

    /// The groups to inspect before anything is published or a rank is taken: those that another
    /// database owns, and the configured and recorded ones that were not inspected since this
    /// database was started or copied.
    async fn unchecked_groups(&self, configured: &[String]) -> Result<Vec<String>, StoreError>;

    /// Records a group's members, and returns this database's rank in the group if it has one.
    async fn check_group(&self, check: GroupCheck<'_>) -> Result<Option<i64>, StoreError>;

    /// Why this database is refused, if it is.
    async fn refusal(&self) -> Result<Option<CopyRefusal>, StoreError>;
}

/// A subscription whose group is named after its database. It displays as the name that a new
/// subscription gets.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DefaultGroup {
    /// The subscription's name.
    pub consumer: String,
    /// Its topic.
    pub topic: String,
    /// The database's name in the URL.
    pub database: String,
    /// The rest of the group's name, from the dot after the database's name on.
    pub ending: String,
}

/// The outcome of [`GroupStore::enter_default_group`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum GroupEntry {
    /// The member may join the group.
    Entered,
    /// Another process has given the subscription a different group meanwhile.
    Outdated,
}

/// What a process knows about a group.
#[derive(Debug, Clone, Copy)]
pub struct GroupCheck<'a> {
    /// The group's name.
    pub group: &'a str,
    /// The Kafka cluster's id.
    pub cluster: &'a str,
    /// The members that carry a rank; `None` if the group was not inspected.
    pub members: Option<&'a [RankedMember]>,
    /// The process's part in the group.
    pub role: GroupRole,
}

/// A process's part in a group.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum GroupRole {
    /// It takes no rank.
    Observer,
    /// It takes a rank if the database has none and is not refused.
    Candidate,
    /// It has joined with this rank, and restores it after a restart or failover of the database.
    Member(i64),
}

/// A member of a group. Those of other programs carry no rank, and are ignored.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RankedMember {
    /// The rank of its database.
    pub rank: i64,
    /// Its address, as the broker sees it.
    pub host: String,
}

/// A group that another database owns. It displays as the message for operators.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CopyRefusal {
    /// The group.
    pub group: String,
    /// The address of one of the other database's members.
    pub host: String,
}

impl fmt::Display for DefaultGroup {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}{}", self.database, self.ending)
    }
}

impl fmt::Display for CopyRefusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { group, host } = self;
        write!(
            f,
            "consumer group {group} has a member at {host} that uses another copy of this database, so this one neither \
             consumes nor publishes. After a restore, stop that process; this one then continues automatically. To make \
             a staging copy independent, give it its own topics and run `countersign outbox detach`. If this database \
             is the production one, run `countersign outbox claim`"
        )
    }
}
