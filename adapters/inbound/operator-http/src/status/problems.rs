//! The deployment's problems as a section of a console page.

use crate::console::action::LinkedAction;
use crate::console::action::missing;
use crate::console::context::url;
use crate::console::page::{bare_command, duration, prose};
use crate::console::runbooks;
use crate::inbox::console::filters::{HELD, RETRYING};
use crate::inbox::console::record_actions::required_permissions;
use crate::inbox::console::replay_actions::dead_letter_replay;
use crate::operator::console::aggregates::pause_url;
use crate::operator::console::described::prefilled;
use application_core::operator::Principal;
use application_core::operator::actions::ActionKind;
use domain_core::inbox::Resume;
use domain_core::severity::code;
use library_operator_api::status::{DeploymentStatus, StatusProblem};
use maud::{Html, html};

/// Renders urgent problems (severity `page`), then those that can wait (`ticket`), then notices.
/// Empty without any.
pub(crate) fn section(principal: &Principal, status: &DeploymentStatus) -> Html {
    let mut problems = Vec::from_iter(&status.problems);
    problems.sort_by_key(|problem| problem.severity.as_deref() == Some("ticket"));
    html! {
        @if !status.problems.is_empty() {
            section aria-labelledby="findings" {
                h2 #findings { "Current problems" }
                ol.events { @for item in problems { li.problem data-severity=[&item.severity] { (problem(item, &actions(principal, status, item))) } } }
            }
        }
        @if !status.notices.is_empty() {
            section aria-labelledby="notices" {
                h2 #notices { "Notices" }
                ol.events { @for item in &status.notices { li { (problem(item, &[])) } } }
            }
        }
    }
}

/// A button that opens an action's form.
struct Offer {
    label: String,
    form_url: String,
}

/// A problem with its remedy: a link to a console page if there is one, or else its CLI commands.
fn problem(problem: &StatusProblem, actions: &[Offer]) -> Html {
    let console_link = console_link(problem);
    let text = match console_link {
        Some(_) => without_commands(&problem.text),
        None => &problem.text,
    };

    html! {
        div.first {
            @match problem.severity.as_deref() {
                Some("page") => span.severity { "Page: act now" },
                Some("ticket") => span.severity { "Ticket: can wait" },
                _ => {}
            }
            strong { (problem.summary) }
            @if problem.seconds > 0 { span.fine { "for " (duration(problem.seconds)) } }
        }
        p { (prose(&sentence(text))) }
        @if console_link.is_none() {
            @for step in &problem.next { p { (bare_command(&step.command)) " " span.fine { "(" (step.purpose) ")" } } }
        }
        p.offers {
            @for offer in actions { a.button href=(offer.form_url) { (offer.label) } " " }
            @if let Some((label, to)) = console_link { a href=(to) { (label) } " " }
            span.fine { (runbooks::link(&problem.code)) }
        }
    }
}

/// The actions that help with a subscription's problem, if the principal may take them.
fn actions(
    principal: &Principal,
    status: &DeploymentStatus,
    problem: &StatusProblem,
) -> Vec<Offer> {
    let Some(name) = problem.subscription.as_deref() else {
        return Vec::new();
    };

    // A subscription has a line for each of its topics.
    let lines = || status.subscriptions.iter().filter(|subscription| subscription.name == name);
    let problem_code = problem.code.as_str();
    if problem_code == code::DEAD_LETTER
        && let Some(letters) = lines().find_map(|line| line.dead_letters.as_ref())
    {
        let LinkedAction { form_url, action } =
            dead_letter_replay(principal, name, &letters.latest, None);
        let offer = Offer { label: action.name.to_owned(), form_url };
        return Vec::from_iter(action.unavailable.is_none().then_some(offer));
    }

    let is_retrying = matches!(
        problem_code,
        code::SUBSCRIPTION_FAILING | code::DELIVERY_RETRIED | code::CONSUMER_WAITS
    );
    let may_have_held_records =
        matches!(problem_code, code::SUBSCRIPTION_FAILING | code::RECORDS_HELD);
    if !is_retrying && !may_have_held_records {
        return Vec::new();
    }

    let is_running = lines().any(|line| line.paused_seconds.is_none());
    let mut actions = Vec::new();
    for (label, kind, suits) in [
        (format!("Pause subscription {name}"), ActionKind::PauseSubscription, is_retrying),
        (
            "Retry all now".to_owned(),
            ActionKind::RetryNow,
            is_retrying && lines().any(|line| line.retrying > 0),
        ),
    ] {
        let LinkedAction { form_url, action } = prefilled(principal, kind, &[("name", name)]);
        if suits && is_running && action.unavailable.is_none() {
            actions.push(Offer { label, form_url });
        }
    }

    if may_have_held_records
        && lines().any(|line| line.held > 0)
        && missing(principal, required_permissions(Resume::Retry)).is_none()
    {
        let form_url = url("/console/select-records/retry", &[("subscription", name)]);
        actions.push(Offer { label: "Retry held records".to_owned(), form_url });
    }
    actions
}

/// The label and URL of the page that replaces the problem's CLI commands. `None` if the remedy is
/// outside the console.
fn console_link(problem: &StatusProblem) -> Option<(&'static str, String)> {
    let command = &problem.next.first()?.command;
    // The word after `countersign`.
    let group = command.split(' ').nth(1)?;
    let subscription = problem.subscription.as_deref().unwrap_or_default();

    // The first arm that matches wins, so a specific code precedes its command group.
    Some(match (problem.code.as_str(), group) {
        // An operator has paused delivery.
        (code::FENCED, _) => match &problem.destination {
            Some(name) => ("Unpause", pause_url("lift", "DESTINATION", name)),
            None => ("Unpause", pause_url("lift", "EVERYTHING", "")),
        },
        (code::FROZEN, "outbox") => ("Unfreeze", "/console/outbox/resume".to_owned()),
        (code::UNVERIFIED_EVENTS, _) => {
            ("Show the events", url("/console/events", &[("state", "LEGACY_RECORDED_UNVERIFIED")]))
        }
        (code, _) if code.starts_with("BACKLOG_") => {
            ("Show the backlog", "/console/deployment#destinations".to_owned())
        }
        (_, "events") => ("Show the failed events", "/console/events".to_owned()),
        (_, "inbox") if command.contains("--retrying") => {
            ("Show the retrying records", RETRYING.of_subscription(subscription))
        }
        (code::SUBSCRIPTION_PAUSED | code::PAUSE_NEARS_RETENTION, _) => {
            ("Unpause", url("/console/actions/unpause_subscription", &[("name", subscription)]))
        }
        (_, "inbox") => ("Show the held records", HELD.of_subscription(subscription)),
        (_, "replay") => ("Show the replays", "/console/replays".to_owned()),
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

/// Findings are written for a log line, without a capital or a final period.
/// A leading table name keeps its case.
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
