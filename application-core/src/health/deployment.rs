//! Findings that no single process can report, because they concern the whole deployment.
//!
//! A finding's `stops` lists the roles of a process that it makes unready, and is empty for these.

use super::{About, Finding};
use domain_core::severity::code;
use std::time::Duration;

impl Finding {
    /// The advice for a problem whose cause a limited role may not see.
    pub(crate) const HIDDEN_CAUSE: &str =
        "The cause is outside your roles; ask an operator whose roles have no limits";

    /// An event of a limited role waits because of a problem that the role may not see.
    pub(crate) fn own_event_delayed(about: About, age: Duration) -> Self {
        Self {
            code: code::BACKLOG_AGE,
            about,
            stops: &[],
            text: format!(
                "an event has been pending for {} s. {}",
                age.as_secs(),
                Self::HIDDEN_CAUSE
            ),
        }
    }

    /// Events of a role that is limited to some tenants are not in their topic.
    pub(crate) fn own_events_missing(about: About, events: u64) -> Self {
        Self {
            code: code::EVENTS_MISSING,
            about,
            stops: &[],
            text: format!(
                "missing events: {events}. They were committed but are not in the topic. An operator whose roles \
                 cover all tenants can list and resend them"
            ),
        }
    }

    /// No relay is live.
    pub(crate) fn no_relay(unresolved: u64) -> Self {
        Self {
            code: code::DOWN,
            about: About::Whole("relays"),
            stops: &[],
            text: format!(
                "no relay is connected to this database, so no event is published or reconciled. Appended events wait \
                 in the outbox; unresolved events: {unresolved}"
            ),
        }
    }

    /// These relays renew their leases but do not save their findings, so they cannot report this
    /// stall themselves.
    pub(crate) fn report_stalled(relays: &[&str]) -> Self {
        Self {
            code: code::JOB_STALLED,
            about: About::Whole("status report"),
            stops: &[],
            text: format!(
                "the findings of these relays are out of date, so their problems may not be shown: {}. Run \
                 `countersign describe` on their hosts to see the last error",
                relays.join(", ")
            ),
        }
    }

    /// Reconciliation has not yet compared a topic with the outbox after a sign of a loss.
    pub(crate) fn verification_pending(about: About, error: Option<&str>) -> Self {
        let progress = match error {
            Some(error) => format!(
                "The last attempt failed, and is retried: {error}. To accept the risk instead, run \
                 `countersign reconciliation acknowledge --destination {about}`"
            ),
            None => "A relay is comparing the topic with the outbox".to_owned(),
        };

        Self {
            code: code::VERIFICATION_PENDING,
            about,
            stops: &[],
            text: format!(
                "the topic was replaced, was misconfigured or lost records, or the database was restarted or restored, \
                 so events may be missing. {progress}"
            ),
        }
    }

    /// Events are overdue, and a relay of their destination does not report its findings.
    pub(crate) fn unexplained_backlog(about: About, seconds: u64) -> Self {
        Self {
            code: code::BACKLOG_AGE,
            about,
            stops: &[],
            text: format!(
                "an event has been pending for {seconds} s. A relay of this destination is embedded or of an earlier \
                 release, and does not report its findings; check its log"
            ),
        }
    }

    /// No relay sends to a paused destination, so none reports that its topic is missing.
    pub(crate) fn topic_unseen(about: About, topic: &str, seconds: u64) -> Self {
        Self {
            code: code::DESTINATION_MISSING,
            about,
            stops: &[],
            text: format!("no relay has found topic {topic} for {seconds} s"),
        }
    }

    /// No process has reported for a subscription for a minute.
    pub(crate) fn subscription_inactive(name: &str, reason: Option<&str>) -> Self {
        let reason = reason.map_or_else(String::new, |reason| format!(". Last report: {reason}"));
        Self {
            code: code::SUBSCRIPTION_UNSERVED,
            about: About::Subscription(name.to_owned()),
            stops: &[],
            text: format!(
                "no process reads its topic, so it receives no events and its lag is unknown{reason}"
            ),
        }
    }

    /// The store has an unresolved suspicion that CDC has missed events.
    pub fn cdc_gap() -> Self {
        Self {
            code: code::DATA_GAP_SUSPECTED,
            about: About::Whole("outbox"),
            stops: &[],
            text: "the CDC connector may have missed events, which are not counted below; \
                   run `countersign cdc verify`"
                .to_owned(),
        }
    }

    /// A part of the status cannot be read, so its problems are unknown.
    pub(crate) fn unreadable(part: &'static str, reason: &str) -> Self {
        Self {
            code: code::STORE_REFUSED,
            about: About::Whole(part),
            stops: &[],
            text: format!("cannot read the {part}, so their problems are not shown: {reason}"),
        }
    }
}
