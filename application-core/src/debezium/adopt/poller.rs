//! The steps by which the relay takes an outbox table over from an application's poller, which
//! marks rows as sent. The fence step makes the table reject the poller's updates and queue new
//! rows, so that the import is complete.
//!
//! The rows are imported as events through a SQL view, which gives each row's record and status.
//! The *switch* is the step at which the relay starts to publish the table, which is then adopted.
//!
//! A step is called again until its outcome is `Done`. `NeedsPlatform` asks the operator for a
//! change, and `locked` makes a step wait while another transaction keeps the table locked.
//!
//! Invariant: nothing that was imported is sent before the switch, and the table itself is never
//! changed, so until then an abort leaves the poller exactly where it stopped.

use super::takeover::SlotUse;
use super::takeover::locked;
use super::{Handover, Lock, Plan, Ports, State};
use crate::debezium::cutover::{Context, Outcome, Procedure, Step, StepError, Ticket};
use crate::store::StoreError;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

/// Rows per transaction.
const BATCH_ROWS: u64 = 1_000;
/// Batches between two lines of progress.
const REPORT_EVERY: u64 = 10;

/// Which rows an import takes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Pass {
    /// The published rows, while the poller runs.
    History,
    /// All others, behind the fence, and again those that have changed since the first pass.
    Final,
}

/// Imports a polled table through its view. Every method is one transaction and MUST be idempotent.
#[async_trait::async_trait]
pub trait PolledRows: Send + Sync {
    /// Every reason why the view's rows cannot be imported without a guess.
    async fn view_obstacles(&self, plan: &Plan) -> Result<Vec<String>, StoreError>;

    /// The store's time, and a number that changes when rows of the table are updated or deleted.
    async fn activity(&self, table: &str) -> Result<(Duration, u64), StoreError>;

    /// Numbers the rows that are still to be imported from 1, in order, and returns their count.
    async fn plan_rows(&self, plan: &Plan, pass: Pass, ticket: Ticket) -> Result<u64, StoreError>;

    /// Imports a range of the numbered rows. It MUST refuse a row that it cannot map.
    async fn import_rows(
        &self,
        plan: &Plan,
        pass: Pass,
        numbers: std::ops::RangeInclusive<u64>,
        ticket: Ticket,
    ) -> Result<(), StoreError>;

    /// Rejects the poller's updates and queues new rows, or with `raised` false reverses that.
    async fn set_fence(
        &self,
        plan: &Plan,
        raised: bool,
        ticket: Ticket,
    ) -> Result<Lock, StoreError>;

    /// Compares the counts and hashes of the view's rows and the imported ones, activates the table
    /// and commits the cutover. Returns the number of rows by status.
    async fn switch(
        &self,
        plan: &Plan,
        ticket: Ticket,
    ) -> Result<BTreeMap<String, u64>, StoreError>;

    /// Deletes some of the import's working data and, before the switch, its events. Returns the
    /// number of rows, which is zero once none is left.
    async fn clear(&self, ticket: Ticket) -> Result<u64, StoreError>;
}

/// Takes a polled table over.
pub struct PollerTakeover {
    ports: Ports,
    rows: Arc<dyn PolledRows>,
    handover: Handover,
    silence: Mutex<Silence>,
}

/// Measures how long the table has had no update or delete.
#[derive(Default)]
struct Silence {
    /// The activity counter's latest value; `None` before the first sample.
    activity: Option<u64>,
    /// When that value was first seen.
    since: Duration,
}

impl Silence {
    /// Takes a sample and returns how long the activity has not changed.
    fn observe(&mut self, now: Duration, activity: u64) -> Duration {
        if self.activity != Some(activity) {
            *self = Self { activity: Some(activity), since: now };
        }
        now.saturating_sub(self.since)
    }
}

impl PollerTakeover {
    /// The procedure's kind.
    pub const KIND: &str = "adopt-polled-table";

    /// A takeover of the plan's table through the plan's view.
    pub fn new(ports: Ports, rows: Arc<dyn PolledRows>, handover: Handover) -> Self {
        Self { ports, rows, handover, silence: Mutex::default() }
    }

    async fn import(&self, pass: Pass, cx: &Context<'_>) -> Result<Outcome, StepError> {
        let plan = &self.handover.plan;
        let total = self.rows.plan_rows(plan, pass, cx.ticket()).await?;
        for batch in 0..total.div_ceil(BATCH_ROWS) {
            let last = total.min((batch + 1) * BATCH_ROWS);
            let numbers = batch * BATCH_ROWS + 1..=last;
            self.rows.import_rows(plan, pass, numbers, cx.ticket()).await?;
            if batch % REPORT_EVERY == 0 || last == total {
                cx.progress(format!("imported {last} of {total} rows")).await?;
            }
        }
        Ok(Outcome::Done)
    }

    /// A poller cannot be kept from reading, and one that sends before it updates would repeat its
    /// sends behind the fence. So the fence goes up only once the poller has been silent for a
    /// while.
    async fn await_silence(&self) -> Result<Outcome, StepError> {
        let Plan { table, mapping, .. } = &self.handover.plan;
        let seconds = mapping.view.as_ref().map_or(0, |view| view.quiet_seconds);
        let (now, activity) = self.rows.activity(table).await?;
        let mut silence = self.silence.lock().unwrap_or_else(PoisonError::into_inner);
        Ok(if silence.observe(now, activity).as_secs() >= u64::from(seconds) {
            Outcome::Done
        } else {
            Outcome::NeedsPlatform(format!(
                "stop the poller and any cleanup job now; this continues once {table} has had no update or delete for {seconds} s"
            ))
        })
    }

    async fn clear(&self, cx: &Context<'_>) -> Result<Outcome, StepError> {
        let mut total = 0;
        for batch in 1_u64.. {
            match self.rows.clear(cx.ticket()).await? {
                0 => break,
                rows => total += rows,
            }
            if batch % REPORT_EVERY == 0 {
                cx.progress(format!("cleared {total} rows")).await?;
            }
        }
        Ok(Outcome::Done)
    }
}

#[async_trait::async_trait]
impl Procedure for PollerTakeover {
    fn kind(&self) -> &'static str {
        Self::KIND
    }

    fn parameters(&self) -> Value {
        json!(self.handover)
    }

    fn steps(&self) -> Vec<Step> {
        let Handover { plan, deadline, .. } = &self.handover;
        let fence = format!("lock {}, reject the poller's updates and queue new rows", plan.table);
        vec![
            Step::new("await-relay", "check that a relay is running"),
            Step::new("import-history", "import the PUBLISHED rows while the poller runs"),
            Step::new("stop-poller", "wait until the poller has stopped")
                .timeout(Duration::from_hours(2)),
            Step::new("fence", fence).timeout(*deadline),
            Step::new("import-rest", "import all other rows"),
            Step::new("switch", "compare counts and hashes, and start publishing")
                .point_of_no_return(),
            Step::new("release-rows", "append the rows that were queued during the import"),
            Step::new("clean-up", "delete the import's working data"),
        ]
    }

    async fn check(&self) -> Result<(), StepError> {
        let plan = &self.handover.plan;
        let mut problems = self.rows.view_obstacles(plan).await?;
        if let Some(status) = self.ports.status(&plan.table).await? {
            problems.push(match status.state {
                State::Active => format!("table {} is already adopted", plan.table),
                _ => format!(
                    "table {} has an unfinished handover; see `countersign cutover status`",
                    plan.table
                ),
            });
        }

        // Adds the checks that all handovers share, and fails if there is any problem.
        self.ports.check(&self.handover, SlotUse::NotRead, problems).await
    }

    async fn run(&self, step: &str, cx: &Context<'_>) -> Result<Outcome, StepError> {
        let plan = &self.handover.plan;
        match step {
            "await-relay" => Ok(if self.ports.capture.relay_is_running().await? {
                Outcome::Done
            } else {
                Outcome::Waiting("no relay is running; start `countersign serve`".to_owned())
            }),
            "import-history" => self.import(Pass::History, cx).await,
            "stop-poller" => self.await_silence().await,
            "fence" => {
                let raised = true;
                Ok(locked(self.rows.set_fence(plan, raised, cx.ticket()).await?, &plan.table))
            }
            "import-rest" => self.import(Pass::Final, cx).await,
            "switch" => {
                // The counts are by the view's statuses, and the message names the event states
                // that those have become.
                let counts = self.rows.switch(plan, cx.ticket()).await?;
                cx.set("rows", &counts).await?;
                let count = |status| counts.get(status).copied().unwrap_or(0);
                cx.progress(format!(
                    "verified {} rows: {} pending, {} EXHAUSTED, {} HOLD, {} LEGACY_RECORDED_UNVERIFIED",
                    counts.values().sum::<u64>(),
                    count("PENDING") + count("FAILED"),
                    count("DEAD"),
                    count("IN_FLIGHT"),
                    count("PUBLISHED")
                ))
                .await?;
                Ok(Outcome::Done)
            }
            "release-rows" => self.ports.release(cx).await,
            "clean-up" => self.clear(cx).await,
            _ => Err(StepError::Failed(format!("unknown step {step}"))),
        }
    }

    async fn undo(&self, step: &str, cx: &Context<'_>) -> Result<Outcome, StepError> {
        let plan = &self.handover.plan;
        match step {
            "fence" => {
                let raised = false;
                Ok(locked(self.rows.set_fence(plan, raised, cx.ticket()).await?, &plan.table))
            }
            "import-history" => self.clear(cx).await,
            _ => Ok(Outcome::Done),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_update_restarts_the_silence() {
        let mut silence = Silence::default();
        let mut quiet_seconds =
            |now, activity| silence.observe(Duration::from_secs(now), activity).as_secs();
        let (before_update, after_update) = (7, 8);

        assert_eq!(quiet_seconds(100, before_update), 0);
        assert_eq!(quiet_seconds(110, before_update), 10);
        assert_eq!(quiet_seconds(111, after_update), 0);
        assert_eq!(quiet_seconds(125, after_update), 14);
    }
}
