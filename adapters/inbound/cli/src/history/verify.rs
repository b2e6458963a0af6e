//! `countersign outbox verify`: compares a topic with the events recorded as delivered to it.

use super::reconciliation::{DISCREPANCIES, discrepancy};
use crate::operator::render::plural;
use crate::operator::session::{Session, segment};
use crate::operator::suggestion;
use crate::{Exit, print_line, print_stderr};
use anyhow::bail;
use application_core::shell::option;
use clap::Args;
use domain_core::identity::CommandId;
use library_operator_api::reconciliation::{DiscrepancyQuery, ReconciliationStatus};
use library_operator_api::verification::{
    PageQuery, Verification, VerificationItem, VerifyRequest,
};
use std::fmt::Write as _;
use std::time::Duration;

const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Polls between two progress messages.
const PROGRESS_POLLS: u32 = 20;

#[derive(Debug, Args)]
pub struct Verify {
    /// Destination whose topic is read
    #[arg(long, value_name = "NAME", required_unless_present = "report")]
    destination: Option<String>,
    /// Check only events appended at or after this time (RFC 3339)
    #[arg(long, value_name = "TIME")]
    since: Option<String>,
    /// Show an earlier verification instead of starting one, and wait for it if it is unfinished
    #[arg(long, value_name = "ID", conflicts_with_all = ["destination", "since"])]
    report: Option<String>,
    /// Maximum number of missing and different events to list
    #[arg(long, value_name = "COUNT", default_value_t = 20)]
    limit: usize,
    /// Incident or change ticket, recorded in the audit log
    #[arg(long, value_name = "ID", default_value = "routine")]
    reference: String,
    /// Reason for the verification, recorded in the audit log
    #[arg(long, value_name = "TEXT", default_value = "topic verification")]
    reason: String,
}

impl Verify {
    pub(crate) async fn run(self, session: &Session) -> anyhow::Result<Exit> {
        // The command line has either --report, for an earlier verification, or --destination.
        let id = (self.report).unwrap_or_else(|| uuid::Uuid::new_v4().to_string());
        if let Some(destination) = self.destination {
            let request = VerifyRequest {
                destination,
                since: self.since,
                reason_code: "OPERATOR".to_owned(),
                reason: self.reason,
                reference: self.reference,
                approval: None,
            };
            session.post("verifications", &id, &request).await?;

            print_stderr(format_args!(
                "verification started; if interrupted, continue with `countersign outbox verify {}`",
                option("--report", &id)
            ));
        }

        let path = format!("verifications/{}", segment(&id));
        let report = wait(session, &path).await?;
        if report.state == "FAILED" {
            bail!("the verification failed: {}", report.error.unwrap_or_default());
        }

        session.print(&report, summary)?;
        let exit_if_intact = report_unexplained(session, &report.destination, self.limit).await?;
        if report.missing + report.different == 0 {
            return Ok(exit_if_intact);
        }

        let path = format!("{path}/events");
        let query = PageQuery::default();
        session.list(&path, "events", &query, self.limit, event_line).await?;

        if !session.json {
            print_restore_commands(&report, &id)?;
        }
        Ok(Exit::NotReady)
    }
}

/// Prints the commands that send the missing and different events again.
fn print_restore_commands(report: &Verification, id: &str) -> std::io::Result<()> {
    let outbox_command = |verb: &str| {
        suggestion::action(&format!("outbox {verb} --destination {}", report.destination))
    };
    let pause = outbox_command("pause");
    let unpause = outbox_command("unpause");
    let republish = suggestion::action(&format!("events republish {}", option("--report", id)));
    let create = if report.topic_exists { "" } else { "\n  (create the topic again)" };
    print_line(format_args!(
        "To restore these events ahead of new ones:\n  {pause}{create}\n  {republish} &&\n  {unpause}"
    ))
}

/// Prints the *unexplained* records, which are in the destination's topic but have no event in the
/// outbox, and returns the exit code for them. A verification stores them with the findings of
/// reconciliation, the background check, so they are read from its routes.
async fn report_unexplained(
    session: &Session,
    destination: &str,
    limit: usize,
) -> anyhow::Result<Exit> {
    let status: ReconciliationStatus = session.get("reconciliation").await?;

    let accounts = status
        .accounts
        .iter()
        .filter(|account| account.destination.as_deref() == Some(destination));
    let records: u64 = accounts.map(|account| account.unexplained).sum();
    if records == 0 {
        return Ok(Exit::Done);
    }

    if !session.json {
        print_line(format_args!(
            "{records:>10}  unexplained: in the topic without an event; see runbooks/UNEXPLAINED_RECORDS.md"
        ))?;
    }

    let query = DiscrepancyQuery {
        destination: Some(destination.to_owned()),
        kind: Some("UNEXPLAINED".to_owned()),
        ..DiscrepancyQuery::default()
    };
    session.list(DISCREPANCIES, "discrepancies", &query, limit, discrepancy).await?;
    Ok(Exit::NotReady)
}

/// Waits until the verification has ended.
/// Without a server, this process runs it unless another one does.
async fn wait(session: &Session, path: &str) -> anyhow::Result<Verification> {
    let mut polls = 0_u32;
    let mut last_error = None;
    loop {
        let report: Verification = session.get(path).await?;
        if matches!(report.state.as_str(), "DONE" | "FAILED") {
            return Ok(report);
        }

        if let Some(error) = report.error.filter(|error| Some(error) != last_error.as_ref()) {
            print_stderr(format_args!("{error}; retrying"));
            last_error = Some(error);
        }

        polls += 1;
        if polls.is_multiple_of(PROGRESS_POLLS) {
            print_stderr(match report.state.as_str() {
                "PENDING" => {
                    "waiting for a `countersign serve` process to start the verification".to_owned()
                }
                _ => format!("{} events loaded, {} records read", report.events, report.records),
            });
        }

        // The session has a verifier only without `--server`.
        if let Some(verifier) = &session.verifier {
            let id = CommandId::parse(report.report_id)?;
            verifier()?.attempt(Some(&id)).await?;
        }
        session.timer.sleep(POLL_INTERVAL).await;
    }
}

fn summary(report: &Verification) -> String {
    let mut text = format!(
        "report {}: {} recorded as delivered to {}; ",
        report.report_id,
        plural(report.events, "event"),
        report.destination
    );
    text += &if report.topic_exists {
        format!("{} read from topic {}", plural(report.records, "record"), report.topic)
    } else {
        format!("topic {} does not exist", report.topic)
    };

    let always_shown =
        [(report.found, "found"), (report.missing, "missing"), (report.different, "different")];
    let shown_unless_zero = [
        (report.expired, "deleted by the topic's retention"),
        (report.compacted, "deleted by the topic's compaction"),
        (report.other_topic, "delivered to an earlier topic"),
        (
            report.unknown,
            "unknown: lost, or deleted by another producer's tombstone or a former setting",
        ),
    ];
    let nonzero = shown_unless_zero.into_iter().filter(|(count, _)| *count > 0);
    for (count, label) in always_shown.into_iter().chain(nonzero) {
        // Writing to a string cannot fail.
        let _ = write!(text, "\n{count:>10}  {label}");
    }
    text
}

/// One line for a missing or different event.
fn event_line(item: &VerificationItem) -> String {
    let place = item.partition.zip(item.offset).map(|(partition, offset)| {
        format!("  acknowledged at partition {partition}, offset {offset}")
    });
    format!("{:<9}  {}{}", item.problem, item.event_id, place.unwrap_or_default())
}
