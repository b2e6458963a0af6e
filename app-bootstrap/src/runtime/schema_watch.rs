//! Reports a dropped schema as data loss, because the relay's own errors cannot tell it from a
//! pending migration. Also reports tables that were altered, and a database with Citus that
//! lacks the safeguard which `countersign migrate` installs for it.

use super::intervals::IntervalTimer;
use application_core::clock::Timer as _;
use application_core::health::{About, Finding, HealthMonitor, Role};
use domain_core::severity::code;
use outbound_persistence_postgres::{PostgresStore, SchemaPresence};
use std::sync::Arc;
use std::time::Duration;

const INTERVAL: Duration = Duration::from_secs(5);
/// Comparing the tables reads their whole catalog, so intact ones are compared only every so many
/// rounds.
const ROUNDS_PER_COMPARISON: u32 = 6;

const TABLES_DROPPED: &str = "the tables of schema `countersign` were dropped, with any pending events; an ORM's \
     schema tool does this unless the schema is excluded from it";
const SCHEMA_DROPPED: &str = "schema `countersign` has vanished, with any pending events; it was dropped or renamed, \
     or the database was replaced by an empty one";
const REMEDY: &str = "Restore the database from a backup. To start with an empty outbox instead, follow \
     runbooks/SCHEMA_MISSING.md: dropping the schema also deletes the inboxes, so consumers could apply every event again";
const RECREATED: &str = "schema `countersign` vanished and was created again, so the events that were pending are \
     lost. Restore the database from a backup, or restart the relay to accept the empty outbox";

/// The cause and the remedy, if only the schema's functions are left.
pub(crate) async fn dropped_tables(store: &PostgresStore) -> Option<String> {
    let presence = store.schema_presence().await.ok()?;
    (presence == SchemaPresence::TablesDropped).then(|| format!("{TABLES_DROPPED}. {REMEDY}"))
}

/// Inspects the schema periodically, and reports the results as health findings. The finding for a
/// vanished schema stays until an outbox with the same store id is back. It is unchanged while the
/// database does not answer.
pub(super) async fn run(store: Arc<PostgresStore>, health: Arc<HealthMonitor>) {
    // The outbox's random id, which is new when the schema is created again.
    let mut known_store_id = None;
    let mut vanished = false;
    let mut rounds_until_comparison = 0;
    let job = health.job("schema watch", None);

    loop {
        let presence = async {
            let schema = store.inspect_schema().await?;
            health.set_findings("citus", Vec::from_iter(schema.citus_finding));

            if rounds_until_comparison == 0 {
                let changed = job.call(store.tables_finding()).await?;
                rounds_until_comparison = if changed.is_some() { 1 } else { ROUNDS_PER_COMPARISON };
                health.set_findings("tables", Vec::from_iter(changed));
            }
            rounds_until_comparison -= 1;
            Ok(schema.presence)
        };

        // `job.check` reports a database error, and returns `None` for it. Without a new problem,
        // the earlier finding stays unless it is cleared here.
        let problem = match job.check(presence.await) {
            Some(SchemaPresence::TablesDropped) => Some(format!("{TABLES_DROPPED}. {REMEDY}")),
            Some(SchemaPresence::Absent) => Some(format!("{SCHEMA_DROPPED}. {REMEDY}")),
            Some(SchemaPresence::Present) => match job.call(store.store_id()).await {
                Ok(id) if vanished && known_store_id.as_ref().is_some_and(|known| *known != id) => {
                    Some(RECREATED.to_owned())
                }
                Ok(id) => {
                    (known_store_id, vanished) = (Some(id), false);
                    health.set_findings("schema", Vec::new());
                    None
                }
                Err(_) => None,
            },
            None => None,
        };

        if let Some(text) = problem {
            vanished = true;
            let finding = Finding {
                code: code::SCHEMA_MISSING,
                about: About::Whole("database"),
                // The process is not ready for these roles meanwhile.
                stops: &[Role::Relay, Role::Append, Role::Consumer],
                text,
            };
            health.set_findings("schema", vec![finding]);
        }
        IntervalTimer.sleep(INTERVAL).await;
    }
}
