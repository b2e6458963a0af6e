//! Text output of the operator commands. A list item's first word is its ID, wherever it has one.
//!
//! "Paused" always means by an operator; "blocked" and "parked" always mean behind a failed event.
//! An event's `blocks` is the number of later events of its aggregate that wait behind it.

use super::suggestion;
use application_core::shell::option;
use domain_core::bulk::BulkState;
use domain_core::consumption::Consumption;
use domain_core::delivery::{Disposition, State};
use domain_core::failure::FailureClass;
use domain_core::identity::SYSTEM_SCOPE;
use domain_core::severity::code;
use library_operator_api::approvals::Approval;
use library_operator_api::audit::AuditLine;
use library_operator_api::bulk::BulkProgress;
use library_operator_api::bulk_records::Requested;
use library_operator_api::causes::Cause;
use library_operator_api::event_actions::EventActions;
use library_operator_api::history::{HistoryLine, Replacement, TimelineEntry};
use library_operator_api::inbox::HeldRecords;
use library_operator_api::tenant;
use library_operator_api::view::EventDetails;
use library_operator_api::view::{EventLine, OutboxStatus, PauseLine};
use std::fmt::Write as _;

/// The API stops counting parked events, the events of a cause, and blocked aggregates at this
/// number.
const COUNT_LIMIT: u64 = 1_000;
pub(crate) const INDENT: &str = "\n  ";

pub(crate) fn event(event: &EventLine) -> String {
    format!(
        "{}  {}  {}  {}  since {}{}",
        event.event_id,
        event.state,
        tenant::qualify(&event.aggregate, Some(&event.tenant)),
        parked(event.blocks),
        event.since,
        prefixed("  ", event.failure.as_ref())
    )
}

/// Renders an event in any state, with one word for each subscription.
pub(crate) fn history_line(event: &HistoryLine) -> String {
    let mut text = format!(
        "{}  {}  {}  {} {}  {}",
        event.event_id,
        event.appended_at,
        event.state,
        event.aggregate_type,
        event.aggregate_id,
        event.contract
    );
    if event.tenant != SYSTEM_SCOPE {
        let _ = write!(text, "  tenant {}", event.tenant);
    }

    if event.parked {
        text += "  parked";
    }

    for delivery in &event.subscriptions {
        let is_unsent = delivery.is_unpublished() || delivery.awaits_publication();
        let state = delivery.reason.as_ref().filter(|_| is_unsent).unwrap_or(&delivery.state);
        let _ = write!(text, "  {}={state}", delivery.name());
    }
    text += &prefixed("  replaces ", event.replaces.as_ref().map(replacement));
    text += &prefixed("  replaced with ", event.replaced_by.as_ref().map(replacement));
    text + &prefixed("  ", event.failure.as_ref())
}

fn replacement(other: &Replacement) -> String {
    format!("{} (by {} at {})", other.event_id, other.by, other.at)
}

fn timeline_entry(step: &TimelineEntry) -> String {
    let TimelineEntry { at, what, by, .. } = step;
    if let Some(consumer) = by
        && step.stage == "subscription"
    {
        return format!("{at}  {consumer}: {what}");
    }

    let description =
        if step.stage == "operator" { format!("{} ({what})", step.title()) } else { what.clone() };
    let actor = prefixed(" by ", by.as_ref());
    let reason = prefixed(": ", step.why.as_ref());
    let approval = prefixed("; ", step.approval.as_ref());
    format!("{at}  {description}{actor}{reason}{approval}")
}

pub(crate) fn parked(events: u64) -> String {
    format!("{} parked", capped(events, COUNT_LIMIT))
}

/// Renders a blocked or paused aggregate, given its first pending event.
pub(crate) fn aggregate(first: &EventLine) -> String {
    let id = &first.event_id;
    let key = &first.record_key;
    let aggregate = tenant::qualify(&first.aggregate, Some(&first.tenant));
    let since = &first.since;

    match State::from_name(&first.state) {
        // The first event has not failed, so a pause holds it back.
        Some(State::Ready) => format!(
            "{aggregate}  paused by an operator  {} pending  oldest since {since}{}",
            capped(first.blocks + 1, COUNT_LIMIT),
            pause_commands(key)
        ),
        _ => format!(
            "{aggregate}  blocked behind a failed event ({})  {}  since {since}{}\n  \
             details: {}",
            first.state,
            parked(first.blocks),
            prefixed("  ", first.failure.as_ref()),
            suggestion::read_of("events show", id)
        ),
    }
}

/// A paused aggregate that has no waiting event.
pub(crate) fn idle_pause(pause: &PauseLine) -> String {
    let aggregate = pause.aggregate_in_words().unwrap_or_else(|| pause.name.clone());
    format!("{aggregate}  paused by an operator{}", pause_commands(&pause.name))
}

/// The lines with the commands that explain and remove the pause of an ordering key.
fn pause_commands(key: &str) -> String {
    format!(
        "\n  reason:  {}\n  unpause: {}",
        suggestion::read(&format!("audit list --subject {key}")),
        suggestion::action_on("aggregates unpause", key)
    )
}

pub(crate) fn cause(cause: &Cause) -> String {
    let mut text = format!(
        "{}  {} failed  {} parked  {}  {}  since {}",
        cause.failure.as_deref().unwrap_or("HOLD"),
        capped(cause.events, COUNT_LIMIT),
        capped(cause.blocks, cause.blocks_counted_to()),
        cause.destination,
        cause.contract,
        cause.first
    );

    for field in &cause.fields {
        let events = plural(field.events, "event");
        let _ = write!(text, "{INDENT}{} is {} in {events}", field.field, field.problem);
    }

    let remedy = match cause.failure.as_deref().map(FailureClass::from_name) {
        Some(Some(class)) => application_core::advice(class),
        // A newer server's class.
        Some(None) => &cause.runbook,
        None => {
            "An operator held these events; `countersign events show` says why. Requeue them to send them."
        }
    };
    text + INDENT + remedy
}

/// The labelled lines that describe an event.
fn event_fields(event: &EventDetails) -> String {
    // The relay's database user inserts the replacements of a bulk compensation, so naming the
    // user would mislead.
    let is_reappended = event.replaces.as_ref().is_some_and(|original| original.bulk_id.is_some());
    let appended = format!(
        "{}{} as {} v{}, sensitivity {}",
        event.appended_at,
        prefixed(" by ", event.appended_by.as_ref().filter(|_| !is_reappended)),
        event.contract,
        event.payload_version,
        event.sensitivity
    );

    let destination = event.destination.clone() + &prefixed(", partition ", event.partition);
    let blocks = (event.blocks > 0).then(|| parked(event.blocks) + " behind this event");

    let fields = [
        ("appended", Some(appended)),
        ("destination", Some(destination)),
        ("aggregate", Some(event.aggregate.clone())),
        ("tenant", Some(event.tenant.clone())),
        ("record key", Some(event.record_key.clone())),
        ("offset", event.offset.map(|offset| offset.to_string())),
        ("failure", event.failure.clone()),
        ("blocking", blocks),
        ("parked behind", event.waits_for.clone()),
        ("replaces", event.replaces.as_ref().map(replacement)),
        (
            "replaced by",
            event
                .replaced_by
                .as_ref()
                .map(replacement)
                .or_else(|| event.compensating_event_id.clone()),
        ),
        ("legal hold", (event.legal_hold == Some(true)).then(|| "yes".to_owned())),
    ];
    labelled(fields)
}

/// Renders an event with its subscriptions, timeline and next steps. `actions` are those that can
/// succeed, if the server listed them.
pub(crate) fn event_details(actions: Option<&EventActions>, event: &EventDetails) -> String {
    let mut text = format!("{}  {}{}", event.event_id, event.state, event_fields(event));
    for delivery in &event.subscriptions {
        let name = delivery.name();
        let state = &delivery.state;
        let _ = write!(text, "{INDENT}{:<13} {name}: {state}", "subscription");
        if delivery.is_unsubscribed() || delivery.is_unpublished() || delivery.awaits_publication()
        {
            let _ = write!(text, " ({delivery})");
        }
    }

    for step in &event.timeline {
        let _ = write!(text, "{INDENT}{}", timeline_entry(step));
    }

    for delivery in &event.subscriptions {
        if let Some(record) = &delivery.record
            && delivery.state == Consumption::Held.as_str()
        {
            let _ = write!(
                text,
                "\n\nSubscription {} holds this event. For the next steps:\n  {}",
                delivery.name(),
                suggestion::read_of("inbox show", record)
            );
        }

        if let Some(topic) = delivery.current_dead_letter().and_then(|sent| sent.topic.as_ref()) {
            let flags = [option("--topic", topic), option("--event", &event.event_id)].join(" ");
            let _ = write!(
                text,
                "\n\nSubscription {} dead-lettered this event. Fix the cause, and then preview its \
                 replay:\n  {}",
                delivery.name(),
                suggestion::action_with("replay count", &delivery.consumer, &flags)
            );
        }
    }

    // An event can be both paused and parked, and is sent only once both are resolved.
    if let Some(pause) = &event.paused_by {
        let _ = write!(
            text,
            "\n\nAn operator paused delivery for {pause}. To unpause it:\n  {}",
            suggestion::with_audit_flags(&pause.unpause_command(), "")
        );
    }
    text + &prefixed("\n\n", next_steps(event, actions))
}

/// An indented line for each field that has a value.
pub(crate) fn labelled<const N: usize>(fields: [(&str, Option<String>); N]) -> String {
    let lines = fields.map(|(label, value)| prefixed(&format!("{INDENT}{label:<13} "), value));
    lines.concat()
}

fn next_steps(event: &EventDetails, actions: Option<&EventActions>) -> Option<String> {
    let why_no_requeue = actions.and_then(|actions| actions.requeue_unavailable.as_deref());
    let command = |verb: &str, flags: &str| {
        let id = &event.event_id;
        format!("{INDENT}{}", suggestion::action_with(&format!("events {verb}"), id, flags))
    };

    let approval = "--approval CHANGE";
    match State::from_name(&event.state) {
        Some(State::Exhausted | State::Hold) => {
            let class = event.failure.as_deref().and_then(|failure| failure.split(':').next());
            let permanent =
                class.and_then(FailureClass::from_name).is_some_and(FailureClass::is_permanent);
            // A server that lists the actions decides. Otherwise the failure class does.
            let cannot_requeue =
                if actions.is_some() { why_no_requeue.is_some() } else { permanent };
            let remedy = if cannot_requeue {
                command("compensate", &format!("--with ID {approval}"))
            } else {
                command("requeue", "")
            };

            // The advice for a failure that is not permanent suggests a requeue, so it is replaced.
            let advice = match why_no_requeue {
                Some(reason) if !permanent => {
                    format!("Requeue is unavailable: {reason}. Run one of:")
                }
                _ => event.advice.as_deref().unwrap_or("Run one of:").to_owned(),
            };
            Some(format!("{advice}{remedy}{}", command("skip", approval)))
        }
        Some(State::LegacyRecordedUnverified) => Some(format!(
            "No acknowledgement is recorded. \
             Requeue the event if it is missing from the topic, otherwise accept it.{}{}",
            why_no_requeue
                .map_or_else(|| command("requeue", ""), |reason| format!("{INDENT}({reason})")),
            command("accept", approval)
        )),
        _ => event.waits_for.as_ref().map(|failed| {
            format!(
                "This event is parked behind a failed event of its aggregate. \
                 Resolve that event first:\n  \
                 {}",
                suggestion::read_of("events show", failed)
            )
        }),
    }
}

pub(crate) fn outbox_status(status: &OutboxStatus) -> String {
    let count = |events| capped(events, OutboxStatus::COUNTED);
    let findings = status.findings.iter().map(|finding| {
        format!(
            "! {} for {} s: {}: {}\n    runbook: {}",
            finding.code, finding.seconds, finding.about, finding.text, finding.runbook
        )
    });

    let mut lines: Vec<_> = findings.collect();
    let stalled = (status.findings.iter()).any(|finding| finding.code == code::CUTOVER_STALLED);
    let appends = if !status.frozen {
        "accepted"
    } else if stalled {
        "frozen; see `countersign cutover status`"
    } else {
        "frozen by an operator; rejected until `countersign outbox unfreeze`"
    };

    lines.push(format!(
        "publisher: {}, epoch {}\nappends: {appends}\nunresolved events: {}{}\n\
         failed events: {} EXHAUSTED, {} HOLD\naggregates blocked behind a failed event: {}",
        status.authority,
        status.epoch,
        count(status.unresolved),
        prefixed("\noldest unresolved event: appended at ", status.oldest.as_ref()),
        count(status.exhausted),
        count(status.held),
        capped(status.aggregates, COUNT_LIMIT),
    ));

    if let Some(records @ 1..) = status.records_held {
        lines.push(format!(
            "records held by consumers: {}; see `countersign inbox list`",
            capped(records, HeldRecords::MOST.into())
        ));
    }

    lines.extend(status.pauses.iter().map(|pause| format!("paused by an operator: {pause}")));
    lines.join("\n")
}

/// The infinitive and past participle of an action on events.
pub(crate) fn verb(disposition: Disposition) -> (&'static str, &'static str) {
    match disposition {
        Disposition::Requeue => ("requeue", "requeued"),
        Disposition::Hold => ("hold", "put in HOLD"),
        Disposition::Skip => ("skip", "skipped"),
        Disposition::Compensate => ("compensate", "compensated"),
        Disposition::AcceptLegacy => ("accept", "accepted"),
    }
}

fn bulk_verb(bulk: &BulkProgress) -> &str {
    match Disposition::from_name(&bulk.disposition) {
        _ if bulk.republish.is_some() => "republish",
        _ if bulk.retries_records() => "retry",
        Some(disposition) => {
            let (infinitive, _) = verb(disposition);
            infinitive
        }
        None => &bulk.disposition,
    }
}

/// The effect of a bulk action, as a phrase that starts with its verb.
pub(crate) fn bulk_summary(bulk: &BulkProgress) -> String {
    let verb = bulk_verb(bulk);
    let waiting = bulk.waiting;
    if let Some(republish) = &bulk.republish {
        let events = plural(bulk.matched, "event");
        let aggregates = plural(bulk.aggregates, "aggregate");
        return format!("{verb} {events} of {aggregates}: {}", republish.selection(bulk.matched));
    }

    match &bulk.records {
        Some(_) => format!(
            "{verb} {} of {} ({}), with {waiting} more stored behind them",
            plural(bulk.matched, "held record"),
            plural(bulk.aggregates, "key"),
            bulk.filter()
        ),
        None => format!(
            "{verb} {} of {}, with {waiting} more parked behind them",
            plural(bulk.matched, "event"),
            plural(bulk.aggregates, "aggregate")
        ),
    }
}

pub(crate) fn bulk(bulk: &BulkProgress) -> String {
    let id = &bulk.bulk_id;
    let state = &bulk.state;
    let done = bulk.result();
    let mut lines = vec![format!("{id}  {state}  {}", bulk_summary(bulk))];
    lines.extend(bulk.warnings().iter().map(|text| format!("warning: {text}")));

    // The summaries of the other kinds include their filters.
    if bulk.records.is_none() && bulk.republish.is_none() {
        lines.push(match bulk.filter() {
            filter if filter.is_empty() => "filter: none".to_owned(),
            filter => format!("filter: {filter}"),
        });
    }

    lines.extend(bulk.requested.iter().map(|request| format!("requested {request}")));
    if let Some(filter) = bulk.list_filter() {
        let flags: String = filter
            .iter()
            .map(|(name, value)| format!(" {}", option(&format!("--{name}"), value)))
            .collect();
        let command = suggestion::read(&format!("events list{flags}"));
        lines.push(format!("review: {command}"));
    }
    if bulk.offers_export() {
        lines.push(format!(
            "keep a copy: {} > events.jsonl",
            suggestion::action_on("bulk export", id)
        ));
    }

    lines.extend(approvals(&bulk.approvals, state));
    lines.push(format!(
        "{} {done}, {} changed since the preview, {} rejected",
        bulk.applied, bulk.conflicted, bulk.failed
    ));

    let republish = bulk.republish.as_ref();
    lines.extend(republish.and_then(|republish| republish.blocked_by.clone()));
    if republish.is_some() && state == BulkState::Previewed.as_str() {
        lines.push(format!(
            "retention keeps these and all later events for a day, unless you run: {}",
            suggestion::action_on("bulk cancel", id)
        ));
    }

    let refusals = bulk.refusals.iter();
    lines.extend(refusals.map(|refused| format!("{}: {}", refused.event_id, refused.why)));
    let history = format!("audit list {}", option("--subject", id));
    lines.push(format!("history: {}", suggestion::read(&history)));

    if state == BulkState::Paused.as_str() {
        let check = match bulk.records {
            Some(_) => "inbox list",
            None if republish.is_some() => "outbox status",
            None => "events causes",
        };
        lines.push(format!("check the results so far: {}", suggestion::read(check)));
        lines.push(format!("then continue: {}", suggestion::action_on("bulk resume", id)));
    }
    lines.join(INDENT)
}

/// A line for each approval of an action in this state.
pub(crate) fn approvals(approvals: &[Requested], state: &str) -> Vec<String> {
    let Some((latest, replaced)) = approvals.split_last() else {
        return Vec::new();
    };
    let is_preview = state == BulkState::Previewed.as_str();
    let next = if is_preview { "; a different operator must start it" } else { "" };
    let replaced = replaced.iter().map(|approval| format!("replaced approval {approval}"));
    replaced.chain([format!("approved {latest}{next}")]).collect()
}

/// Escapes the control characters of another system's text, so that it can neither add lines to a
/// list nor reverse the text that follows it.
pub(crate) fn one_line(text: &str) -> String {
    let escaped = text.chars().map(|character| {
        let sets_direction = matches!(character, '\u{202A}'..='\u{202E}' | '\u{2066}'..='\u{2069}');
        if character.is_control() || sets_direction {
            character.escape_debug().to_string()
        } else {
            character.to_string()
        }
    });
    escaped.collect()
}

pub(crate) fn audit_row(row: &AuditLine, subject: &str, approval: Option<&Approval>) -> String {
    let mut text = format!(
        "{}  {}  {}  {} ({})  {}",
        row.number,
        row.acted_at,
        row.operator,
        row.title(),
        row.act,
        subject
    );
    text += &prefixed("  ", row.reason.as_ref());
    if let Some(reference) = &row.reference {
        let _ = write!(text, " ({reference})");
    } else if let Some(denial) = row.denial() {
        let _ = write!(text, "  {}", denial.why);
    } else if row.details != "{}" {
        let _ = write!(text, "  {}", row.details);
    }
    text + &prefixed("  ", approval)
}

/// Formats a count that the API stops at `limit`.
fn capped(count: u64, limit: u64) -> String {
    if count < limit { count.to_string() } else { format!("at least {count}") }
}

pub(crate) fn plural(count: u64, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}

/// `prefix` and the value, or nothing if there is no value.
pub(crate) fn prefixed(prefix: &str, value: Option<impl std::fmt::Display>) -> String {
    value.map_or_else(String::new, |value| format!("{prefix}{value}"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn foreign_text_keeps_its_quotes_but_not_its_line_breaks_or_direction_overrides() {
        assert_eq!(one_line("the worker's\n\u{202E}주문"), r"the worker's\n\u{202e}주문");
    }

    #[test]
    fn shows_both_reasons_when_an_event_is_paused_and_parked() {
        // `waitsFor` is the failed event that it is parked behind, and `keptBack` is the pause.
        let event = json!({
            "eventId": "e-2", "state": "READY", "blocks": 0, "appendedAt": "2026-01-31T03:00:00Z",
            "contract": "shop.order.placed", "payloadVersion": 1, "sensitivity": "INTERNAL",
            "destination": "shop-events", "tenant": "system", "aggregate": "order 1", "recordKey": "k",
            "deliveryGeneration": 1, "rowVersion": 0, "history": [],
            "waitsFor": "e-1", "keptBack": { "kind": "DESTINATION", "name": "shop-events" },
        });
        let text = event_details(None, &serde_json::from_value(event).unwrap());
        assert!(text.contains("An operator paused delivery for destination shop-events"), "{text}");
        assert!(text.ends_with("countersign events show e-1"), "{text}");
    }

    #[test]
    fn status_separates_blocked_aggregates_from_pauses() {
        // `fences` are pauses. The API stops counting events at 10,000, and aggregates at 1,000.
        let status = json!({
            "at": "2026-01-31T03:00:00Z", "epoch": 1, "authority": "POLLING_V2", "frozen": false,
            "fences": [{ "kind": "EVERYTHING", "name": "" }],
            "unresolved": 10_000, "exhausted": 1_500, "held": 0, "aggregates": 1_000,
        });
        assert_eq!(
            outbox_status(&serde_json::from_value(status).unwrap()),
            "publisher: POLLING_V2, epoch 1\nappends: accepted\nunresolved events: at least 10000\n\
             failed events: 1500 EXHAUSTED, 0 HOLD\naggregates blocked behind a failed event: at least 1000\n\
             paused by an operator: the whole outbox"
        );
    }
}
