//! Deletes inbox rows that are no longer needed for deduplication.
//!
//! Invariant: a row is kept until its record has left the topics and no relay may send the event again.

use crate::log::report;
use crate::member::Member;
use crate::membership::Client;
use application_core::inbox::consume::chain;
use application_core::relay::ports::LONGEST_HORIZON;
use library_kafka::Options;
use rdkafka::consumer::Consumer as _;
use std::convert::Infallible;
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::time::{MissedTickBehavior, interval};

const INTERVAL: Duration = Duration::from_mins(5);
/// The most rows that one transaction deletes.
const BATCH_ROWS: u32 = 10_000;

impl Member {
    /// Runs the cleanup periodically until the future is dropped. A replay leaves it to the live consumer.
    pub(crate) async fn clean_up(&self, client: Weak<Client>) -> Infallible {
        let mut turn = interval(INTERVAL);
        turn.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            turn.tick().await;
            if self.replay.is_none()
                && let Some(client) = client.upgrade()
            {
                self.delete_expired(client).await;
            }
        }
    }

    async fn delete_expired(&self, client: Arc<Client>) {
        let topics = [
            Some(self.configuration.topic.clone()),
            self.configuration.dead_letter_topic.clone(),
        ];
        let timeout = self.configuration.connection.timeout;
        let options = self.options.clone();
        let fetch = move || {
            let topics: Vec<_> = topics.iter().flatten().map(String::as_str).collect();
            retention(&client, &topics, &options, timeout)
        };
        let kept = match tokio::task::spawn_blocking(fetch).await {
            Ok(Ok(Some(kept))) => kept,
            // Unlimited topic retention needs unlimited deduplication.
            Ok(Ok(None)) | Err(_) => return,
            Ok(Err(reason)) => {
                report!(
                    self.status,
                    warn,
                    "INBOX_KEEPS_ALL",
                    reason,
                    "inbox cleanup skipped; the inbox table grows until this is fixed"
                );
                return;
            }
        };
        let age = kept.saturating_add(LONGEST_HORIZON);
        loop {
            match self.inbox.forget(age, BATCH_ROWS).await {
                Ok(forgotten) if forgotten == u64::from(BATCH_ROWS) => {}
                Ok(_) => return,
                Err(error) => {
                    let reason = chain(&error);
                    report!(
                        self.status,
                        warn,
                        "INBOX_KEEPS_ALL",
                        reason,
                        "inbox cleanup skipped; the inbox table grows until this is fixed"
                    );
                    return;
                }
            }
        }
    }
}

/// How long the topics keep their records; `None` when one keeps them for ever.
fn retention(
    client: &Client,
    topics: &[&str],
    options: &Options,
    within: Duration,
) -> Result<Option<Duration>, String> {
    let mut longest = Duration::ZERO;
    for name in topics {
        let topic = options.inspect_settings(client.client(), name, within);
        let topic = topic.map_err(|failure| failure.to_string())?;
        // Without `delete`, `retention.ms` does not apply.
        if topic
            .settings
            .get("cleanup.policy")
            .is_some_and(|policy| !policy.contains("delete"))
        {
            return Ok(None);
        }
        let millis = topic.settings.get("retention.ms");
        let millis: i64 = millis
            .and_then(|millis| millis.parse().ok())
            .ok_or_else(|| {
                format!(
                    "topic {name} does not report retention.ms; \
                 declare its value in the configuration"
                )
            })?;
        let Ok(millis) = u64::try_from(millis) else {
            return Ok(None);
        };
        longest = longest.max(Duration::from_millis(millis));
    }
    Ok(Some(longest))
}
