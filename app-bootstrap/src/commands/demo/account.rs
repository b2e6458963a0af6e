//! The demo's report, which reconciles the committed events with the outbox, the broker and the
//! consumer.

use anyhow::Context as _;
use application_core::operator::ports::OperatorView;
use domain_core::delivery::State;
use domain_core::identity::EventId;
use portfolio::Business;
use serde::Serialize;
use std::collections::BTreeMap;
use std::fmt;

/// The outcome of every event in the database, including those of earlier runs.
#[derive(Debug, Default, Serialize)]
pub(super) struct Account {
    /// Events whose business rows are committed.
    committed: u64,
    /// Of those: acknowledged, recorded, and found at the broker.
    recorded: u64,
    /// Events that the broker has more than once, because an acknowledgement was lost.
    retried: u64,
    /// Events in `EXHAUSTED`.
    exhausted: u64,
    /// Events in `HOLD`.
    held: u64,
    /// Events that are parked behind a failed event.
    waiting: u64,
    /// Events that the consumer's read model has counted.
    applied: u64,
    /// Input lines that were rejected in this run.
    pub(super) refused: u64,
    /// Their validation errors, each with its line number.
    refusals: Vec<String>,
    /// Events that are recorded as acknowledged and not at the broker.
    missing: Vec<String>,
    /// With `--failure`, the lines that describe the failure and its resolution.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(super) incident: Vec<String>,
    /// Whether every event that was committed is recorded and applied, or has failed with a reason.
    pub(super) accounted: bool,
}

impl Account {
    /// Looks up each committed event in the outbox.
    /// `broker` has the number of records with each event id.
    pub(super) async fn of(
        business: &Business,
        store: &dyn OperatorView,
        broker: &BTreeMap<String, u64>,
        applied: u64,
        refusals: Vec<String>,
    ) -> anyhow::Result<Self> {
        // Each error starts with `line N:`, and one line can have several.
        let mut lines: Vec<_> =
            refusals.iter().filter_map(|refusal| refusal.split(':').next()).collect();
        lines.dedup();

        let mut account = Self { applied, refused: lines.len() as u64, ..Self::default() };
        for id in business.committed().await? {
            account.committed += 1;
            if broker.get(&id).is_some_and(|times| *times > 1) {
                account.retried += 1;
            }
            let details =
                store.event_details(&EventId::parse(id.as_str())?).await?.with_context(|| {
                    format!("event {id} was committed but is missing from the outbox")
                })?;

            match details.delivery.state {
                State::DeliveryRecorded if broker.contains_key(&id) => account.recorded += 1,
                State::DeliveryRecorded => account.missing.push(id),
                State::Exhausted => account.exhausted += 1,
                State::Hold => account.held += 1,
                State::Ready => account.waiting += 1,
                _ => {}
            }
        }

        let found = account.recorded + account.exhausted + account.held + account.waiting;
        // An event may still be pending only behind a failed one.
        let explained = account.waiting == 0 || account.exhausted + account.held > 0;
        let all_applied = account.applied == account.recorded;
        account.accounted = found == account.committed && explained && all_applied;
        account.refusals = refusals;
        Ok(account)
    }
}

impl fmt::Display for Account {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for line in self.refusals.iter().chain(&self.incident) {
            writeln!(f, "{line}")?;
        }

        writeln!(f, "{:>6} events committed with their business data", self.committed)?;
        writeln!(f, "{:>6} delivered: acknowledged and found in the broker", self.recorded)?;
        writeln!(f, "{:>6} sent twice or more, after a lost acknowledgement", self.retried)?;

        for (count, what) in [
            (self.exhausted, "failed (EXHAUSTED)"),
            (self.held, "failed (HOLD)"),
            (self.waiting, "parked behind a failed event"),
        ] {
            if count > 0 {
                writeln!(f, "{count:>6} {what}; needs an operator")?;
            }
        }

        writeln!(f, "{:>6} applied by the consumer, once each", self.applied)?;
        writeln!(f, "{:>6} input lines rejected", self.refused)?;
        for id in &self.missing {
            writeln!(f, "event {id} was acknowledged but is missing from the broker")?;
        }

        let verdict = if self.accounted {
            "Every committed event is accounted for."
        } else {
            "FAILED: some committed events were not delivered, or not applied exactly once."
        };
        writeln!(f, "{verdict}")
    }
}
