//! Jobs for adopted tables, whose inserts a trigger queues for the relay. One appends (releases)
//! the queued rows as events. The other reports what keeps rows from being published, as findings.

use super::BackgroundJobs;
use crate::debezium::adopt::{AdoptionQueue, RELEASE_BATCH, State, Status};
use crate::health::{About, Finding, Job, Role};
use crate::relay::{FastPolls, appending_job_tick};
use crate::signal::Signal;
use crate::store::StoreError;
use crate::watchdog::Liveness;
use domain_core::severity::code;
use std::time::Duration;

/// The most latency that the queue adds to a row of an idle table.
const RELEASE_INTERVAL: Duration = Duration::from_millis(100);
/// The shortest pause after a release, in which the next batch forms.
const BUSY_INTERVAL: Duration = Duration::from_millis(10);
/// While no table is adopted, or after a failure.
const IDLE_INTERVAL: Duration = Duration::from_secs(2);
const CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// Rows that wait longer than this are reported.
const STALLED_SECONDS: u64 = 60;

impl BackgroundJobs {
    /// Keeps appending the queued rows, and raises `appended` to wake the relay. `job.check`
    /// records a call's result for the health report, and returns `None` after a failure.
    pub(super) async fn release_adopted_rows(
        &self,
        job: Job<'_>,
        queue: &dyn AdoptionQueue,
        appended: &Signal,
    ) {
        let clock = &self.health.clock;
        let mut polls = FastPolls::default();
        loop {
            let started = clock.now();
            let released = job.check(queue.release().await);
            let took = started.until(clock.now());

            let pause = match released.flatten() {
                // Poll quickly for a while after the last row, and then at the idle rate.
                Some(0) => {
                    polls.record_empty_poll(took);
                    polls.interval(started, RELEASE_INTERVAL)
                }
                Some(rows) => {
                    appended.raise();
                    polls.record_event(started);

                    // Each release starts one of the relay's cycles, so this pause paces both.
                    let rest_of_tick =
                        appending_job_tick(took).saturating_sub(took).max(BUSY_INTERVAL);
                    let may_have_more = rows >= RELEASE_BATCH;
                    if may_have_more { Duration::ZERO } else { rest_of_tick }
                }
                // The call failed, or no table is adopted.
                None => {
                    polls.record_failure();
                    IDLE_INTERVAL
                }
            };
            if !pause.is_zero() {
                self.timer.sleep(pause).await;
            }
        }
    }

    pub(super) async fn monitor_adoptions(&self, job: Job<'_>, queue: &dyn AdoptionQueue) {
        loop {
            let check = async {
                let (statuses, findings) = inspect(queue, &job).await?;
                self.health.set_findings("adoption", findings);
                // Store that rows may have been missed, so that the finding stays if the trigger is
                // restored by hand.
                for status in statuses.iter().filter(|status| trigger_problem(status).is_some()) {
                    job.call(queue.note_missed_rows(&status.table)).await?;
                }
                Ok(())
            };
            job.check(check.await);
            self.timer.sleep(CHECK_INTERVAL).await;
        }
    }
}

/// Reads the adopted tables and their findings, including rows that a restored trigger may have
/// missed.
pub async fn inspect_adoptions(
    queue: &dyn AdoptionQueue,
) -> Result<(Vec<Status>, Vec<Finding>), StoreError> {
    inspect(queue, &Liveness::default()).await
}

/// `job.call` awaits a query, and shows the watchdog that the job is not hung.
async fn inspect(
    queue: &dyn AdoptionQueue,
    job: &Liveness,
) -> Result<(Vec<Status>, Vec<Finding>), StoreError> {
    let statuses = job.call(queue.statuses()).await?;
    let mut findings = adoption_findings(&statuses);
    if !statuses.is_empty() {
        findings.extend(missed_rows_finding(&job.call(queue.tables_with_missed_rows()).await?));
        findings.extend(unadopted_tables_finding(&job.call(queue.unadopted_tables()).await?));
    }
    Ok((statuses, findings))
}

fn unadopted_tables_finding(tables: &[String]) -> Option<Finding> {
    (!tables.is_empty()).then(|| Finding {
        code: code::ADOPTION_TRIGGER,
        about: About::UNADOPTED_TABLES,
        stops: &[],
        text: format!(
            "{}: the former connector's table list matches, but the table is not adopted, \
             so its rows are not published. Adopt it, or exclude it as the runbook shows",
            tables.join(", ")
        ),
    })
}

fn missed_rows_finding(tables: &[String]) -> Option<Finding> {
    (!tables.is_empty()).then(|| Finding {
        code: code::ADOPTION_TRIGGER,
        about: About::MISSED_ROWS,
        stops: &[],
        text: format!(
            "{}: the trigger works now, \
             but rows that were inserted without it are not published. Insert them again \
             as the runbook shows, then run `countersign adopt acknowledge TABLE`",
            tables.join(", ")
        ),
    })
}

/// One kind of problem of an adopted table.
struct Check {
    code: &'static str,
    /// The roles for which it makes the process unready.
    stops: &'static [Role],
    /// Describes a table's problem, if it has this kind.
    problem: fn(&Status) -> Option<String>,
}

/// The adopted tables' problems, with at most one finding for each code.
pub fn adoption_findings(statuses: &[Status]) -> Vec<Finding> {
    let checks = [
        Check { code: code::ADOPTION_TRIGGER, stops: &[Role::Append], problem: trigger_problem },
        Check { code: code::ADOPTION_QUARANTINE, stops: &[], problem: quarantine_problem },
        Check { code: code::ADOPTION_STALLED, stops: &[], problem: stall_problem },
    ];
    let findings = checks.into_iter().filter_map(|Check { code, stops, problem }| {
        let text = |status: &Status| Some(format!("{}: {}", status.table, problem(status)?));
        let texts: Vec<_> = statuses.iter().filter_map(text).collect();
        (!texts.is_empty()).then(|| Finding {
            code,
            about: About::Whole("adopted tables"),
            stops,
            text: texts.join("; "),
        })
    });
    findings.collect()
}

fn trigger_problem(status: &Status) -> Option<String> {
    (status.state == State::Active && !status.trigger_enabled).then(|| {
        "the trigger is missing or disabled, or the table was replaced, \
         so new rows are not published. Run `countersign adopt apply` to restore it"
            .to_owned()
    })
}

/// A row is quarantined if it cannot be appended as an event.
fn quarantine_problem(status: &Status) -> Option<String> {
    let Status { quarantined, blocked, .. } = status;
    (*quarantined > 0).then(|| {
        format!(
            "{quarantined} rows are quarantined and block {blocked} later rows with the same \
             keys. List them with `countersign adopt status`"
        )
    })
}

/// A handover moves a table's publication between a Debezium connector and the relay.
fn stall_problem(status: &Status) -> Option<String> {
    match status.state {
        State::Holding | State::Returning => Some(
            "a handover is in progress, and new rows are not published until it ends. \
                  See `countersign cutover status`"
                .to_owned(),
        ),
        State::Active if status.slot_exists => Some(
            "the former connector's replication slot exists, \
             so it retains WAL and the connector could publish rows twice. \
             Stop the connector and drop the slot"
                .to_owned(),
        ),
        State::Active => (status.waiting_seconds > STALLED_SECONDS).then(|| {
            format!(
                "{} rows are queued, the next for {} s. \
                 They are released automatically unless appends are frozen",
                status.waiting, status.waiting_seconds
            )
        }),
    }
}
