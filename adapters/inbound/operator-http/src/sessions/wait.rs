//! `Prefer: wait=N` of RFC 7240: a request for an outcome or for updates waits until there is one.
//!
//! A waiting request is notified of this process's *commits* of updates, and polls for those of
//! other processes.
//!
//! Invariant: every answer is authorized after the wait, like that of a new request.

use super::message::{Operation, Received};
use super::polls::{Polls, wait_until};
use super::{Endpoint, Reply};
use application_core::operator::Principal;
use axum::http::header::{ACCEPT, CONTENT_TYPE};
use axum::http::{HeaderMap, HeaderName, HeaderValue};
use axum::response::{IntoResponse as _, Response};
use futures_util::StreamExt as _;
use serde_json::Value;
use sessions_core::ports::{SessionCommit, SessionCommits};
use std::time::Duration;
use tokio::time::Instant;

const LONGEST_WAIT_SECONDS: u64 = 25;
const BATCH_MEDIA_TYPE: &str = "application/cloudevents-batch+json";
const PREFER: HeaderName = HeaderName::from_static("prefer");
const PREFERENCE_APPLIED: HeaderName = HeaderName::from_static("preference-applied");

/// A request that waits, with what it needs to ask again.
struct Waiter<'a> {
    endpoint: &'a Endpoint,
    principal: &'a Principal,
    id: String,
    expected_source: Option<String>,
    /// Reads an outcome or updates.
    read: Operation,
    commits: SessionCommits,
    polls: Polls,
    deadline: Instant,
}

/// Answers a posted message, after waiting if it prefers that and is able to.
pub(super) async fn answer(
    endpoint: &Endpoint,
    principal: &Principal,
    headers: &HeaderMap,
    received: Received,
) -> Response {
    let awaited =
        received.operation.as_ref().ok().and_then(|operation| awaited_read(operation, headers));
    let session = awaited.as_ref().and_then(|read| read.session_id().parse().ok());
    let (Some(seconds), Some(read), Some(session)) = (preferred_wait(headers), awaited, session)
    else {
        return endpoint.answer(principal, received, None).await.into_response();
    };

    // A request that finds too many others waiting is answered at once.
    let permit = endpoint.waiters.try_acquire().ok();
    let seconds = if permit.is_some() { seconds } else { 0 };

    // It subscribes before its first read, so that it misses no commit.
    let mut waiter = Waiter {
        endpoint,
        principal,
        id: received.id.clone(),
        expected_source: received.expected_source.clone(),
        read,
        commits: endpoint.host.follow(&session),
        polls: Polls::idle(),
        deadline: Instant::now() + Duration::from_secs(seconds),
    };

    let mut response = if matches!(received.operation, Ok(Operation::Command { .. })) {
        let replies = waiter.receipt_and_outcome(received).await;
        ([(CONTENT_TYPE, BATCH_MEDIA_TYPE)], Value::Array(replies).to_string()).into_response()
    } else {
        waiter.polls.read_now();
        waiter.until_ready().await.into_response()
    };

    if permit.is_some() {
        let applied = HeaderValue::try_from(format!("wait={seconds}")).expect("it is ASCII");
        response.headers_mut().insert(PREFERENCE_APPLIED, applied);
    }
    response
}

impl Waiter<'_> {
    /// Submits a command, and returns its *receipt*, which says whether it was admitted, followed
    /// by its outcome. A command that is not admitted has only the first reply.
    async fn receipt_and_outcome(&mut self, command: Received) -> Vec<Value> {
        let receipt = self.endpoint.answer(self.principal, command, None).await.message;
        match receipt["data"]["disposition"].as_str() {
            Some("accepted") => {}
            // It was admitted earlier, and may have its outcome already.
            Some("duplicate") => self.polls.read_now(),
            _ => return vec![receipt],
        }
        vec![receipt, self.until_ready().await.message]
    }

    /// Returns the first reply that is worth waiting for, or the one at the deadline.
    async fn until_ready(&mut self) -> Reply {
        if matches!(self.read, Operation::Outcome { .. }) {
            self.polls.expect_activity();
        }

        loop {
            // Without a commit, the store is read: a poll is due, or a commit was not passed on.
            let commit = tokio::select! {
                biased;
                () = wait_until(self.polls.due.min(self.deadline)) => None,
                Some(commit) = self.commits.next() => commit,
            };
            if let Some(commit) = commit.as_deref().filter(|commit| !self.is_answered_by(commit)) {
                self.pass_over(commit);
                continue;
            }

            let received = Received {
                id: self.id.clone(),
                expected_source: self.expected_source.clone(),
                operation: Ok(self.read.clone()),
            };
            let reply = self.endpoint.answer(self.principal, received, commit.as_deref()).await;

            let data = &reply.message["data"];
            let is_empty = data["events"].as_array().is_some_and(Vec::is_empty);
            let must_wait = is_empty || data["state"] == "pending";
            if !must_wait || Instant::now() >= self.deadline {
                return reply;
            }
            self.polls.after_read();
        }
    }

    /// Schedules the next read after a commit that does not have the answer.
    fn pass_over(&mut self, commit: &SessionCommit) {
        match &self.read {
            // Only the command's own admission proves that no other process has settled it yet.
            Operation::Outcome { command_id, .. } => {
                let first = commit.snapshot.updates.first();
                if first.is_some_and(|update| update.command.as_str() == command_id) {
                    self.polls.after_commit(commit.waits_for);
                } else {
                    self.polls.expect(commit.waits_for);
                }
            }
            _ => self.polls.read_now(),
        }
    }

    /// Whether the commit has the awaited outcome, or the updates directly after the cursor.
    fn is_answered_by(&self, commit: &SessionCommit) -> bool {
        match &self.read {
            Operation::Outcome { command_id, .. } => {
                command_id.parse().is_ok_and(|id| commit.snapshot.outcome_of(&id).is_some())
            }
            Operation::Updates { after, .. } => commit.follows(*after),
            _ => false,
        }
    }
}

/// The read that an operation can wait for. A command's outcome is a second message, so its client
/// must accept a batch.
fn awaited_read(operation: &Operation, headers: &HeaderMap) -> Option<Operation> {
    match operation {
        Operation::Outcome { .. } | Operation::Updates { .. } => Some(operation.clone()),
        Operation::Command { session_id, command_id, .. } => {
            header_items(headers, &ACCEPT)
                .find(|kind| kind.eq_ignore_ascii_case(BATCH_MEDIA_TYPE))?;
            let (session_id, command_id) = (session_id.clone(), command_id.clone());
            Some(Operation::Outcome { session_id, command_id })
        }
        Operation::Open { .. } | Operation::View { .. } => None,
    }
}

/// The seconds of the first `wait` preference. An invalid one is ignored, as the RFC requires.
fn preferred_wait(headers: &HeaderMap) -> Option<u64> {
    let mut preferences = header_items(headers, &PREFER).filter_map(|item| item.split_once('='));
    let (_, value) = preferences.find(|(name, _)| name.trim().eq_ignore_ascii_case("wait"))?;
    let seconds: u64 = value.trim().trim_matches('"').parse().ok()?;
    Some(seconds.min(LONGEST_WAIT_SECONDS))
}

/// The items of a comma-separated header, without their parameters.
fn header_items<'h>(
    headers: &'h HeaderMap,
    name: &HeaderName,
) -> impl Iterator<Item = &'h str> + use<'h> {
    let values = headers.get_all(name).into_iter().filter_map(|value| value.to_str().ok());
    values
        .flat_map(|value| value.split(','))
        .filter_map(|item| item.split(';').next())
        .map(str::trim)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_the_wait_preference_in_each_of_its_spellings() {
        for (values, expected) in [
            (&["wait=5"][..], Some(5)),
            (&["respond-async, Wait = \"7\"; note=1"], Some(7)),
            (&["handling=lenient", "wait=3", "wait=9"], Some(3)),
            (&["wait=3600"], Some(25)), // Capped at `LONGEST_WAIT_SECONDS`.
            (&["wait=-1"], None),
            (&["wait"], None),
            (&["await=5"], None),
        ] {
            let headers = values.iter().map(|value| (PREFER, HeaderValue::from_static(value)));
            assert_eq!(preferred_wait(&headers.collect()), expected, "{values:?}");
        }
    }
}
