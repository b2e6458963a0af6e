//! Begins a session. The store compares the topic's identity (cluster id and topic id) with the one
//! that the saved offsets belong to, and checks the subscription's permanent settings.
//!
//! Invariant: a session exists only for an identity that the store has accepted.

use crate::attach_error::AttachError;
use crate::member::Member;
use crate::session::Session;
use crate::source::{Commits, TopicSource};
use crate::sync::lock;
use crate::time::Sleep;
use crate::{filter, permanent};
use application_core::clock::Timer as _;
use application_core::inbox::ports::{AttachOutcome, MemberReport, TopicState, TopicStore};
use application_core::inbox::replay::{Stage, pin_topic};
use application_core::store::StoreError;
use domain_core::topic::{Commit, TopicIdentity};
use std::time::{Duration, Instant};

/// The pause after a failed request.
pub(crate) const RETRY: Duration = Duration::from_millis(500);
/// Failures shorter than this, such as a leader election, are not reported.
pub(crate) const GRACE: Duration = Duration::from_secs(3);

/// Retries until the store has accepted the topic.
pub(crate) async fn attach(
    member: &Member,
    source: &dyn TopicSource,
) -> Result<Session, StoreError> {
    let start = Instant::now();
    loop {
        let attach = async {
            let mut session = Session::new(try_attach(member, source).await?);
            session.is_paused = member.is_paused();
            // Learn which contracts only the group's other members accept.
            filter::read_peers(member, &session).await?;
            Ok(session)
        };

        match attach.await {
            Ok(session) => {
                member.status.attached(&lock(&session.state));
                return Ok(session);
            }
            Err(AttachError::Store(error)) => return Err(error),
            Err(AttachError::ClusterChanged(reason)) => member.status.cluster_changed(reason),
            Err(AttachError::Transient(reason)) if start.elapsed() > GRACE => {
                member.status.topic_unavailable(Some(reason))
            }
            Err(AttachError::Transient(_)) => {}
        }
        Sleep.sleep(RETRY).await;
    }
}

/// Makes one attempt, and returns the subscription's stored state for the topic.
async fn try_attach(member: &Member, source: &dyn TopicSource) -> Result<TopicState, AttachError> {
    let topic = &member.topic;
    let (observed, partitions) = match source.identify().await {
        Ok(found) => found,
        Err(error) => {
            permanent::record_missing_topic(member, &error).await?;
            return Err(error.into());
        }
    };

    // A *replay*, which reads a range of the topic again, stays bound to one topic identity. It has
    // no topic store, because it must not change the subscription's position.
    if let Some(replay) = &member.replay {
        pin_topic(&*member.stores.replays, replay.id(), &observed, Stage::Running)
            .await
            .map_err(|error| AttachError::Transient(error.to_string()))?;
    }

    let Some(store) = member.topic_store() else {
        return replay_state(member, observed).await;
    };

    permanent::start_if_new(member, source, &observed, partitions).await?;
    match store.attach(topic, &member.group, &observed, partitions).await? {
        AttachOutcome::Ready(state) => {
            // Check the settings that must not change. Then record the contracts that this member
            // accepts, and for a new subscription the backlog that it starts with.
            permanent::pin_id_rule(member, permanent::IdRuleUse::NotYet).await?;
            permanent::pin_union_format(member).await?;
            filter::record(member, store, source, &state).await?;
            permanent::save_initial_ends(member, store, source, partitions).await?;
            adopt_moved_offsets(member, store, source, state).await
        }
        AttachOutcome::StaleMetadata => Err(AttachError::Transient(format!(
            "topic {topic} was recreated, but a broker still reports its old id; waiting for current metadata"
        ))),
        AttachOutcome::ClusterChanged(known) => Err(AttachError::ClusterChanged(format!(
            "the offsets of topic {topic} belong to cluster {known}, but the brokers belong to {}; correct the \
             broker addresses, or accept the new cluster with `countersign subscriptions reset {}`",
            observed.cluster_id.unwrap_or_default(),
            member.consumer.id
        ))),
    }
}

/// The state of a replay's session. It inherits the subscription's resets, so that both give a dead
/// letter the same identity, but not its losses and truncations.
async fn replay_state(member: &Member, observed: TopicIdentity) -> Result<TopicState, AttachError> {
    // An empty report changes nothing, and returns the stored state.
    let report = MemberReport::default();
    let mut state = member.stores.topics.checkpoint(&member.topic, &member.group, &report).await?;

    state.stamp.identity = observed;
    state.recent_loss = None;

    for partition in state.partitions.values_mut() {
        partition.truncated = false;
    }
    Ok(state)
}

/// Resumes *truncated* partitions, whose next offset has left the log, if an administrator has set
/// another offset with the broker's tools. Such a commit lacks the stamp that members give theirs.
async fn adopt_moved_offsets(
    member: &Member,
    store: &dyn TopicStore,
    source: &dyn TopicSource,
    mut state: TopicState,
) -> Result<TopicState, AttachError> {
    let truncated = state
        .partitions
        .iter()
        .filter(|(_, partition)| partition.truncated)
        .map(|(partition, _)| *partition)
        .collect();

    for (partition, offsets) in source.offsets(truncated, Commits::Read).await? {
        let known = state.partitions.entry(partition).or_default();
        if let Some(Commit { offset, stamp: None }) = offsets.commit
            && known.checkpoint != Some(offset)
        {
            store.adopt_offset(&member.topic, partition, offset).await?;
            known.truncated = false;
            known.checkpoint = Some(offset);
        }
    }
    Ok(state)
}
