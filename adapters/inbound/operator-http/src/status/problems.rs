//! The deployment's problems as a section of a console page.

use crate::console::context::url;
use crate::console::page::{duration, prose};
use crate::console::runbooks;
use crate::inbox::console::filters::{HELD, RETRYING};
use crate::operator::console::aggregates::pause_url;
use library_operator_api::status::{DeploymentStatus, StatusProblem};
use maud::{Markup, html};

/// The problems and notices, or nothing if there are none.
pub(crate) fn section(status: &DeploymentStatus) -> Markup {
    html! {
        @if !status.problems.is_empty() {
            section aria-labelledby="findings" {
                h2 #findings { "Current problems" }
                ol.events { @for one in &status.problems { li data-still { (problem(one)) } } }
            }
        }
        @if !status.notices.is_empty() {
            section aria-labelledby="notices" {
                h2 #notices { "Notices" }
                ol.events { @for one in &status.notices { li { (problem(one)) } } }
            }
        }
    }
}

fn problem(problem: &StatusProblem) -> Markup {
    let list = list(problem);
    let text = match list {
        Some(_) => without_commands(&problem.text),
        None => &problem.text,
    };
    html! {
        div.first {
            strong { (problem.summary) }
            @if let Some(severity) = &problem.severity { span.fine { "severity: " (severity) } }
            @if problem.seconds > 0 { span.fine { "for " (duration(problem.seconds)) } }
        }
        p { (prose(&sentence(text))) }
        @if list.is_none() {
            @for step in &problem.next { p { code { (step.command) } " " span.fine { "(" (step.purpose) ")" } } }
        }
        p {
            @if let Some((label, to)) = list { a href=(to) { (label) } " " }
            span.fine { (runbooks::link(&problem.code)) }
        }
    }
}

/// The page that replaces the problem's commands. `None` if the remedy is outside the console.
fn list(problem: &StatusProblem) -> Option<(&'static str, String)> {
    let command = &problem.next.first()?.command;
    let group = command.split(' ').nth(1)?;
    let subscription = problem.subscription.as_deref().unwrap_or_default();
    Some(match (problem.code.as_str(), group) {
        ("FENCED", _) => match &problem.destination {
            Some(name) => ("Unpause", pause_url("lift", "DESTINATION", name)),
            None => ("Unpause", pause_url("lift", "EVERYTHING", "")),
        },
        ("FROZEN", "outbox") => ("Unfreeze", "/console/outbox/resume".to_owned()),
        ("UNVERIFIED_EVENTS", _) => (
            "Show the events",
            url(
                "/console/events",
                &[("state", "LEGACY_RECORDED_UNVERIFIED")],
            ),
        ),
        (code, _) if code.starts_with("BACKLOG_") => (
            "Show the backlog",
            "/console/deployment#destinations".to_owned(),
        ),
        (_, "events") => ("Show the failed events", "/console/events".to_owned()),
        (_, "inbox") if command.contains("--retrying") => (
            "Show the retrying records",
            RETRYING.of_subscription(subscription),
        ),
        ("SUBSCRIPTION_PAUSED" | "PAUSE_NEARS_RETENTION", _) => (
            "Unpause",
            url(
                "/console/actions/unpause_subscription",
                &[("name", subscription)],
            ),
        ),
        (_, "inbox") => ("Show the held records", HELD.of_subscription(subscription)),
        (_, "replay") => ("Start a replay", "/console/replays".to_owned()),
        (_, "subscriptions") => ("Show the subscriptions", "/console/inbox".to_owned()),
        (_, "reconciliation") => ("Show the reconciliation", "/console/recovery".to_owned()),
        _ => return None,
    })
}

/// The text up to the clause that first names a CLI command.
fn without_commands(text: &str) -> &str {
    let Some((before, _)) = text.split_once("`countersign ") else {
        return text;
    };
    let end = before.rfind(". ").max(before.rfind("; "));
    end.map_or(text, |end| &text[..end])
}

/// Findings are written for a log line, without a capital or a final period. A leading table name keeps its case.
fn sentence(text: &str) -> String {
    let mut sentence = format!("{}.", text.trim_end_matches('.'));
    let word = text.split(' ').next().unwrap_or_default();
    if !word.contains(['.', '_'])
        && let Some(first) = sentence.get_mut(..1)
    {
        first.make_ascii_uppercase();
    }
    sentence
}
