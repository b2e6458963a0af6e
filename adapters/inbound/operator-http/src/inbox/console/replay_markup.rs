//! Renders replays as HTML. A replay makes a consumer read the selected records of its topic again.

use super::replays::url;
use crate::console::action::steps::request_facts;
use crate::console::page::{badge, count, prose, quantity};
use crate::console::table::{person, table};
use crate::console::words;
use library_operator_api::replay::ReplayLine;
use maud::{Html, html};

/// A table with a row for each replay.
pub(super) fn list(replays: &[ReplayLine]) -> Html {
    let head =
        html! { th { "Replay" } th { "State" } th { "Selection and progress" } th { "Requested" } };
    table("Replays", &head, &html! { @for replay in replays { (row(replay)) } })
}

fn row(replay: &ReplayLine) -> Html {
    html! {
        tr {
            td.name { a href=(url(&replay.id)) { (words::consumer(&replay.consumer)) " replays " (replay.topic) } }
            td { (badge(&replay.state)) }
            td.line.wrap {
                @if let Some(selection) = &replay.selection { p { (selection) } }
                (progress(replay))
            }
            td.people {
                @if let Some(request) = &replay.requested {
                    "by " (person(&request.by)) " for " (request.reference) ": " (request.reason)
                }
                @if let Some(approver) = &replay.approver { p { "approved by " (person(approver)) } }
            }
        }
    }
}

/// Everything that an operator needs to approve or start a replay.
pub(super) fn summary(replay: &ReplayLine) -> Html {
    html! {
        p.subject { (words::consumer(&replay.consumer)) " replays " (replay.topic) " " (badge(&replay.state)) }
        (progress(replay))
        dl.facts {
            @if let Some(selection) = &replay.selection { dt { "Selected" } dd { (selection) } }
            dt { "Applied events" } dd { @if replay.reprocesses() { "are applied again" } @else { "are ignored" } }
            (request_facts(replay.requested.as_ref(), &replay.approvals))
            @if let Some(sha256) = &replay.sha256 { dt { "SHA-256 of the events" } dd { code { (sha256) } } }
        }
    }
}

/// Why the replay is stalled or waiting, how many events match, and what becomes of them.
fn progress(replay: &ReplayLine) -> Html {
    html! {
        @if let Some(problem) = &replay.problem { p.why { (prose(problem)) } }
        @if let Some(awaited) = &replay.waits_for { p { "Waiting for " (prose(awaited)) "." } }
        p.fine {
            @match replay.matched {
                Some(matched) => (quantity(&count(matched), "events")),
                None => "not counted",
            }
            @if let Some(left) = replay.remaining() { ", " (quantity(&count(left), "records")) " left" }
        }
        @for outcome in replay.outcome() { p.fine { (outcome) } }
    }
}
