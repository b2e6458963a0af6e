//! Deletes inbox rows that are no longer needed for deduplication.
//!
//! Invariant: a row is kept until its record has left the topics and no relay may send the event
//! again.

use crate::checkpoints::store_of;
use crate::log::report;
use crate::member::Member;
use crate::membership::Client;
use application_core::inbox::consume::chain;
use application_core::relay::ports::LONGEST_HORIZON;
use domain_core::severity::code;
use library_kafka::Options;
use rdkafka::consumer::Consumer as _;
use std::convert::Infallible;
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::time::{MissedTickBehavior, interval};

const INTERVAL: Duration = Duration::from_mins(5);
/// The delay after a first failure. It doubles up to the interval.
const RETRY: Duration = Duration::from_secs(5);
/// The most rows that one transaction deletes.
const BATCH_ROWS: u32 = 10_000;

impl Member {
    /// Runs the cleanup periodically until the future is dropped.
    /// A replay leaves it to the live consumer.
    pub(crate) async fn clean_up(&self, client: Weak<Client>) -> Infallible {
        let mut turn = interval(INTERVAL);
        let mut retry = RETRY;
        turn.set_missed_tick_behavior(MissedTickBehavior::Delay);

        loop {
            turn.tick().await;
            let Some(client) = client.upgrade().filter(|_| self.replay.is_none()) else {
                continue;
            };

            let session = &client.context().shared.session;
            if session.is_paused {
                self.check_expiry(Arc::clone(&client), session).await;
            }

            let Err(reason) = self.delete_expired(client).await else {
                self.note_incident(code::INBOX_KEEPS_ALL, None).await;
                retry = RETRY;
                continue;
            };

            if retry == RETRY || retry == INTERVAL {
                report!(
                    self.status,
                    warn,
                    code::INBOX_KEEPS_ALL,
                    reason,
                    "inbox cleanup skipped; the inbox table grows until this is fixed"
                );
            }

            // A single failure needs no operator, and an outage has its own finding.
            if retry > RETRY && self.status.stall_reasons().is_empty() {
                self.note_incident(code::INBOX_KEEPS_ALL, Some(&reason)).await;
            }

            turn.reset_after(retry);
            retry = INTERVAL.min(retry * 2);
        }
    }

    /// Shows a problem in the deployment's status, or clears it.
    /// The next round repeats a note that was lost.
    pub(crate) async fn note_incident(&self, code: &str, detail: Option<&str>) {
        if let Some(store) = store_of(&*self.inbox) {
            let _ = store.note_incident(code, detail).await;
        }
    }

    async fn delete_expired(&self, client: Arc<Client>) -> Result<(), String> {
        let topics =
            [Some(self.configuration.topic.clone()), self.configuration.dead_letter_topic.clone()];
        let timeout = self.configuration.connection.timeout;
        let options = self.options.clone();
        let fetch = move || {
            let topics: Vec<_> = topics.iter().flatten().map(String::as_str).collect();
            retention(&client, &topics, &options, timeout)
        };

        // Unlimited topic retention needs unlimited deduplication.
        let Some(kept) = tokio::task::spawn_blocking(fetch).await.unwrap_or(Ok(None))? else {
            return Ok(());
        };

        let age = kept.saturating_add(LONGEST_HORIZON);
        loop {
            let forgotten = self.inbox.forget(age, BATCH_ROWS).await;
            if forgotten.map_err(|error| chain(&error))? < u64::from(BATCH_ROWS) {
                return Ok(());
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
        let topic = options
            .inspect_settings(client.client(), name, within)
            .map_err(|failure| failure.to_string())?;

        // Without `delete`, `retention.ms` does not apply.
        if topic.settings.get("cleanup.policy").is_some_and(|policy| !policy.contains("delete")) {
            return Ok(None);
        }

        let millis = topic.settings.get("retention.ms");
        let millis: i64 = millis.and_then(|millis| millis.parse().ok()).ok_or_else(|| {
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
