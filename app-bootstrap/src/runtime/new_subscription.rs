//! Refuses a new subscription that would apply events a second time: one that may be a new name for
//! another, and one that would get the events of other shards.
//!
//! Invariant: a name that the database has is never refused.

use crate::config::{Profile, Subscription};
use application_core::health::{About, Finding};
use domain_core::severity::code;
use outbound_persistence_postgres::PostgresStore;

#[derive(Debug, thiserror::Error)]
enum Refusal {
    #[error(
        "subscription {name} is new, and the database has the subscription {former} of the same \
         contracts, which this profile lacks. If you have renamed it, set start = \"group:{group}\", \
         or every event is applied again (runbooks/SUBSCRIPTION_UNSERVED.md). If {name} is one more \
         subscriber, set start = \"earliest\""
    )]
    MayBeRenamed { name: String, former: String, group: String },
    #[error("subscription {0} {SPANS_SHARDS}")]
    SpansShards(String),
}

const SPANS_SHARDS: &str = "reads a shared topic, so it gets the events of every shard, and not only \
    those of this database. If you mean that, set shards = \"all\" in it. Otherwise give each shard \
    its own topic (docs/guides/sharding.md)";

/// Fails with the reason and the remedy if the subscription must not start.
pub(crate) async fn admit(
    profile: &Profile,
    store: &PostgresStore,
    subscription: &Subscription,
) -> anyhow::Result<()> {
    let name = subscription.consumer.to_string();
    if store.is_known_subscription(&name).await? {
        return Ok(());
    }
    if spans_shards_unasked(profile, subscription) {
        anyhow::bail!(Refusal::SpansShards(name));
    }
    if subscription.start.is_some() {
        return Ok(());
    }

    let configured = Vec::from_iter(profile.subscriptions.iter().map(|one| one.consumer.as_str()));
    let Subscription { topic, contracts, .. } = subscription;
    match store.unconfigured_subscription(topic, contracts, &configured).await? {
        Some((former, group)) => Err(Refusal::MayBeRenamed { name, former, group }.into()),
        None => Ok(()),
    }
}

/// A ticket for each subscription that gets other shards' events without having asked for them.
pub(crate) fn shard_findings(profile: &Profile) -> Vec<Finding> {
    let unasked = profile.subscriptions.iter().filter(|one| spans_shards_unasked(profile, one));
    let finding = |subscription: &Subscription| Finding {
        code: code::SUBSCRIPTION_SPANS_SHARDS,
        about: About::Subscription(subscription.consumer.to_string()),
        stops: &[],
        text: format!("it {SPANS_SHARDS}"),
    };
    unasked.map(finding).collect()
}

fn spans_shards_unasked(profile: &Profile, subscription: &Subscription) -> bool {
    !subscription.is_external
        && !subscription.wants_all_shards
        && profile.shares_topic(&subscription.destination)
}
