//! Deletes inbox rows that are no longer needed for deduplication.
//!
//! Invariant: a row is kept until its record has left the topics and no relay may send the event
//! again.

use crate::log::report;
use crate::member::Member;
use crate::source::TopicSource;
use application_core::inbox::consume::chain;
use application_core::relay::ports::LONGEST_HORIZON;
use domain_core::severity::code;
use std::time::Duration;
use tokio::time::{MissedTickBehavior, interval};

const INTERVAL: Duration = Duration::from_mins(5);
/// The delay after a first failure. It doubles up to the interval.
const RETRY: Duration = Duration::from_secs(5);
/// The most rows that one transaction deletes.
const BATCH_ROWS: u32 = 10_000;

/// Runs the cleanup periodically until the future is dropped.
/// A replay leaves it to the live consumer.
pub(crate) async fn clean_up(member: &Member, source: &dyn TopicSource) -> ! {
    if member.replay.is_some() {
        std::future::pending::<!>().await;
    }

    let mut schedule = interval(INTERVAL);
    let mut retry_delay = RETRY;
    schedule.set_missed_tick_behavior(MissedTickBehavior::Delay);

    loop {
        schedule.tick().await;
        let Err(reason) = delete_expired(member, source).await else {
            // A note without a detail clears the problem from the deployment's status.
            member.note_incident(code::INBOX_KEEPS_ALL, None).await;
            retry_delay = RETRY;
            continue;
        };

        // The failures in between are not logged, because they follow each other quickly.
        let is_first_failure = retry_delay == RETRY;
        if is_first_failure || retry_delay == INTERVAL {
            report!(
                member.status,
                warn,
                code::INBOX_KEEPS_ALL,
                reason,
                "inbox cleanup skipped; the inbox table grows until this is fixed"
            );
        }

        // A single failure needs no operator, and an outage has its own finding.
        if !is_first_failure && member.status.stall_reasons().is_empty() {
            member.note_incident(code::INBOX_KEEPS_ALL, Some(&reason)).await;
        }

        schedule.reset_after(retry_delay);
        retry_delay = INTERVAL.min(retry_delay * 2);
    }
}

/// Deletes, in batches, the rows that are older than the topics' retention plus the longest time
/// for which an event may be sent again.
async fn delete_expired(member: &Member, source: &dyn TopicSource) -> Result<(), String> {
    // Unlimited topic retention needs unlimited deduplication.
    let Some(topic_retention) = source.retention().await.map_err(|error| error.to_string())? else {
        return Ok(());
    };

    let age = topic_retention.saturating_add(LONGEST_HORIZON);
    loop {
        let forgotten = member.stores.inbox.forget(age, BATCH_ROWS).await;
        if forgotten.map_err(|error| chain(&error))? < u64::from(BATCH_ROWS) {
            return Ok(());
        }
    }
}
