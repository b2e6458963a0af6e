//! The problem codes that operators see, each with its severity.
//!
//! Invariant: `countersign status`, the console and the alert rules all follow [`SEVERITIES`].
//! `xtask/tests/operations.rs` checks that each code has a runbook, and generates the rules' lists.

use crate::failure::named;
use Severity::{Notice, Page, Ticket};

named!(
    /// How urgent a problem is if it lasts.
    Severity {
        /// Events are missing or stalled, or appends fail.
        Page = "page",
        /// It needs an operator, but can wait for working hours.
        Ticket = "ticket",
        /// The deployment is healthy, and no alert fires.
        Notice = "notice",
    }
);

/// Defines a constant for each code, and lists them all in [`SEVERITIES`].
macro_rules! codes {
    ($($code:ident: $severity:ident,)+) => {
        /// The problem codes. Each is also the name of its runbook.
        pub mod code {
            $(
                #[doc = concat!("See `runbooks/", stringify!($code), ".md`.")]
                pub const $code: &str = stringify!($code);
            )+
        }

        /// Every code. The code of a delivery failure, such as `RECORD_TOO_LARGE`, is reported as a
        /// problem only when it stalls a partition. Single failed events are reported as `TROUBLE`.
        pub const SEVERITIES: &[(&str, Severity)] = &[$((code::$code, $severity)),+];
    };
}

codes! {
    ADOPTION_QUARANTINE: Page,
    ADOPTION_STALLED: Page,
    ADOPTION_TRIGGER: Page,
    AUTHENTICATION_FAILED: Page,
    BACKLOG_AGE: Page,
    BACKLOG_BYTES: Page,
    BACKLOG_EVENTS: Page,
    BACKLOG_GROWTH: Page,
    BROKER_UNAVAILABLE: Page,
    CDC_CONNECTOR_DOWN: Page,
    CDC_DRIFT: Page,
    CDC_LAG: Page,
    CDC_SHADOW_FAILED: Ticket,
    CDC_WAL_RETAINED: Page,
    CERTIFICATE_EXPIRING: Ticket,
    CITUS_UNGUARDED: Page,
    CLIENT_CLOSED: Page,
    CLUSTER_CHANGED: Page,
    CONSUMER_LAG: Ticket,
    CONSUMER_WAITS: Page,
    CONTRACT_FAILING: Page,
    CUTOVER_STALLED: Page,
    DATABASE_COPY: Page,
    DATABASE_READ_ONLY: Page,
    DATA_GAP_SUSPECTED: Page,
    DEADLINE_EXCEEDED: Page,
    DEAD_LETTER: Ticket,
    DELIVERY_RETRIED: Ticket,
    DELIVERY_STALLED: Page,
    DESTINATION_CHANGED: Page,
    DESTINATION_MISMATCH: Page,
    DESTINATION_MISSING: Page,
    DOWN: Page,
    EVENTS_MISSING: Page,
    EVIDENCE_REFUSED: Page,
    FENCED: Ticket,
    FROZEN: Ticket,
    HANDOVER_WAITS: Page,
    INBOX_KEEPS_ALL: Ticket,
    INDETERMINATE: Ticket,
    INVALID_CONTRACT: Page,
    INVALID_PAYLOAD: Page,
    JOB_STALLED: Ticket,
    LEASE_LAPSED: Ticket,
    LOG_TRUNCATED: Page,
    NOTHING_MATCHED: Notice,
    NOTHING_PUBLISHED: Page,
    NO_SOCKET: Ticket,
    NO_TOKEN: Notice,
    OPEN_TRANSACTION: Ticket,
    OUTBOX_EXPOSED: Ticket,
    PAUSE_NEARS_RETENTION: Ticket,
    RECONCILIATION_STALLED: Page,
    RECORDS_HELD: Ticket,
    RECORD_INTEGRITY: Page,
    RECORD_REFUSED: Page,
    RECORD_TOO_LARGE: Page,
    REGISTRY_RULE: Page,
    RELAY_STARTING: Notice,
    SCHEMA_CHANGED: Page,
    SCHEMA_MISSING: Page,
    SECRETS_REFUSED: Ticket,
    SILENT: Page,
    SLOW_KEY: Ticket,
    STORE_AWAY: Page,
    STORE_REFUSED: Ticket,
    SUBSCRIPTION_FAILING: Page,
    SUBSCRIPTION_PAUSED: Ticket,
    SUBSCRIPTION_SPANS_SHARDS: Ticket,
    SUBSCRIPTION_UNSERVED: Ticket,
    TASK_FAILED: Page,
    THROTTLED: Notice,
    TLS_FAILED: Page,
    TOKEN_KEYS_AWAY: Ticket,
    TOO_OLD: Page,
    TOPIC_NOT_DURABLE: Notice,
    TOPIC_RECREATED: Ticket,
    TROUBLE: Ticket,
    UNAUTHORIZED: Page,
    UNEXPLAINED_RECORDS: Page,
    UNKNOWN_PROVIDER_FAILURE: Page,
    UNVERIFIED_EVENTS: Ticket,
    VERIFICATION_PENDING: Ticket,
    WORKER_MISSING: Ticket,
}

impl Severity {
    /// The severity of a code. An unknown code, which a later release may report, is a ticket.
    pub fn of(code: &str) -> Self {
        let known = SEVERITIES.iter().find(|(known, _)| *known == code);
        known.map_or(Ticket, |(_, severity)| *severity)
    }
}
