//! Text output of the `inbox`, `replay` and `subscriptions` commands.
//! A list item's first word is its ID.

use crate::operator::render::{INDENT, approvals, one_line, plural, prefixed};
use crate::operator::suggestion::{action_on, action_with};
use application_core::shell::option;
use domain_core::topic::LogTopic;
use library_operator_api::attempts::{FailedAttempt, RetryLine, next_attempt};
use library_operator_api::dead_letters::DeadLetterCount;
use library_operator_api::inbox::HeldLine;
use library_operator_api::records::RecordCounts;
use library_operator_api::replay::ReplayLine;
use library_operator_api::subscriptions::{ReceiveOnlyLine, SubscriptionLine};
use std::fmt::Write as _;

/// A replay, which makes a consumer read part of its topic again, with its progress.
pub(super) fn replay(replay: &ReplayLine) -> String {
    let id = &replay.id;
    let state = &replay.state;
    let consumer = &replay.consumer;
    let mut lines = vec![format!("{id}  {state}  consumer {consumer}  topic {}", replay.topic)];
    lines.extend(replay.selection.iter().map(|selection| format!("selection: {selection}")));
    lines.extend(replay.requested.iter().map(|request| format!("requested {request}")));
    if let (Some(matched), Some(sha256)) = (replay.matched, &replay.sha256) {
        lines.push(format!("{}, SHA-256 {sha256}", plural(matched, "matching event")));
    }

    lines.extend(replay.outcome());
    lines.extend(approvals(&replay.approvals, state));
    lines.extend(replay.remaining().map(|left| plural(left, "record") + " left to read"));
    lines.extend(replay.problem.clone());
    lines.join(INDENT) + &prefixed("\n  waiting for ", replay.waits_for.as_ref())
}

pub(super) fn held_record(held: &HeldLine) -> String {
    let details = held.details.as_ref();
    // A held record is *released* once an operator has asked for its retry.
    let retrying = if held.released { "queued for retry  " } else { "" };
    format!(
        "{}  blocks {} of its key  held since {}{}{}  {retrying}{}",
        held.record,
        plural(held.blocks, "later record"),
        held.since,
        prefixed(
            "  ",
            details.and_then(|details| details.aggregate_name()).as_deref().map(one_line)
        ),
        prefixed("  ", details.and_then(|details| details.contract.as_deref()).map(one_line)),
        one_line(&held.failure)
    )
}

pub(super) fn held_details(held: &HeldLine) -> String {
    let retry = action_on("inbox retry", &held.record);
    let skip = skip_command(&held.record);
    let mut attempts = String::new();
    for attempt in held.details.iter().flat_map(|details| &details.failures) {
        let _ = write!(
            attempts,
            "{INDENT}{}  attempt failed: {}",
            attempt.at,
            one_line(&attempt.reason)
        );
    }

    format!(
        "{}\n  event ID: {}{attempts}\n\n\
         Fix the cause and retry the record, or skip it, in which case the consumer never applies it:\n  \
         {retry}\n  \
         {skip}",
        held_record(held),
        one_line(held.event_id.as_deref().unwrap_or("unknown"))
    )
}

pub(super) fn retrying_record(retry: &RetryLine) -> String {
    let mut line = format!(
        "{}  {} failed attempts  next {}",
        retry.record,
        retry.attempts,
        next_attempt(&retry.retry_at)
    );
    if let Some(details) = &retry.details {
        let cause = details.failures.last().map(|latest| &latest.reason);
        for text in details.aggregate_name().iter().chain(&details.contract).chain(cause) {
            let _ = write!(line, "  {}", one_line(text));
        }
    }
    line
}

pub(super) fn retrying_details(retry: &RetryLine) -> String {
    let retry_now = action_on("inbox retry", &retry.record);
    let hold = action_on("inbox hold", &retry.record);
    let skip = skip_command(&retry.record);
    format!(
        "{}\n  event ID: {}\n\n\
         The record is retried automatically. To retry it now, stop its retries or abandon it:\n  \
         {retry_now}\n  \
         {hold}\n  \
         {skip}",
        retrying_record(retry),
        one_line(retry.event_id.as_deref().unwrap_or("unknown"))
    )
}

fn skip_command(record: &str) -> String {
    action_with("inbox skip", record, "--approval CHANGE")
}

/// The total, and a count for each value of each filter, written as the option that selects it.
pub(super) fn counts(counts: &RecordCounts) -> String {
    let mut text = plural(counts.total, "record");
    for (filter, values) in counts.by_filter() {
        for (value, records) in values {
            let _ = write!(
                text,
                "\n{records:>7}  {}",
                option(&format!("--{filter}"), &one_line(value))
            );
        }
    }
    text
}

pub(super) fn failed_attempt(attempt: &FailedAttempt) -> String {
    // Only a webhook's attempt has a real HTTP status.
    let status = attempt.status.map(|status| {
        if attempt.is_from_worker() { "worker".to_owned() } else { status.to_string() }
    });
    // Escaped, because a response may contain terminal control sequences.
    format!(
        "{}  {}  {}  {:?}",
        attempt.at,
        status.as_deref().unwrap_or("-"),
        one_line(&attempt.reason),
        attempt.excerpt.as_deref().unwrap_or_default()
    )
}

pub(super) fn subscription(subscription: &SubscriptionLine) -> String {
    // Without a broker, a subscription reads a log of events in the database.
    let place = if LogTopic::parse(&subscription.topic).is_some() { "the log" } else { "Kafka" };
    let mut lines = vec![format!(
        "{}  {}  {}  lag {} ({} unread in {place}, {} stored in the database, of which {} held and {} retrying)  reported {}{}",
        subscription.name,
        subscription.state,
        subscription.topic,
        subscription.lag,
        subscription.unread,
        subscription.stored,
        subscription.held,
        subscription.retrying,
        subscription.reported_at.as_deref().unwrap_or("never"),
        prefixed("  ", warning(subscription))
    )];
    lines.extend(subscription.workers.then(|| "delivers to workers".to_owned()));
    lines.extend(subscription.reason.clone());
    for missing in &subscription.missing_workers {
        lines.push(format!("no worker for {} since {}", missing.contract, missing.since));
    }
    lines.extend(
        subscription.paused_seconds.map(|seconds| format!("paused by an operator {seconds} s ago")),
    );

    let filtered = subscription.filtered.filter(|count| *count > 0);
    lines.extend(filtered.map(|count| format!("records filtered out: {count}")));
    lines.extend(subscription.oldest_retries.iter().map(|retry| {
        let latest = retry.details.as_ref().and_then(|details| details.failures.last());
        let cause = latest.map(|failure| format!(" ({})", one_line(&failure.reason)));
        format!(
            "retrying {}, next attempt {}{}",
            retry.record,
            next_attempt(&retry.retry_at),
            cause.unwrap_or_default()
        )
    }));

    if let Some(DeadLetterCount { count, latest }) = &subscription.dead_letters {
        let cause = latest.cause_and_topic();
        lines.push(format!("dead letters: {count}, the latest at {} {cause}", latest.at));
    }

    let losses = subscription.possible_loss.iter();
    lines.extend(losses.map(|loss| format!("topic replaced: {loss}")));
    lines.join(INDENT)
}

/// What is wrong with an active subscription, in lower case.
pub(crate) fn warning(subscription: &SubscriptionLine) -> Option<String> {
    subscription.warning().map(|name| name.to_ascii_lowercase().replace('_', " "))
}

/// A consumer that reads its topic itself, and uses the database only to discard duplicates.
pub(super) fn receive_only(consumer: &ReceiveOnlyLine) -> String {
    format!(
        "{}  RECEIVE_ONLY  last receipt {}  event {}{INDENT}\
         it only calls countersign.receive; its lag, its failures and whether it is running are not monitored",
        one_line(&consumer.name),
        consumer.last_receipt_at,
        one_line(&consumer.last_event_id)
    )
}
