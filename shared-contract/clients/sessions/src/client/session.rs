//! The client of one session: it submits commands and reads updates, and retries both.
//!
//! A session lives on a *host*, the service that runs its commands. Its history is a sequence of
//! numbered *updates*, and a *cursor* marks the last one that the client has applied. The host's
//! *source* identifies its database, and changes when that is replaced.
//!
//! Invariant: every request names the expected source. Because a host may ignore that, the session
//! is also reopened after any failure but a rate limit, before a command is retried.

use super::message::decode;
use super::transport::{Answer, Exchange, RequestError};
use super::{
    Client, ClientError, Cursor, Outcome, Profile, Receipt, Update, Verdict, View, Violation,
};
use crate::service::TokioTimer;
use application_core::clock::Timer as _;
use serde::Deserialize;
use serde_json::{Value, json};
use std::collections::VecDeque;
use std::time::Duration;
use tokio::time::Instant;

/// The shortest pause between reads of updates, and the first backoff after a failure.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// The first pause between reads of an outcome, if the host does not wait (long-poll).
/// It grows to [`POLL_INTERVAL`].
const FIRST_OUTCOME_POLL: Duration = Duration::from_millis(4);
/// The pause between reads of updates doubles from [`POLL_INTERVAL`] up to this.
const IDLE_POLL_INTERVAL: Duration = Duration::from_secs(2);
/// How long the host may answer without an update that the session has.
const GAP_LIMIT: Duration = Duration::from_secs(30);
const MAX_BACKOFF: Duration = Duration::from_secs(5);
const PAGE_SIZE: u32 = 100;

/// A session of a host. Clone it to submit commands while another task waits for updates.
#[derive(Clone)]
pub struct Session {
    client: Client,
    id: String,
    profile: Profile,
    is_open: bool,
    /// Updates that were read and not returned yet, and the cursor that they follow.
    read_ahead: Option<(Cursor, VecDeque<Value>)>,
    /// Since when the host has answered without the next update. It outlasts a dropped call.
    gap_since: Option<Instant>,
}

/// Consecutive updates of a session.
#[derive(Deserialize)]
struct Page {
    events: VecDeque<Value>,
    /// The sequence number of the session's last update.
    head: u64,
    /// Whether the host would wait for an update if there were none.
    #[serde(skip)]
    can_wait: bool,
}

impl Client {
    /// A session of this host. Its first call opens it, and creates it if it does not exist.
    pub fn session(&self, id: &str, profile: Profile) -> Session {
        Session {
            client: self.clone(),
            id: id.to_owned(),
            profile,
            is_open: false,
            read_ahead: None,
            gap_since: None,
        }
    }
}

impl Session {
    /// The cursor before the first update.
    pub fn start(&self) -> Cursor {
        Cursor::start(&self.client.source, &self.id)
    }

    /// Submits a command, and retries it under the same id until the host answers. After a crash of
    /// your own, submit it again with the same arguments.
    ///
    /// # Errors
    /// [`ClientError::Rejected`] has the code `conflict` if another command has this id.
    pub async fn submit(
        &mut self,
        id: &str,
        name: &str,
        input: Value,
    ) -> Result<Receipt, ClientError> {
        let command = json!({ "command_id": id, "name": name, "input": input });
        let receipt = self.request(Exchange::SUBMIT, command).await?.data;
        Ok(Receipt {
            sequence: decode(&receipt["admission_sequence"])?,
            is_duplicate: receipt["disposition"] == "duplicate",
        })
    }

    /// Like [`submit`](Self::submit) followed by [`outcome`](Self::outcome), but usually with one
    /// request.
    ///
    /// # Errors
    /// Those of both.
    pub async fn call(
        &mut self,
        id: &str,
        name: &str,
        input: Value,
    ) -> Result<Outcome, ClientError> {
        let command = json!({ "command_id": id, "name": name, "input": input });
        let reply = self.request(Exchange::CALL, command).await?.outcome.unwrap_or_default();
        match decode(&reply["outcome"])? {
            Some(outcome) => Ok(outcome),
            None => self.outcome(id).await,
        }
    }

    /// Reads the session's state, with the cursor from which [`next`](Self::next) follows it.
    ///
    /// # Errors
    /// [`ClientError::Violation`] if the host does not return the view's last update.
    pub async fn view(&mut self) -> Result<View, ClientError> {
        let mut view = self.request(Exchange::VIEW, json!({})).await?.data;
        let (state, sequence) = (view["state"].take(), decode::<u64>(&view["cursor"])?);
        if sequence == 0 {
            return Ok(View { state, cursor: self.start() });
        }

        // A cursor has the hash of its last update, so read that one update.
        let (after, limit) = (sequence - 1, 1);
        let page = self.read_page(after, sequence, limit).await?;
        let last = page.events.front().ok_or(Violation::MissingUpdate(sequence))?;
        Ok(View { state, cursor: self.start().skip_to(sequence, last)? })
    }

    /// Waits for the outcome of an admitted command.
    ///
    /// # Errors
    /// [`ClientError::Rejected`] has the code `not_found` if the command was not admitted.
    pub async fn outcome(&mut self, id: &str) -> Result<Outcome, ClientError> {
        let mut pause = FIRST_OUTCOME_POLL;
        loop {
            let asked = Instant::now();
            let reply = self.request(Exchange::OUTCOME, json!({ "command_id": id })).await?;
            if let Some(outcome) = decode(&reply.data["outcome"])? {
                return Ok(outcome);
            }

            // A host that waits has already used up the pause.
            TokioTimer.sleep(pause.saturating_sub(asked.elapsed())).await;
            pause = POLL_INTERVAL.min(4 * pause);
        }
    }

    /// Waits for the update that follows `cursor`.
    /// If you fail to apply it, pass the same cursor to get it again.
    ///
    /// # Errors
    /// [`ClientError::Violation`] if the next update must not be applied or stays missing, or the
    /// host's history has changed.
    pub async fn next(&mut self, cursor: &Cursor) -> Result<Update, ClientError> {
        cursor.require_session(&self.client.source, &self.id)?;
        if let Some((follows, events)) = self.read_ahead.take()
            && follows == *cursor
            && let Some(update) = self.take_next(cursor, events)?
        {
            return Ok(update);
        }

        let applied = cursor.sequence();
        let mut pause = POLL_INTERVAL;
        loop {
            let Page { events, head, can_wait } = self.read(applied).await?;
            if let Some(update) = self.take_next(cursor, events)? {
                return Ok(update);
            }

            // If the session has later updates, the host has left out the next one.
            if head == applied {
                self.gap_since = None;
            } else if self.gap_since.get_or_insert_with(Instant::now).elapsed() >= GAP_LIMIT {
                return Err(Violation::MissingUpdate(applied + 1).into());
            }

            // If the client has caught up, let the host hold a request open (a long poll).
            // A long poll only signals that there is a new update. The next iteration reads it
            // together with the last applied one. The shortest pause remains, so that a busy
            // session does not use up the rate limit.
            let started = Instant::now();
            if can_wait && head == applied && self.long_poll(applied).await? {
                pause = POLL_INTERVAL.saturating_sub(started.elapsed());
            }

            TokioTimer.sleep(pause).await;
            pause = (2 * pause).clamp(POLL_INTERVAL, IDLE_POLL_INTERVAL);
        }
    }

    /// Lets the host wait for an update after `applied`. Returns whether the next read should
    /// follow without backoff, which is `false` if the host declined to wait.
    async fn long_poll(&mut self, applied: u64) -> Result<bool, ClientError> {
        match self.request(Exchange::NEXT_UPDATE, json!({ "after": applied, "limit": 1 })).await {
            Ok(answer) => Ok(answer.can_wait),
            // The next read reports the lost history.
            Err(ClientError::Rejected(error)) if error.code == "invalid_cursor" => Ok(true),
            Err(error) => Err(error),
        }
    }

    /// Finds the update that follows `cursor`, and keeps the later ones for the next call.
    fn take_next(
        &mut self,
        cursor: &Cursor,
        mut events: VecDeque<Value>,
    ) -> Result<Option<Update>, Violation> {
        while let Some(event) = events.pop_front() {
            match cursor.check(&self.profile, &event)? {
                Verdict::Apply(update) => {
                    self.read_ahead = Some((update.cursor.clone(), events));
                    self.gap_since = None;
                    return Ok(Some(update));
                }
                Verdict::Duplicate => {}
                Verdict::Gap => break,
            }
        }
        Ok(None)
    }

    /// Reads from the last applied update on. Comparing that one reveals a restore of the host.
    async fn read(&mut self, applied: u64) -> Result<Page, ClientError> {
        let mut page = self.read_page(applied.saturating_sub(1), applied, PAGE_SIZE).await?;

        // If the page ends with the applied update although the session has more, the host's pages
        // hold only one update, so read the next page too.
        let last = page.events.back();
        if page.head > applied && last.is_some_and(|event| event["data"]["sequence"] == applied) {
            page.events.extend(self.read_page(applied, applied, PAGE_SIZE).await?.events);
        }
        Ok(page)
    }

    /// Reads up to `limit` updates after the sequence number `after`. Fails if the session no
    /// longer reaches `applied`.
    async fn read_page(
        &mut self,
        after: u64,
        applied: u64,
        limit: u32,
    ) -> Result<Page, ClientError> {
        match self.request(Exchange::UPDATES, json!({ "after": after, "limit": limit })).await {
            Ok(Answer { data, can_wait, .. }) if data["head"].as_u64() >= Some(applied) => {
                Ok(Page { can_wait, ..decode(&data)? })
            }
            Ok(_) => Err(Violation::HistoryLost(applied).into()),
            Err(ClientError::Rejected(error)) if error.code == "invalid_cursor" => {
                Err(Violation::HistoryLost(applied).into())
            }
            Err(error) => Err(error),
        }
    }

    /// Sends a request, and retries temporary failures with backoff, without limit.
    async fn request(
        &mut self,
        exchange: Exchange,
        mut data: Value,
    ) -> Result<Answer, ClientError> {
        data["session_id"] = json!(self.id);
        let mut backoff = POLL_INTERVAL;
        loop {
            let (cause, pause) = match self.attempt(exchange, &data).await {
                Ok(reply) => return Ok(reply),
                Err(RequestError::Permanent(error)) => return Err(error),
                Err(RequestError::Temporary { cause, retry_after }) => {
                    (cause, backoff.max(retry_after))
                }
            };
            tracing::warn!(
                session = self.id,
                error = &*cause,
                backoff = ?pause,
                "the session host is unavailable; retrying"
            );

            // An outage does not count towards the limit of a gap.
            self.gap_since = None;
            TokioTimer.sleep(pause).await;
            backoff = MAX_BACKOFF.min(2 * backoff);
        }
    }

    /// Sends a request once, after opening the session if necessary.
    async fn attempt(&mut self, exchange: Exchange, data: &Value) -> Result<Answer, RequestError> {
        // The flag stays false if this attempt fails or is dropped.
        if !std::mem::take(&mut self.is_open) {
            let Profile { actor, id, version, .. } = &self.profile;
            let profile = json!({ "id": id, "version": version });
            let open = json!({ "session_id": self.id, "actor_id": actor, "profile": profile });
            self.client.request(Exchange::OPEN, &open).await?;
        }

        let reply = self.client.request(exchange, data).await;
        self.is_open = match &reply {
            Ok(_) => true,
            Err(error) => error.is_rate_limit(),
        };
        reply
    }
}
