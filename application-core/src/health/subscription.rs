//! Derives a subscription's findings, such as a pause or many failing keys, from the store for
//! `status` and metrics.
//!
//! Invariant: none affects readiness, so a failing receiver restarts no process.

use super::{About, Finding};
use crate::inbox::ports::{DeadLetterTotal, NO_WORKER, StallKind};
use domain_core::severity::code;
use serde::Deserialize;

/// Fewer failing keys are poison messages rather than a failing receiver.
const MANY_KEYS: u64 = 10;
/// A single record is reported once it has been retried for this long.
const LONG_RETRY_SECONDS: u64 = 3_600;
/// A failure is widespread with one stuck record for this many applied ones: a quarter of all.
const APPLIED_PER_STUCK_RECORD: u64 = 3;

/// The store's measurements of a subscription's failures, which `R__05_inbox_health.sql`
/// defines.
#[derive(Debug, Clone, Deserialize)]
pub struct SubscriptionHealth {
    /// The subscription's name.
    pub name: String,
    /// Its held records, including released ones and those of its replays.
    pub held: u64,
    /// The time since the first failure of any record that is still held or retrying.
    pub oldest_failure_seconds: Option<u64>,
    /// How long it has been paused.
    pub paused_seconds: Option<u64>,
    /// Its contracts that have no running worker.
    #[serde(default)]
    pub missing_workers: Vec<MissingWorker>,
    /// Its dead letters, if it has any.
    pub dead_letters: Option<DeadLetterTotal>,
    /// The keys that have been failing for at least 5 and 15 minutes.
    keys_failing_5m: u64,
    keys_failing_15m: u64,
    /// The failing keys whose record is held.
    #[serde(default)]
    keys_held: u64,
    longest_retry_seconds: u64,
    /// The records that handlers have postponed for longer than the whole retry schedule.
    #[serde(default)]
    postponed_too_long: u64,
    #[serde(default)]
    rejections: Rejections,
    /// The recently stored records of the failing keys.
    recent_failing: u64,
    /// The recently applied records, counted only until it exceeds three times `recent_failing`.
    recent_applied: u64,
    /// The kinds of stall that its members have reported in the last minute; `None` from one that
    /// is not stalled.
    stalls: Vec<Option<StallKind>>,
    /// The partitions with unread records, while a process serves them.
    #[serde(default)]
    pub(super) unread: Vec<UnreadRange>,
    incidents: Vec<Incident>,
}

/// A contract for which no running worker has a handler.
#[derive(Debug, Clone, Deserialize)]
pub struct MissingWorker {
    /// The contract, or `*` for all.
    pub contract: String,
    /// Since when it has had none, in microseconds since the Unix epoch.
    pub since_micros: i64,
    /// The time since then.
    pub seconds: u64,
}

/// The events of the last 15 minutes.
#[derive(Debug, Clone, Copy, Default, Deserialize)]
struct Rejections {
    /// Those that were dead-lettered because their handlers gave them up.
    rejected: u64,
    /// Those that were applied, counted only until they exceed three times as many.
    applied: u64,
}

/// The offsets of a partition that a subscription has not finished.
#[derive(Debug, Clone, Copy, Deserialize)]
pub(super) struct UnreadRange {
    pub(super) partition: i32,
    pub(super) next: i64,
    pub(super) end: i64,
    /// Whether it has records from before the subscription was created.
    pub(super) is_initial: bool,
}

/// A problem that a member has recorded, and that does not stall the subscription.
#[derive(Debug, Clone, Deserialize)]
struct Incident {
    code: String,
    detail: String,
    occurrences: u64,
}

impl SubscriptionHealth {
    /// Its findings, except for held records and stalls.
    pub fn findings(&self) -> Vec<Finding> {
        let delivery = match self.paused_seconds {
            Some(_) => Some(self.pause()),
            None => self.failures(),
        };

        let incidents = self.incidents.iter().filter_map(|incident| self.incident(incident));
        let finding = |(code, text)| Finding {
            code,
            about: About::Subscription(self.name.clone()),
            stops: &[],
            text,
        };
        delivery.into_iter().chain(incidents).map(finding).collect()
    }

    /// Whether some of its failing keys continue only after an operator's retry.
    pub(crate) fn has_held_keys(&self) -> bool {
        self.keys_held > 0
    }

    /// The topic of its latest dead letter, if that is known.
    pub(crate) fn dead_letter_topic(&self) -> Option<&str> {
        self.dead_letters.as_ref()?.latest.topic.as_deref()
    }

    /// The dead-letter topic in a sentence.
    fn dead_letter_place(&self) -> String {
        match self.dead_letter_topic() {
            Some(topic) => format!("the dead-letter topic {topic}"),
            None => "the dead-letter topic".to_owned(),
        }
    }

    /// Whether a member reports why it makes no progress.
    pub(super) fn is_stalled(&self) -> bool {
        self.stalls.iter().any(Option::is_some)
    }

    /// The code and text for a paused subscription. A member confirms the pause as its stall.
    fn pause(&self) -> (&'static str, String) {
        let is_confirmed = self.stalls.iter().all(|kind| *kind == Some(StallKind::Paused));
        let fact = if is_confirmed {
            "an operator has paused this subscription"
        } else {
            "the pause is pending: a process is finishing its requests"
        };
        let text = format!("{fact}. Unread records wait at the broker, under its retention rules");
        (code::SUBSCRIPTION_PAUSED, text)
    }

    /// The code and text for keys that keep failing, if they are many or have failed for long.
    fn failures(&self) -> Option<(&'static str, String)> {
        // A subscription that is stalled, or not served by any member, has its own finding. Waiting
        // for another producer's open transaction does not count as a stall here.
        let mut stalls = self.stalls.iter().flatten();
        if self.stalls.is_empty() || stalls.any(|kind| *kind != StallKind::OpenTransaction) {
            return None;
        }

        let Rejections { rejected, applied } = self.rejections;
        if rejected >= MANY_KEYS && rejected * APPLIED_PER_STUCK_RECORD >= applied {
            let text = format!(
                "handlers have rejected {rejected} events in 15 minutes, while {applied} were applied. \
                 They are in {}, so fix the cause and then replay it",
                self.dead_letter_place()
            );
            return Some((code::SUBSCRIPTION_FAILING, text));
        }

        let is_widespread = self.recent_failing > 0
            && self.recent_failing * APPLIED_PER_STUCK_RECORD >= self.recent_applied;
        let (code, fact) = if self.keys_failing_15m >= MANY_KEYS && is_widespread {
            let fact = format!(
                "{} keys have been failing for over 15 minutes, and {} recent records are stuck while {} were applied",
                self.keys_failing_15m, self.recent_failing, self.recent_applied
            );
            (code::SUBSCRIPTION_FAILING, fact)
        } else if self.keys_failing_5m >= MANY_KEYS {
            let keys = self.keys_failing_5m;
            (code::DELIVERY_RETRIED, format!("{keys} keys have been failing for over 5 minutes"))
        } else if self.longest_retry_seconds >= LONG_RETRY_SECONDS {
            (code::DELIVERY_RETRIED, "a record has been retried for over an hour".to_owned())
        } else if self.postponed_too_long > 0 {
            let fact = format!(
                "records that handlers have postponed for longer than the whole retry schedule: {}",
                self.postponed_too_long
            );
            (code::DELIVERY_RETRIED, fact)
        } else {
            return None;
        };

        let effect = if code == code::SUBSCRIPTION_FAILING && self.has_held_keys() {
            "Held records wait for an operator, so fix the receiver and then run `countersign inbox retry --all`"
        } else {
            "Retries continue, and later records with the same keys wait"
        };
        Some((code, format!("{fact}. {effect}")))
    }

    /// The code and text for an incident; `None` if its code is unknown, or if it does not apply in
    /// the subscription's current state.
    fn incident(&self, incident: &Incident) -> Option<(&'static str, String)> {
        let Incident { code, detail, occurrences } = incident;
        Some(match code.as_str() {
            code::DEAD_LETTER => (
                code::DEAD_LETTER,
                format!(
                    "records sent to {}: {occurrences}, the latest for {detail}. Fix the cause and replay \
                     that topic. This is reported until an hour after the last one",
                    self.dead_letter_place()
                ),
            ),
            code::INBOX_KEEPS_ALL => (
                code::INBOX_KEEPS_ALL,
                format!("inbox cleanup fails, so the table grows: {detail}"),
            ),
            code::NOTHING_MATCHED => (
                code::NOTHING_MATCHED,
                format!("{detail}. If one of those was meant, correct `contracts` or `types`"),
            ),
            code::WORKER_MISSING if self.paused_seconds.is_none() && !self.is_stalled() => (
                code::WORKER_MISSING,
                format!("{NO_WORKER} {detail}, so new events would wait. Start one"),
            ),
            code::SLOW_KEY if self.paused_seconds.is_none() => (
                code::SLOW_KEY,
                format!("{detail}. Speed up the receiver for that key, or raise `consumer-memory`"),
            ),
            code::PAUSE_NEARS_RETENTION if self.paused_seconds.is_some() => (
                code::PAUSE_NEARS_RETENTION,
                format!("{detail}. Unpause the subscription, or raise the topic's retention"),
            ),
            _ => return None,
        })
    }
}
