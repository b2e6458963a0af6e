//! Before a destination first writes to a topic, samples its records and warns of another format,
//! key or partitioner.

use super::login;
use crate::config::Profile;
use application_core::history::ports::topic_reader::TopicReadError;
use application_core::history::reconcile::sample_topic;
use outbound_messaging_kafka::KafkaTopicReader;
use outbound_persistence_postgres::PostgresStore;

/// Returns each warning with its topic. Other checks report an unusable database, login or topic.
pub(crate) async fn warnings(profile: &Profile, store: &PostgresStore) -> Vec<(String, String)> {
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
            Ok(found) => warnings.extend(found.into_iter().map(|text| (topic.clone(), text))),
            Err(error) => {
                warnings.push((
                    topic.clone(),
                    format!("the check of its format, keys and partitioner was skipped: {error}"),
                ));
                if matches!(error, TopicReadError::Unavailable { .. }) {
                    break;
                }
            }
        }
    }
    warnings
}
