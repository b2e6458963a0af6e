//! The text of `countersign status`: the verdict, the problems, and a table for each part.

use crate::operator::render::plural;
use crate::operator::suggestion::aimed;
use library_operator_api::status::{DeploymentStatus, StatusProblem};

/// The value of `authority`, the system that publishes events, when that is the relay.
const RELAY_AUTHORITY: &str = "POLLING_V2";

pub(super) fn status(status: &DeploymentStatus) -> String {
    let at = status.at.get(.."YYYY-MM-DDThh:mm:ss".len()).unwrap_or(&status.at).replace('T', " ");
    let mut verdict = match status.problems.len() {
        0 => format!("Healthy at {at} UTC."),
        count => format!("{} at {at} UTC.", plural(count as u64, "problem")),
    };
    if let Some(database) = &status.database {
        let environment = status.environment.as_ref().map(|name| format!(" ({name})"));
        verdict += &format!("\nDatabase: {database}{}", environment.unwrap_or_default());
    }

    let mut parts = vec![verdict];
    parts.extend(status.problems.iter().map(|line| problem('!', line)));
    parts.extend(status.notices.iter().map(|notice| problem('?', notice)));
    parts.extend(tables(status).into_iter().flatten());
    if status.is_unknown() {
        parts.push("The backlog and the relays cannot be read until this is resolved.".to_owned());
    } else if status.authority != RELAY_AUTHORITY {
        parts.push(format!("Publisher: {}, not the relay.", status.authority));
    }

    if status.paused_aggregates > 0 {
        parts.push(format!(
            "Paused aggregates: {}; see `countersign aggregates list`.",
            status.paused_aggregates
        ));
    }
    parts.join("\n\n")
}

/// A problem or notice with its next commands. [`aimed`] adds the flags that point each command at
/// this deployment.
fn problem(mark: char, problem: &StatusProblem) -> String {
    let mut facts = vec![problem.code.clone()];
    if problem.seconds > 0 {
        facts.push(format!("for {}", duration(problem.seconds)));
    }
    if !problem.relays.is_empty() {
        facts.push(format!("reported by {}", problem.relays.join(", ")));
    }

    facts.extend(problem.severity.iter().map(|severity| format!("severity {severity}")));
    let mut lines =
        vec![format!("{mark} {} ({})", problem.summary, facts.join(", ")), problem.text.clone()];
    for (index, step) in problem.next.iter().enumerate() {
        let label = if index == 0 { "next:" } else { "then:" };
        lines.push(format!("{label} {}  # {}", aimed(&step.command), step.purpose));
    }

    lines.push(format!("runbook: {}", problem.runbook));
    lines.join("\n  ")
}

fn tables(status: &DeploymentStatus) -> [Option<String>; 5] {
    let relays = status.relays.iter().map(|relay| {
        [
            relay.name.clone(),
            relay.state.clone(),
            relay.version.as_deref().unwrap_or("-").to_owned(),
            relay.partitions.to_string(),
            relay.destinations.join(", "),
        ]
    });

    let destinations = status.destinations.iter().map(|destination| {
        [
            destination.name.clone(),
            destination.state.clone(),
            destination.topic.clone(),
            destination.pending.to_string(),
            match destination.pending {
                0 => "-".to_owned(),
                _ => duration(destination.oldest_seconds),
            },
            destination.failed.to_string(),
        ]
    });

    let subscriptions = status.subscriptions.iter().map(|subscription| {
        [
            subscription.name.clone(),
            subscription.state.clone(),
            subscription.topic.clone(),
            subscription.lag.to_string(),
            subscription.held.to_string(),
            subscription.retrying.to_string(),
            subscription.oldest_retry_seconds.map_or_else(|| "-".to_owned(), duration),
            crate::inbox::render::warning(subscription).unwrap_or_default(),
        ]
    });

    // An adopted table is an application's own outbox table, which the relay has taken over.
    let adopted = status.adopted_tables.iter().map(|adopted| {
        [
            adopted.table.clone(),
            adopted.state.clone(),
            adopted.queued.to_string(),
            adopted.quarantined.to_string(),
        ]
    });

    // Reconciliation looks for lost events. An account has its totals for one destination or
    // subscription.
    let accounts = status.reconciliation.accounts.iter().map(|account| {
        let names = account.destination.iter().chain(&account.subscription);
        [
            names.cloned().collect::<Vec<_>>().join(" -> "),
            account.state.clone(),
            account.missing.to_string(),
            account.unexplained.to_string(),
            account.in_transit.to_string(),
            account.not_checked.join("; "),
        ]
    });

    [
        table("RELAY|STATE|VERSION|PARTITIONS|DESTINATIONS", relays),
        table("DESTINATION|STATE|TOPIC|PENDING|OLDEST|FAILED", destinations),
        table("SUBSCRIPTION|STATE|TOPIC|LAG|HELD|RETRYING|OLDEST RETRY", subscriptions),
        table("ADOPTED TABLE|STATE|QUEUED|QUARANTINED", adopted),
        table("RECONCILIATION|STATE|MISSING|UNEXPLAINED|IN TRANSIT|NOT CHECKED", accounts),
    ]
}

/// Aligned columns under `head`, whose names are separated by `|`. Any further columns have no
/// name. `None` if there are no rows.
fn table<const N: usize>(head: &str, rows: impl Iterator<Item = [String; N]>) -> Option<String> {
    let mut names = head.split('|').map(str::to_owned);
    let head = std::array::from_fn(|_| names.next().unwrap_or_default());
    let rows: Vec<[String; N]> = std::iter::once(head).chain(rows).collect();
    let widths: [usize; N] = std::array::from_fn(|column| {
        let widths = rows.iter().map(|row| row[column].chars().count());
        widths.max().unwrap_or(0)
    });

    let line = |row: &[String; N]| {
        let cells: Vec<_> =
            row.iter().zip(widths).map(|(cell, width)| format!("{cell:width$}")).collect();
        cells.join("  ").trim_end().to_owned()
    };
    (rows.len() > 1).then(|| rows.iter().map(line).collect::<Vec<_>>().join("\n"))
}

/// Uses seconds below two minutes, and minutes below two hours.
fn duration(seconds: u64) -> String {
    match seconds {
        0..120 => format!("{seconds} s"),
        120..7_200 => format!("{} min", seconds / 60),
        _ => format!("{} h", seconds / 3_600),
    }
}
