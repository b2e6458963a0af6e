//! Writes health changes and the results of background jobs to the log.

use application_core::health::{Level, Line};
use application_core::jobs::Observation;

/// Logs lines taken from a health monitor.
pub fn log_health(lines: Vec<Line>) {
    for Line { level, code, text } in lines {
        match level {
            Level::Info => tracing::info!(code, "{text}"),
            Level::Warn => tracing::warn!(code, "{text}"),
            Level::Error => tracing::error!(code, "{text}"),
        }
    }
}

pub(crate) fn log_job(observation: Observation<'_>) {
    match observation {
        Observation::Refused { job, reason } => tracing::warn!(
            code = "STORE_REFUSED",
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
