//! Before a destination first writes to a topic, samples its records for another format, key or
//! partitioner. A mismatch is a warning. If the profile leaves that setting at its default, it
//! fails the first *publication*: the run of `contracts publish` that binds the destination to the
//! topic.

use super::login;
use crate::config::{Destination, Profile};
use application_core::history::ports::topic_reader::TopicReadError;
use application_core::history::reconcile::sample_topic;
use outbound_messaging_kafka::KafkaTopicReader;
use outbound_persistence_postgres::PostgresStore;
use std::collections::BTreeMap;

#[derive(Debug, thiserror::Error)]
#[error(
    "nothing was published, because other producers' records differ from what the defaults would send:{}\n\
     To keep a default, write it in the profile",
    String::from_iter(.0.iter().map(|(topic, text)| format!("\n  topic {topic}: {text}")))
)]
// Each topic with the description of its mismatch.
struct UnfitDefaults(Vec<(String, String)>);

struct Warning<'p> {
    destination: &'p Destination,
    text: String,
    /// Whether it is about a setting that the profile leaves at its default.
    is_unfit_default: bool,
}

/// Returns a topic and a text for each warning.
pub(crate) async fn warnings(profile: &Profile, store: &PostgresStore) -> Vec<(String, String)> {
    sample(profile, store).await.into_iter().map(Warning::with_topic).collect()
}

/// Like [`warnings`], before a publication with these partition counts.
///
/// # Errors
/// A default does not fit the topic of a destination that is first bound to it.
pub(crate) async fn check(
    profile: &Profile,
    store: &PostgresStore,
    counts: &BTreeMap<String, i32>,
) -> anyhow::Result<Vec<(String, String)>> {
    let published = store.destinations().await?;
    // `publish --offline` takes no sample and stores one partition. So a stored count of 1 that
    // differs from the topic's shows that this is still the first real publication.
    let is_first_publication = |new: &Destination| {
        !published.iter().any(|old| {
            let is_same_binding = (old.name.as_str(), &old.topic) == (new.id.as_str(), &new.topic);
            let was_published_online = old.partitions > 1 || counts.get(&old.name) == Some(&1);
            is_same_binding && was_published_online
        })
    };

    let warnings = sample(profile, store).await.into_iter();
    let (unfit, others): (Vec<_>, Vec<_>) = warnings
        .partition(|warning| warning.is_unfit_default && is_first_publication(warning.destination));
    if !unfit.is_empty() {
        return Err(UnfitDefaults(unfit.into_iter().map(Warning::with_topic).collect()).into());
    }
    Ok(others.into_iter().map(Warning::with_topic).collect())
}

impl Warning<'_> {
    fn with_topic(self) -> (String, String) {
        (self.destination.topic.clone(), self.text)
    }
}

/// Samples each topic that its destination has not written to yet.
/// Other checks report an unusable database, login or topic.
async fn sample<'p>(profile: &'p Profile, store: &PostgresStore) -> Vec<Warning<'p>> {
    let mut warnings = Vec::new();
    let Ok(connection) = login::connection(profile, &profile.relay_login()) else {
        return warnings;
    };

    let reader = KafkaTopicReader::new(connection);
    let written = store.written_topics().await.unwrap_or_default();

    for destination in &profile.destinations {
        let name = destination.id.as_str();
        let topic = &destination.topic;
        if written.get(name) == Some(topic) {
            continue;
        }

        match sample_topic(
            &reader,
            name,
            topic,
            profile.destination_format(name),
            profile.partitioner(name),
        )
        .await
        {
            Ok(found) => warnings.extend(found.into_iter().map(|mismatch| Warning {
                destination,
                // A mismatch is not clear if at most a tenth of the keys disagree.
                is_unfit_default: mismatch.is_clear && !profile.sets(name, mismatch.setting),
                text: mismatch.text,
            })),
            Err(error) => {
                let text =
                    format!("the check of its format, keys and partitioner was skipped: {error}");
                warnings.push(Warning { destination, text, is_unfit_default: false });
                // The other topics are on the same unavailable brokers.
                if matches!(error, TopicReadError::Unavailable { .. }) {
                    break;
                }
            }
        }
    }
    warnings
}
