//! A condition that operators should know about.

use super::Role;
use crate::advice::QUOTA_ADVICE;
use crate::inbox::ports::{Stall, StallKind};
use domain_core::failure::THROTTLED;
use domain_core::identity::LogicalDestinationId;
use domain_core::severity::code;
use serde::{Serialize, Serializer};
use std::fmt;
use std::time::Duration;

/// A condition that operators should know about.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Finding {
    /// A stable code, which is also the name of its runbook.
    pub code: &'static str,
    /// The affected component.
    pub about: About,
    /// The roles that are not ready while it lasts; empty if it is informational.
    pub stops: &'static [Role],
    /// What is wrong and what to do.
    pub text: String,
}

/// The component that a finding affects.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum About {
    /// A shared component, such as the brokers, the database or the outbox.
    Whole(&'static str),
    /// One destination.
    Destination(LogicalDestinationId),
    /// One subscription, by name. Its topic can hold records of several destinations and tenants.
    Subscription(String),
}

impl About {
    /// The check for database copies that precedes a relay's start.
    pub(crate) const CONSUMER_GROUPS: Self = Self::Whole("consumer groups");
    /// Rows that were inserted into an adopted table while it had no trigger.
    pub(crate) const MISSED_ROWS: Self = Self::Whole("missed rows");
    /// Events that enter the outbox later.
    pub(crate) const SCHEDULED_EVENTS: Self = Self::Whole("scheduled events");
    /// New tables that a former connector would have read.
    pub(crate) const UNADOPTED_TABLES: Self = Self::Whole("unadopted tables");
}

impl Finding {
    /// The relay waits for the first result of the check for database copies.
    pub fn relay_starting() -> Self {
        Self {
            code: code::RELAY_STARTING,
            about: About::CONSUMER_GROUPS,
            stops: &[Role::Relay],
            text: "the relay starts once the groups show that this database is not a copy"
                .to_owned(),
        }
    }

    /// A broker quota slows a client down without making it unready.
    pub fn throttled(about: About, delay: Duration) -> Self {
        Self {
            code: THROTTLED,
            about,
            stops: &[],
            text: format!("a broker quota delays requests by up to {delay:.1?}. {QUOTA_ADVICE}"),
        }
    }

    /// Due events are not entering the outbox.
    pub(crate) fn schedule_stalled(reason: &str) -> Self {
        Self {
            code: code::DELIVERY_STALLED,
            about: About::SCHEDULED_EVENTS,
            stops: &[],
            text: format!("{reason}; see `countersign scheduled list`"),
        }
    }

    /// Events have failed and need an operator.
    pub(crate) fn failed_events(events: u64) -> Self {
        Self {
            code: code::TROUBLE,
            about: About::Whole("outbox"),
            stops: &[],
            text: format!(
                "failed events: {events}. They may block later events of the same aggregate until an operator resolves them; \
                 other aggregates are unaffected. List them with `countersign events list`"
            ),
        }
    }

    /// Some or all partitions of a subscription are stalled.
    pub fn subscription_stalled(name: &str, reasons: &[String]) -> Self {
        Self {
            code: code::CONSUMER_WAITS,
            about: About::Subscription(name.to_owned()),
            stops: &[Role::Consumer],
            text: reasons.join("; "),
        }
    }

    /// A subscription makes no progress and reports no error.
    /// A restart may not help, so it stays ready.
    pub fn subscription_without_progress(name: &str, stall: Stall) -> Self {
        Self {
            code: Self::stall_code(&[stall.kind]),
            stops: &[],
            ..Self::subscription_stalled(name, &[stall.reason])
        }
    }

    /// The code for the stalls of a subscription's members. Any cause but an open transaction pages.
    pub(crate) fn stall_code(stalls: &[StallKind]) -> &'static str {
        let is_open_transaction = |kind: &StallKind| *kind == StallKind::OpenTransaction;
        if !stalls.is_empty() && stalls.iter().all(is_open_transaction) {
            code::OPEN_TRANSACTION
        } else {
            code::CONSUMER_WAITS
        }
    }

    /// Records of a subscription need an operator.
    pub fn records_held(name: &str, records: u64) -> Self {
        Self {
            code: code::RECORDS_HELD,
            about: About::Subscription(name.to_owned()),
            stops: &[],
            text: format!(
                "records held: {records}. They block later records with the same key until an operator retries or skips \
                 them; other keys are unaffected. List them with `countersign inbox list`"
            ),
        }
    }
}

impl fmt::Display for About {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Whole(name) => f.write_str(name),
            Self::Destination(destination) => write!(f, "{destination}"),
            Self::Subscription(name) => write!(f, "subscription {name}"),
        }
    }
}

impl Serialize for About {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}
