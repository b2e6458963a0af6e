//! Checks the applications' own outbox tables that `countersign adopt` took over. A trigger on each
//! captures its rows for the relay.
//! Only a problem that loses rows fails the preflight.

use super::Findings;
use application_core::debezium::adopt::AdoptionQueue as _;
use application_core::jobs::adoption_findings;
use outbound_persistence_postgres::PostgresStore;

const SUBJECT: &str = "adopted tables";

pub(super) async fn check(store: &PostgresStore, findings: &mut Findings) {
    let statuses = match store.statuses().await {
        Ok(statuses) => statuses,
        // The schema check reports pending migrations.
        Err(_) if !matches!(store.is_migrated().await, Ok(true)) => return,
        Err(error) => return findings.fail(SUBJECT, crate::chain(&error)),
    };
    let problems = adoption_findings(&statuses);
    if problems.is_empty() && !statuses.is_empty() {
        findings.pass(SUBJECT, "their rows are captured");
    }

    // `statuses` has just shown that the database answers. An `unpublishable` finding fails
    // `countersign prepare`, and is a warning in a standalone preflight.
    for table in store.origin_only_adoptions().await.unwrap_or_default() {
        findings.unpublishable(
            SUBJECT,
            format!(
                "the trigger on {table} misses rows that are inserted with session_replication_role = replica; \
                 run `countersign adopt apply {table}` as the table's owner"
            ),
        );
    }

    for problem in problems {
        // `stops` lists the roles of a process that the problem makes unready.
        match problem.stops {
            [] => findings.warn(SUBJECT, problem.text),
            _ => findings.fail(SUBJECT, problem.text),
        }
    }
}
