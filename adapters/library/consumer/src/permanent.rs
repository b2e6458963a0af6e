//! The settings that become permanent when a subscription first reads a topic: its first offsets,
//! the rule that gives other producers' records an event id, and whether Avro unions are unwrapped.
//!
//! Invariant: the first offsets are resolved once. They are saved in the database and also
//! committed to the source, so that after a database restore the commits still show that the
//! subscription had started.

use crate::attach_error::AttachError;
use crate::checkpoints::checkpointed_stamp;
use crate::member::Member;
use crate::source::{Commits, SourceError, TopicSource};
use crate::start::Start;
use application_core::inbox::ports::TopicStore;
use application_core::inbox::ports::{IGNORES_ID_HEADER, StartState};
use application_core::store::StoreError;
use domain_core::topic::{LogTopic, OffsetStamp, TopicIdentity};

const ID_HEADER_CHANGED: &str = "the subscription's `id-header` cannot change back from \"ignore\", because records would \
                                 get the ids of earlier ones; restore it, or use a new subscription name";
const UNIONS_CHANGED: &str = "the subscription's `unions` cannot change back from \"unwrap\", because redelivered records \
                              would get other bodies; restore it, or use a new subscription name";

/// Stores the first offsets of a subscription that has none.
pub(crate) async fn start_if_new(
    member: &Member,
    source: &dyn TopicSource,
    identity: &TopicIdentity,
    partitions: i32,
) -> Result<(), AttachError> {
    let topic = &member.topic;
    // `earliest` needs no stored offsets, because a partition without one starts at its beginning.
    let state = match member.start {
        Start::Earliest => StartState::Started,
        _ => member.stores.checkpoints.start_state(topic).await?,
    };
    if state == StartState::Started {
        return Ok(());
    }

    let first = match (state, &member.start) {
        (StartState::TopicWasMissing, Start::Latest) => (0..partitions).map(|_| 0).collect(),
        (_, start) => source.resolve_start(start, partitions).await?,
    };

    // This is false if another member has created the subscription first.
    if member.stores.checkpoints.start_at(topic, &member.group, identity, &first).await? {
        let stamp = checkpointed_stamp(&OffsetStamp { identity: identity.clone(), revision: 0 });
        // The source may refuse this if a replica has joined the group meanwhile.
        // Members commit their checkpoints too.
        source.commit_start(&first, &stamp).await?;
    }
    Ok(())
}

/// Stores the topic's end offsets when a new subscription finds it. Until the subscription has
/// reached them, its lag is not reported as a problem.
pub(crate) async fn save_initial_ends(
    member: &Member,
    store: &dyn TopicStore,
    source: &dyn TopicSource,
    partitions: i32,
) -> Result<(), AttachError> {
    if !store.lacks_initial_ends(&member.topic).await? {
        return Ok(());
    }

    let offsets = source.offsets((0..partitions).collect(), Commits::Omit).await?;
    let end = |partition| offsets.get(&partition).map_or(0, |offsets| offsets.end);
    let ends: Vec<_> = (0..partitions).map(end).collect();
    Ok(store.save_initial_ends(&member.topic, &ends).await?)
}

/// Makes `latest` include the first records of a topic that does not exist yet.
pub(crate) async fn record_missing_topic(
    member: &Member,
    error: &SourceError,
) -> Result<(), StoreError> {
    if member.start != Start::Latest || member.replay.is_some() {
        return Ok(());
    }
    let store = &member.stores.checkpoints;
    let topic = &member.topic;
    if store.start_state(topic).await? == StartState::New
        && matches!(error, SourceError::Missing { .. })
    {
        store.record_missing_topic(topic).await?;
    }
    Ok(())
}

/// Whether an id rule has given a record its id.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum IdRuleUse {
    NotYet,
    /// The rule becomes permanent.
    Used,
}

/// Stores the member's id rule unless another one has been used, and fails if the two differ,
/// because applied records would get new ids.
pub(crate) async fn pin_id_rule(member: &Member, usage: IdRuleUse) -> Result<(), StoreError> {
    let Some(rule) = member.subscription.id_rule() else {
        return Ok(());
    };

    let is_used = usage == IdRuleUse::Used;
    match member.stores.checkpoints.pin_id_rule(&member.topic, &rule, is_used).await? {
        // The stored rule has this suffix if the subscription ignores the records' id header.
        Some(stored) if stored.strip_suffix(IGNORES_ID_HEADER) == Some(&rule) => {
            Err(refused(ID_HEADER_CHANGED.to_owned()))
        }
        Some(stored) if stored != rule => Err(refused(format!(
            "the subscription's `id` cannot change from \"{stored}\" to \"{rule}\", because applied records would be applied again; restore it, or use a new subscription name"
        ))),
        _ => Ok(()),
    }
}

/// Refuses to wrap the records of a union once the subscription has unwrapped them.
pub(crate) async fn pin_union_format(member: &Member) -> Result<(), StoreError> {
    let unwraps = member.subscription.unwraps_unions();
    // A log in PostgreSQL has only JSON, so the setting does not apply to it. The store answers
    // whether the subscription has ever unwrapped unions.
    if LogTopic::parse(&member.topic).is_none()
        && member.stores.checkpoints.pin_union_format(unwraps).await?
        && !unwraps
    {
        return Err(refused(UNIONS_CHANGED.to_owned()));
    }
    Ok(())
}

/// An error that ends the consumer. It is not `unready`, which would blame an incomplete setup.
fn refused(what: String) -> StoreError {
    StoreError::Refused { what, unready: false }
}
