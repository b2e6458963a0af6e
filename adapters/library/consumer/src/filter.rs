//! Records this group member's *filter*, the contracts that it accepts, in the database. A filtered
//! record leaves no inbox row, so reconciliation needs the filter to tell it from a lost one.
//! During a rolling deploy, each member also reads the filters of the others, its *peers*, so that
//! it does not skip records that only they accept.
//!
//! Invariant: a member records its filter before it joins its group, and again while it runs.

use crate::attach_error::AttachError;
use crate::member::Member;
use crate::session::Session;
use crate::source::{Commits, TopicSource};
use crate::sync::lock;
use application_core::inbox::ports::{TopicState, TopicStore};
use application_core::store::StoreError;
use std::time::Duration;

/// How often a member records its filter again. The store closes a filter that no member has
/// recorded for a minute, and takes a renewal after more than 30 seconds for a restart. This leaves
/// a margin, because a renewal waits for the member's next status report.
pub(crate) const RENEWAL_INTERVAL: Duration = Duration::from_secs(15);

/// Updates the contracts that only other members accept.
pub(crate) async fn read_peers(member: &Member, session: &Session) -> Result<(), StoreError> {
    if let Some(store) = member.topic_store() {
        let topic = &member.topic;
        let accepted = member.subscription.contract_ids();
        let _reading = session.reading_peers.lock().await;
        let peers = store.peer_contracts(topic, &session.stamp.identity, &accepted).await?;
        *lock(&session.peers) = peers;
    }
    Ok(())
}

/// Describes the partitions that have waited for another member for too long, if there are any.
pub(crate) fn overdue_wait(member: &Member, session: &Session) -> Option<String> {
    let peers = lock(&session.peers).clone();
    let mut waiting = member.status.partitions();
    waiting.retain(|partition| lock(&session.waiting_for_peer).contains(partition));
    (peers.is_overdue && !peers.contracts.is_empty() && !waiting.is_empty()).then(|| {
        format!(
            "partitions {waiting:?} wait at records of {}, which only other replicas accept; \
             finish or roll back the deploy, so that all replicas have the same contracts",
            peers.contracts.join(", ")
        )
    })
}

/// Records the filter with the group's position.
pub(crate) async fn record(
    member: &Member,
    store: &dyn TopicStore,
    source: &dyn TopicSource,
    state: &TopicState,
) -> Result<(), AttachError> {
    let (_, partitions) = source.identify().await?;
    // Prefer the checkpoint (the offset saved in the database), then the group's commit, then the
    // start of the log.
    let checkpoint = |partition| state.partitions.get(&partition)?.checkpoint;
    let without_checkpoint = (0..partitions).filter(|partition| checkpoint(*partition).is_none());
    let offsets = source.offsets(without_checkpoint.collect(), Commits::Read).await?;
    let next_offset = |partition| {
        checkpoint(partition).or_else(|| {
            let found = offsets.get(&partition)?;
            Some(state.resume_at(partition, found.commit.as_ref()).unwrap_or(found.start))
        })
    };
    let next: Vec<i64> =
        (0..partitions).map(|partition| next_offset(partition).unwrap_or(0)).collect();

    let contracts = member.subscription.contract_ids();
    let topic = &member.topic;
    let identity = &state.stamp.identity;
    Ok(store.record_filter(topic, identity, &contracts, &next).await?)
}
