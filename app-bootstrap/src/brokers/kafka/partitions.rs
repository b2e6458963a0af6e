//! Decides whether `contracts publish` starts to use the partitions that were added to a topic.
//! That moves most keys, so a lagging consumer could read a key's new events before its old ones.
//! The *handover* prevents this for the consumer groups that the profile lists: delivery waits
//! until they have read the old partitions.
//!
//! A destination's *bound* partitions are those that the database has stored for it, and uses.
//!
//! Invariant: a destination that has sent events keeps its partitions until an operator says so.

use super::login::connection;
use crate::config::Profile;
use anyhow::Context as _;
use application_core::debezium::ports::cdc::CdcStore as _;
use domain_core::cdc::ConnectorRole;
use futures_util::{StreamExt as _, stream};
use inbound_messaging_kafka::Inspector;
use outbound_persistence_postgres::{Destination, PostgresStore};
use std::collections::BTreeMap;

/// How many groups' offsets are read at once.
const CONCURRENT_GROUPS: usize = 8;

/// What a publication does with the added partitions of a topic in use.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum AddedPartitions {
    /// Keeps the partition count that is stored.
    Unused,
    /// Refuses while a group lags for which the handover would not wait.
    UsedUnlessLagging,
    /// Uses them without checking any group.
    Used,
}

#[derive(Debug, thiserror::Error)]
#[error(
    "nothing was published, because these consumer groups have unread records in topic {topic}, and could read a \
     key's new events before its old ones: {}. Add them to destinations.{destination}.consumer-groups, so that \
     delivery waits for them, or pass --ignore-lagging-groups",
    groups.join(", ")
)]
struct LaggingGroups {
    destination: String,
    topic: String,
    groups: Vec<String>,
}

/// The notice for a destination that does not use all partitions of its topic.
pub(crate) fn unused_notice(bound: i32, actual: i32, topic: &str) -> String {
    format!(
        "events go to only {bound} of the {actual} partitions of topic {topic}, which keeps each key's order. Other \
         producers now place the same keys differently. To use all partitions, run \
         `countersign contracts publish --use-added-partitions`"
    )
}

/// Replaces the topics' partition `counts` by those to publish, and returns a notice for each that it
/// lowers. `listed` has the groups for which a handover waits.
pub(crate) async fn decide(
    profile: &Profile,
    store: &PostgresStore,
    counts: &mut BTreeMap<String, i32>,
    listed: &BTreeMap<String, Vec<String>>,
    added: AddedPartitions,
) -> anyhow::Result<Vec<String>> {
    // A Debezium connector partitions by the topic's actual count, whatever is published.
    let connector = store.connector(ConnectorRole::Production).await?;
    if added == AddedPartitions::Used || connector.is_some_and(|connector| connector.active) {
        return Ok(Vec::new());
    }

    let in_use = store.destinations_in_use().await?;
    let mut notices = Vec::new();
    for bound in store.destinations().await? {
        let Destination { name, topic, .. } = &bound;
        let keeps_topic =
            profile.destinations.iter().any(|new| new.id.as_str() == name && new.topic == *topic);

        // Only a destination that has sent events to this same topic has an order to lose.
        let grown = counts.get_mut(name).filter(|count| **count > bound.partitions);
        let Some(count) = grown.filter(|_| keeps_topic && in_use.contains(name)) else {
            continue;
        };

        if added == AddedPartitions::Unused {
            notices.push(unused_notice(bound.partitions, *count, topic));
            *count = bound.partitions;
            continue;
        }

        let groups = lagging_groups(profile, &bound, &listed[name]).await.context(
            "nothing was published, because the consumer groups cannot be listed; to go on without \
             that check, pass --ignore-lagging-groups",
        )?;
        if !groups.is_empty() {
            let Destination { name: destination, topic, .. } = bound;
            return Err(LaggingGroups { destination, topic, groups }.into());
        }
    }
    Ok(notices)
}

/// The unlisted groups that consume the topic, and have not read all of its bound partitions.
async fn lagging_groups(
    profile: &Profile,
    bound: &Destination,
    listed: &[String],
) -> anyhow::Result<Vec<String>> {
    let login = connection(profile, &profile.relay_login())?;
    let inspector =
        |group: &str| Inspector::new(&login, &bound.topic, group).map_err(anyhow::Error::msg);

    // Listing the groups needs no group of its own. A replay's group stops at the end of its range,
    // so its lag does not matter.
    let mut groups = inspector("")?.groups().await.map_err(anyhow::Error::msg)?;
    groups.retain(|group| !listed.contains(group) && !group.contains(".replay."));
    groups.sort();

    let checks = groups.into_iter().map(async |group| {
        let offsets = inspector(&group)?.offsets((0..bound.partitions).collect()).await;
        let offsets = offsets.map_err(anyhow::Error::msg)?;
        let consumes = offsets.values().any(|partition| partition.commit.is_some());
        let lags = offsets.values().any(|partition| {
            let committed = partition.commit.as_ref().map_or(0, |commit| commit.offset);
            committed.max(partition.start) < partition.end
        });
        anyhow::Ok((consumes && lags).then_some(group))
    });

    let checked: Vec<_> = stream::iter(checks).buffered(CONCURRENT_GROUPS).collect().await;
    checked.into_iter().filter_map(Result::transpose).collect()
}
