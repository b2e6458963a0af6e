//! Writes health changes and the results of background jobs to the log.

use application_core::health::{About, Level, LogEntry};
use application_core::jobs::Observation;
use domain_core::severity::code;

/// Logs health changes, with the destination, subscription and event id as structured fields.
pub fn log_entries(entries: Vec<LogEntry>) {
    for LogEntry { level, code, text, about, event_id } in entries {
        let (destination, subscription) = match &about {
            Some(About::Destination(name)) => (Some(name.as_str()), None),
            Some(About::Subscription(name)) => (None, Some(name.as_str())),
            _ => (None, None),
        };

        let runbook = format!("runbooks/{code}.md");
        match level {
            Level::Info => tracing::info!(code, destination, subscription, "{text}"),
            Level::Warn => tracing::warn!(code, destination, subscription, runbook, "{text}"),
            Level::Error => tracing::error!(code, destination, event_id, runbook, "{text}"),
        }
    }
}

pub(crate) fn log_job(observation: Observation<'_>) {
    match observation {
        Observation::Refused { job, reason } => tracing::warn!(
            code = code::STORE_REFUSED,
            job,
            "a background job failed and will be retried: {reason}"
        ),
        Observation::BulkActionsUnavailable(reason) => tracing::info!(
            reason,
            "this process does not run bulk actions; to enable them, set operators.database to a user with the \
             countersign_operator role"
        ),
        Observation::Removed(removed) => {
            tracing::info!(removed, "retention removed resolved events");
        }
        Observation::HandoverCompleted(destination) => tracing::info!(
            destination,
            "consumers finished the old partitions; starting the new lanes"
        ),
        _ => {}
    }
}
