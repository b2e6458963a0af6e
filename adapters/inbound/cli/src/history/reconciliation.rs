//! `countersign reconciliation`: prints the *accounts* (the totals of each destination and
//! subscription) and the *discrepancies*: missing events, and *unexplained* records, which are in a
//! topic but have no event in the outbox.

use crate::Exit;
use crate::operator::session::Session;
use crate::operator::suggestion;
use application_core::history::ports::reconciliation as port;
use clap::Subcommand;
use library_operator_api::reconciliation::{
    Discrepancy, DiscrepancyQuery, ReconciliationAccount, ReconciliationStatus,
};

/// The API route that lists discrepancies.
pub(crate) const DISCREPANCIES: &str = "reconciliation/discrepancies";

// A doc comment here would replace the group's help text.
#[derive(Debug, Subcommand)]
pub enum Reconciliation {
    /// Show how far each destination and subscription is checked; exits with 7 while anything is
    /// missing or unexplained
    Status,
    /// List missing events and unexplained records
    List {
        /// Only this destination
        #[arg(long, value_name = "NAME")]
        destination: Option<String>,
        /// Only events that this subscription lacks
        #[arg(long, value_name = "NAME")]
        subscription: Option<String>,
        /// Only this kind
        #[arg(long, value_parser = port::Discrepancy::KINDS)]
        kind: Option<String>,
        /// Only this event
        #[arg(long, value_name = "ID")]
        event: Option<String>,
        /// List the acknowledged discrepancies instead of the open ones
        #[arg(long)]
        acknowledged: bool,
        /// Maximum number of discrepancies to list
        #[arg(long, value_name = "COUNT", default_value_t = 1000)]
        limit: usize,
    },
}

impl Reconciliation {
    pub(crate) async fn run(self, session: &Session) -> anyhow::Result<Exit> {
        match self {
            Self::Status => {
                let status: ReconciliationStatus = session.get("reconciliation").await?;
                session.print(&status, summary)?;
                Ok(match status.missing + status.unexplained {
                    0 => Exit::Done,
                    _ => Exit::NotReady,
                })
            }
            Self::List { destination, subscription, kind, event, acknowledged, limit } => {
                let query = DiscrepancyQuery {
                    destination,
                    subscription,
                    kind,
                    event,
                    state: acknowledged.then(|| "ACKNOWLEDGED".to_owned()),
                    ..DiscrepancyQuery::default()
                };
                session.list(DISCREPANCIES, "discrepancies", &query, limit, discrepancy).await
            }
        }
    }
}

fn summary(status: &ReconciliationStatus) -> String {
    let mut lines: Vec<_> = status.accounts.iter().map(account_text).collect();
    if lines.is_empty() {
        lines.push("no destination is published".to_owned());
    }
    if status.missing > 0 {
        lines.push(format!(
            "To list and resend the missing events:\n  {}\n  {}",
            suggestion::read("reconciliation list"),
            suggestion::action("reconciliation repair")
        ));
    }

    if status.unexplained > 0 {
        lines.push(format!(
            "To list the unexplained records, and acknowledge them after following runbooks/UNEXPLAINED_RECORDS.md:\n  \
             {}\n  {}", suggestion::read("reconciliation list --kind UNEXPLAINED"), suggestion::action("reconciliation acknowledge --kind UNEXPLAINED")
        ));
    }
    lines.join("\n")
}

/// The text of one account. *In transit* counts examined events that are still on their way.
fn account_text(account: &ReconciliationAccount) -> String {
    let mut facts = Vec::new();
    for (count, label) in [
        (account.missing, "missing"),
        (account.unexplained, "unexplained"),
        (account.acknowledged, "acknowledged"),
        (account.in_transit, "in transit"),
        (account.behind_seconds, "s behind"),
    ] {
        if count > 0 {
            facts.push(format!("{count} {label}"));
        }
    }

    facts.extend(account.checked_through.iter().map(|at| format!("checked through {at}")));
    facts.extend(account.topic_checked_at.iter().map(|at| format!("topic verified at {at}")));
    let name = subject(account.destination.as_deref(), account.subscription.as_deref());
    let head = format!("{:<13}  {name}  {}", account.state, facts.join(", "));
    let mut lines = vec![head.trim_end().to_owned()];
    lines.extend(account.not_checked.iter().map(|reason| format!("  not checked: {reason}")));
    lines.join("\n")
}

/// One line for a discrepancy.
pub(crate) fn discrepancy(found: &Discrepancy) -> String {
    let mut parts = vec![
        format!("{:<13}", found.kind),
        found.event_id.clone(),
        subject(Some(found.destination.as_str()), found.subscription.as_deref()),
    ];
    parts.extend(found.place());
    parts.extend(found.resent_at.iter().map(|at| format!("resent at {at}")));
    parts.join("  ")
}

/// `DESTINATION -> SUBSCRIPTION`, or whichever of them is given.
fn subject(destination: Option<&str>, subscription: Option<&str>) -> String {
    let names: Vec<_> = destination.into_iter().chain(subscription).collect();
    names.join(" -> ")
}
