//! Warns before Kafka's retention deletes records that a paused subscription has not read.

use crate::configuration::ClientSettings;
use crate::membership::Client;
use application_core::clock::Timer as _;
use domain_core::severity::code;
use library_consumer::member::Member;
use library_consumer::session::Session;
use library_consumer::sync::lock;
use library_consumer::time::Sleep;
use rdkafka::consumer::Consumer as _;
use rdkafka::topic_partition_list::{Offset, TopicPartitionList};
use std::collections::BTreeMap;
use std::sync::Weak;
use std::time::{Duration, UNIX_EPOCH};

const CHECK_INTERVAL: Duration = Duration::from_mins(5);
/// The delay after a failed check, which leaves the last result in place.
const RETRY_DELAY: Duration = Duration::from_secs(5);

/// Offsets by partition.
type Offsets = BTreeMap<i32, i64>;

/// Checks a paused session periodically until the future is dropped. It checks every partition, so
/// that all members (the subscription's processes) come to the same result.
pub(crate) async fn watch(
    member: &Member,
    settings: &ClientSettings,
    client: Weak<Client>,
    session: &Session,
) -> ! {
    if !session.is_paused {
        std::future::pending::<!>().await;
    }

    loop {
        // A checkpoint is the offset, saved in the database, at which the subscription resumes.
        let partitions = lock(&session.state).partitions.clone().into_iter();
        let positions: Offsets = partitions
            .filter_map(|(partition, state)| Some((partition, state.checkpoint?)))
            .collect();

        let (client, settings) = (client.clone(), settings.clone());
        let check = move || expiring(&*client.upgrade()?, &settings, &positions);
        let Ok(Some(partitions)) = tokio::task::spawn_blocking(check).await else {
            Sleep.sleep(RETRY_DELAY).await;
            continue;
        };

        // Without an expiring partition there is no detail, which closes the incident. It is noted
        // after every check, because a note can be lost.
        let detail = partitions.first().map(|first| {
            format!(
                "unread records have used over half of the retention of topic {}, \
                 in partition {first} and {} others",
                member.topic,
                partitions.len() - 1
            )
        });
        member.note_incident(code::PAUSE_NEARS_RETENTION, detail.as_deref()).await;
        Sleep.sleep(CHECK_INTERVAL).await;
    }
}

/// The partitions whose next record is older than half of `retention.ms`, or in the older half
/// of a log that `retention.bytes` may be shortening. `None` if the brokers did not answer.
fn expiring(client: &Client, settings: &ClientSettings, positions: &Offsets) -> Option<Vec<i32>> {
    let topic = &*client.context().shared.topic;
    let timeout = settings.connection.timeout;
    let topic_settings =
        settings.options.inspect_settings(client.client(), topic, timeout).ok()?.settings;
    let deletes =
        topic_settings.get("cleanup.policy").is_none_or(|policy| policy.contains("delete"));
    // A negative limit means that there is none.
    let retention_limit = |name: &str| {
        topic_settings.get(name)?.parse::<i64>().ok().filter(|limit| deletes && *limit >= 0)
    };

    // A partition without a record after the given time is left out.
    let offsets_at = |at: Offset| -> Option<Offsets> {
        let mut request = TopicPartitionList::new();
        for partition in positions.keys() {
            request.add_partition_offset(topic, *partition, at).ok()?;
        }

        let mut offsets = Offsets::new();
        for found in client.offsets_for_times(request, timeout).ok()?.elements() {
            found.error().ok()?;
            if let Offset::Offset(offset) = found.offset() {
                offsets.insert(found.partition(), offset);
            }
        }
        Some(offsets)
    };

    let starts = offsets_at(Offset::Beginning)?;
    let ends = offsets_at(Offset::End)?;
    let now = i64::try_from(UNIX_EPOCH.elapsed().ok()?.as_millis()).ok()?;
    // The first record of each partition that is younger than half of `retention.ms`.
    let first_young = match retention_limit("retention.ms") {
        Some(millis) => offsets_at(Offset::Offset((now - millis / 2).max(0)))?,
        None => starts.clone(),
    };

    let mut expiring = Vec::new();
    for (partition, next) in positions {
        let start = *starts.get(partition)?;
        let end = *ends.get(partition)?;
        let is_shortened = start > 0 && retention_limit("retention.bytes").is_some();
        let is_old = next < first_young.get(partition).unwrap_or(&end);
        let is_in_older_half = *next < start.midpoint(end);
        if is_old || (is_shortened && is_in_older_half) {
            expiring.push(*partition);
        }
    }
    Some(expiring)
}
