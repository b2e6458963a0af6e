//! Prints each failed event, the commands that resolve it, and the events parked behind it.

use super::printable;
use crate::runtime::process::ProcessTimer;
use application_core::clock::Timer as _;
use application_core::history::ports::search::{EventQuery, EventSearch as _};
use application_core::operator::ports::PageRequest;
use application_core::operator::ports::{EventSummary, OperatorView as _};
use application_core::shell;
use application_core::store::StoreError;
use domain_core::delivery::State;
use domain_core::identity::EventId;
use inbound_cli::{aimed, print_stderr};
use outbound_persistence_postgres::PostgresStore;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

const POLL_INTERVAL: Duration = Duration::from_millis(500);
const PAGE: u32 = 1_000;

struct Reporter {
    store: Arc<PostgresStore>,
    /// The first event of each blocked aggregate, as last reported.
    failed: Vec<EventSummary>,
    /// The positions of the parked events that were printed.
    parked: BTreeSet<i64>,
}

pub(super) async fn report(store: Arc<PostgresStore>) {
    let mut reporter = Reporter { store, failed: Vec::new(), parked: BTreeSet::new() };
    loop {
        // The relay reports an outage, and the next poll catches up.
        drop(reporter.poll().await);
        ProcessTimer.sleep(POLL_INTERVAL).await;
    }
}

impl Reporter {
    /// Prints the events that have failed or were parked since the last poll.
    async fn poll(&mut self) -> Result<(), StoreError> {
        // The first page, without filters. Each aggregate is represented by its first undelivered
        // event. If that is `Ready`, it has not failed: an operator has paused the aggregate.
        let after_position = 0;
        let mut failed =
            self.store.blocked_aggregates(None, None, after_position, PAGE).await?.events;
        failed.retain(|event| event.delivery.state != State::Ready);
        if failed == self.failed {
            return Ok(());
        }

        for event in &failed {
            let is_known = |old: &EventSummary| {
                (old.position, old.delivery) == (event.position, event.delivery)
            };
            if !self.failed.iter().any(is_known) {
                let aggregate = printable(&event.aggregate);
                let id = &event.event_id;
                print_stderr(format_args!(
                    "{aggregate} is blocked by the failed event {id}. {}",
                    remedies(id)
                ));
            }
        }

        self.print_parked().await?;
        self.failed = failed;
        Ok(())
    }

    async fn print_parked(&mut self) -> Result<(), StoreError> {
        let pending = EventQuery { state: Some(State::Ready), ..EventQuery::default() };
        let mut request = PageRequest { cursor: None, newest_first: false, limit: PAGE };
        loop {
            let page = self.store.search(&pending, request).await?;
            for event in page.events.iter().filter(|event| event.parked) {
                if !self.parked.contains(&event.position)
                    && let Some(failed) = self.store.history(&event.event_id).await?.waits_for
                {
                    self.parked.insert(event.position);
                    print_stderr(format_args!(
                        "{} {} (event {}) is parked behind the failed event {failed}. {}",
                        event.contract,
                        printable(&event.aggregate_id),
                        event.event_id,
                        remedies(&failed)
                    ));
                }
            }

            request.cursor = page.next;
            if request.cursor.is_none() {
                return Ok(());
            }
        }
    }
}

/// The commands that resolve a failed event. `aimed` adds the flags that select this deployment.
fn remedies(failed: &EventId) -> String {
    format!(
        "To drop that event and send the later ones:\n  {}\n\
         To send it too, fix the cause, such as the schema, and run:\n  {}",
        aimed(&shell::command("events skip", failed)),
        aimed(&shell::command("events requeue", failed))
    )
}
