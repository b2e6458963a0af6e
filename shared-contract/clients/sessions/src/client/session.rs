//! Commands and updates of one session, with retries and replay.
//!
//! Invariant: after a failed request the session is reopened first, so a command is never retried
//! on another host.

use super::message::decode;
use super::transport::RequestError;
use super::{Client, ClientError, Cursor, Outcome, Profile, Receipt, Update, Verdict, Violation};
use crate::service::TokioTimer;
use application_core::clock::Timer as _;
use serde_json::{Value, json};
use std::collections::VecDeque;
use std::time::Duration;

const POLL_INTERVAL: Duration = Duration::from_millis(250);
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
        let receipt = self.request("command", "receipt", command).await?;
        Ok(Receipt {
            sequence: decode(&receipt["admission_sequence"])?,
            is_duplicate: receipt["disposition"] == "duplicate",
        })
    }

    /// Waits for the outcome of an admitted command.
    ///
    /// # Errors
    /// [`ClientError::Rejected`] has the code `not_found` if the command was not admitted.
    pub async fn outcome(&mut self, id: &str) -> Result<Outcome, ClientError> {
        loop {
            let reply =
                self.request("outcome.read", "outcome", json!({ "command_id": id })).await?;
            if let Some(outcome) = decode(&reply["outcome"])? {
                return Ok(outcome);
            }
            TokioTimer.sleep(POLL_INTERVAL).await;
        }
    }

    /// Waits for the update that follows `cursor`.
    /// If you fail to apply it, pass the same cursor to get it again.
    ///
    /// # Errors
    /// [`ClientError::Violation`] if the next update must not be applied, or the host's history has
    /// changed.
    pub async fn next(&mut self, cursor: &Cursor) -> Result<Update, ClientError> {
        cursor.require_session(&self.client.source, &self.id)?;
        let mut events = match self.read_ahead.take() {
            Some((follows, events)) if follows == *cursor && !events.is_empty() => events,
            _ => self.read(cursor).await?,
        };
        loop {
            let event = events.pop_front();
            match event.map(|event| cursor.check(&self.profile, &event)).transpose()? {
                Some(Verdict::Apply(update)) => {
                    self.read_ahead = Some((update.cursor.clone(), events));
                    return Ok(update);
                }
                Some(Verdict::Duplicate) => {}
                Some(Verdict::Gap) | None => {
                    TokioTimer.sleep(POLL_INTERVAL).await;
                    events = self.read(cursor).await?;
                }
            }
        }
    }

    /// Reads a page that starts with the last applied update.
    /// Comparing that one reveals a restore of the host.
    async fn read(&mut self, cursor: &Cursor) -> Result<VecDeque<Value>, ClientError> {
        let applied = cursor.sequence();
        let read = json!({ "after": applied.saturating_sub(1), "limit": PAGE_SIZE });
        match self.request("updates.read", "updates", read).await {
            Ok(page) if page["head"].as_u64() >= Some(applied) => Ok(decode(&page["events"])?),
            Ok(_) => Err(Violation::HistoryLost(applied).into()),
            Err(ClientError::Rejected(error)) if error.code == "invalid_cursor" => {
                Err(Violation::HistoryLost(applied).into())
            }
            Err(error) => Err(error),
        }
    }

    async fn request(
        &mut self,
        kind: &str,
        reply_kind: &str,
        mut data: Value,
    ) -> Result<Value, ClientError> {
        data["session_id"] = json!(self.id);
        let mut backoff = POLL_INTERVAL;
        loop {
            match self.attempt(kind, reply_kind, &data).await {
                Ok(reply) => return Ok(reply),
                Err(RequestError::Permanent(error)) => return Err(error),
                Err(RequestError::Temporary(error)) => {
                    tracing::warn!(
                        session = self.id,
                        error = &*error,
                        ?backoff,
                        "the session host is unavailable; retrying"
                    );
                }
            }

            TokioTimer.sleep(backoff).await;
            backoff = MAX_BACKOFF.min(2 * backoff);
        }
    }

    async fn attempt(
        &mut self,
        kind: &str,
        reply_kind: &str,
        data: &Value,
    ) -> Result<Value, RequestError> {
        // The flag stays false if this attempt fails or is dropped.
        if !std::mem::take(&mut self.is_open) {
            let Profile { actor, id, version, .. } = &self.profile;
            let open = json!({ "session_id": self.id, "actor_id": actor, "profile": { "id": id, "version": version } });
            self.client.request("session.open", "session.opened", &open).await?;
        }
        let reply = self.client.request(kind, reply_kind, data).await?;
        self.is_open = true;
        Ok(reply)
    }
}
