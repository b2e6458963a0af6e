//! Streams a session's *updates*, the numbered entries of its history, over Server-Sent Events and
//! WebSocket. A connection is notified of each *commit* (a transaction that adds updates) of this
//! process, and polls for those of other processes.
//!
//! Invariant: a client receives every update after its starting point, in order, until the
//! connection ends. Updates are read only when the client can accept them, so a slow client builds
//! up no buffer. Every read or commit is authorized again. Connections have a limited lifetime,
//! which bounds access after a token has expired.

use super::Endpoint;
use super::followers::Place;
use super::message::{self, Operation};
use super::polls::{POLL_INTERVAL, Polls, wait_until};
use crate::api::{ApiError, Code};
use application_core::operator::Principal;
use axum::Extension;
use axum::extract::ws::{CloseFrame, Message, WebSocket, WebSocketUpgrade, close_code};
use axum::extract::{Path, State};
use axum::http::HeaderMap;
use axum::response::sse::{Event, KeepAlive, Sse};
use axum::response::{IntoResponse as _, Response};
use domain_core::identity::SessionId;
use futures_util::stream::{self, BoxStream, SelectAll, StreamExt as _};
use serde_json::Value;
use sessions_core::Refusal;
use sessions_core::ports::{SessionCommit, SessionCommits};
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, Interval, MissedTickBehavior, interval, sleep_until, timeout};

/// Sessions that one WebSocket can follow. Each costs a poll.
const MAX_FOLLOWED_SESSIONS: usize = 256;
/// A connection's lifetime. The client must then reconnect with a valid token.
const MAX_LIFETIME: Duration = Duration::from_secs(10 * 60);
/// The timeout for sending one message.
const SEND_TIMEOUT: Duration = Duration::from_secs(10);
/// The number of updates per read.
const BATCH_UPDATES: u32 = 20;

/// Streams a session's updates as Server-Sent Events, from the start or after `Last-Event-ID`.
pub(super) async fn follow(
    State(endpoint): State<Endpoint>,
    Extension(principal): Extension<Principal>,
    Path(session): Path<String>,
    headers: HeaderMap,
) -> Result<Response, ApiError> {
    let session = SessionId::parse(session).map_err(|_| ApiError::from(Code::NOT_FOUND))?;
    let after = match headers.get("last-event-id") {
        None => 0,
        Some(id) => {
            let id = id.to_str().ok().and_then(|id| id.parse().ok());
            id.filter(|id| *id >= 0).ok_or_else(|| {
                ApiError::invalid(
                    "Last-Event-ID: must be the id of the last update received, \
                     an integer of at least 0",
                )
            })?
        }
    };

    let place = endpoint.followers.take_place(&principal.name, endpoint.limits)?;
    let commits = endpoint.host.follow(&session);
    let events = endpoint.events(&principal, &session, after, BATCH_UPDATES, None).await?;
    let follower = Follower {
        endpoint,
        principal,
        session,
        after,
        unsent: events.into(),
        is_current: false,
        commits,
        timer: poll_timer(),
        end: Instant::now() + MAX_LIFETIME,
        _place: place,
    };

    let events = stream::unfold(follower, async |mut follower| {
        let event = follower.next().await?;
        Some((Ok::<_, !>(event), follower))
    });
    let events = Sse::new(events).keep_alive(KeepAlive::default());
    Ok(events.into_response())
}

/// One Server-Sent Events stream.
struct Follower {
    endpoint: Endpoint,
    principal: Principal,
    session: SessionId,
    /// The sequence number of the last update sent.
    after: i64,
    /// The updates that were read but not yet sent, with their sequence numbers.
    unsent: VecDeque<(i64, Value)>,
    /// Whether the last read reached the session's end.
    is_current: bool,
    commits: SessionCommits,
    timer: Interval,
    end: Instant,
    _place: Place,
}

impl Follower {
    /// The next update. `None` ends the stream, and the client resumes from its last event id.
    async fn next(&mut self) -> Option<Event> {
        loop {
            if let Some((sequence, event)) = self.unsent.pop_front() {
                self.after = sequence;
                let event = event.to_string();
                return Some(Event::default().id(self.after.to_string()).data(event));
            }
            if Instant::now() > self.end {
                return None;
            }

            let mut commit = None;
            if self.is_current {
                tokio::select! {
                    Some(next) = self.commits.next() => commit = next,
                    _ = self.timer.tick() => {}
                }
            }

            // A commit can replace the read only if it continues directly after the last update.
            let commit = commit.as_deref().filter(|commit| commit.follows(self.after));
            let read = self.endpoint.events(
                &self.principal,
                &self.session,
                self.after,
                BATCH_UPDATES,
                commit,
            );
            let read = read.await.inspect_err(super::log);
            self.unsent = read.ok()?.into();
            self.is_current = self.unsent.len() < BATCH_UPDATES as usize;
        }
    }
}

/// Serves a WebSocket. Opening a session on it subscribes the client to that session's later
/// updates.
pub(super) async fn talk(
    State(endpoint): State<Endpoint>,
    Extension(principal): Extension<Principal>,
    upgrade: WebSocketUpgrade,
) -> Result<Response, ApiError> {
    let place = endpoint.followers.take_place(&principal.name, endpoint.limits)?;
    let connection = SocketConnection {
        endpoint,
        principal,
        followed: BTreeMap::new(),
        commits: SelectAll::new(),
    };
    let upgrade = upgrade.max_message_size(super::MESSAGE_BYTES);
    Ok(upgrade.on_upgrade(async move |socket| {
        crate::request_scope::scope(connection.run(socket)).await;
        drop(place);
    }))
}

/// One WebSocket connection, with the sessions that its client has opened.
struct SocketConnection {
    endpoint: Endpoint,
    principal: Principal,
    followed: BTreeMap<SessionId, FollowedSession>,
    commits: SelectAll<BoxStream<'static, (SessionId, Option<Arc<SessionCommit>>)>>,
}

/// A session that a WebSocket follows.
/// Each has its own schedule, so activity in one does not poll the others.
struct FollowedSession {
    /// The last update that was sent.
    sent: i64,
    polls: Polls,
}

impl SocketConnection {
    async fn run(mut self, mut socket: WebSocket) {
        let end = Instant::now() + MAX_LIFETIME;
        let mut rate_window = poll_timer();

        let mut requests_this_second = 0;
        let close_reason = loop {
            let due = self.followed.values().map(|session| session.polls.due).min();
            let messages = tokio::select! {
                () = sleep_until(end) => break (close_code::AWAY, "the connection reached its 10-minute limit; reconnect"),
                _ = rate_window.tick() => {
                    requests_this_second = 0;
                    continue;
                }
                Some((session, commit)) = self.commits.next() => match self.updates_of_commit(&session, commit).await {
                    Ok(updates) => updates,
                    Err(refusal) => break unreadable(&refusal),
                },
                () = wait_until(due.unwrap_or(end)) => match self.poll_due_session().await {
                    Ok(updates) => updates,
                    Err(refusal) => break unreadable(&refusal),
                },
                message = socket.recv(), if requests_this_second < self.endpoint.limits.requests_per_second => match message {
                    Some(Ok(Message::Text(text))) => {
                        requests_this_second += 1;
                        match self.answer(text.as_bytes()).await {
                            Some(reply) => vec![reply],
                            None => break (close_code::POLICY, "each message must be one JSON document with a requestid"),
                        }
                    }
                    Some(Ok(Message::Ping(_) | Message::Pong(_))) => continue,
                    Some(Ok(Message::Binary(_))) => break (close_code::UNSUPPORTED, "binary frames are not supported; send text frames"),
                    Some(Ok(Message::Close(_)) | Err(_)) | None => return,
                },
            };

            for message in messages {
                let sent = socket.send(Message::text(message.to_string()));
                if !matches!(timeout(SEND_TIMEOUT, sent).await, Ok(Ok(()))) {
                    return;
                }
            }
        };

        let (code, reason) = close_reason;
        let reason = reason.into();

        // The close frame is best effort.
        let _ =
            timeout(SEND_TIMEOUT, socket.send(Message::Close(Some(CloseFrame { code, reason }))))
                .await;
    }

    /// Answers a request, and follows the session if the request opened one. `None` if the message
    /// has no id to reply to.
    async fn answer(&mut self, message: &[u8]) -> Option<Value> {
        let mut received = message::read(message).ok()?;
        if let Ok(Operation::Open { session_id, .. }) = &received.operation
            && self.followed.len() >= MAX_FOLLOWED_SESSIONS
            && !self.followed.keys().any(|id| id.as_str() == session_id)
        {
            received.operation = Err(Refusal::Declined {
                code: "limit_exceeded",
                message: format!(
                    "a connection can follow at most {MAX_FOLLOWED_SESSIONS} sessions; open another connection"
                ),
            });
        }

        let reply = self.endpoint.answer(&self.principal, received, None).await;

        // Reopening a session keeps the client's position.
        if let Some((session, head)) = reply.opened
            && !self.followed.contains_key(&session)
        {
            let id = session.clone();
            let commits = self.endpoint.host.follow(&id).map(move |commit| (id.clone(), commit));
            self.commits.push(commits.boxed());
            self.followed.insert(session, FollowedSession { sent: head, polls: Polls::idle() });
        }

        let data = &reply.message["data"];
        if data["disposition"] == "accepted"
            && let Some(session) =
                data["session_id"].as_str().and_then(|id| id.parse::<SessionId>().ok())
            && let Some(followed_session) = self.followed.get_mut(&session)
        {
            followed_session.polls.expect_activity();
        }
        Some(reply.message)
    }

    /// The updates of a local commit. After a gap there are none, and the session is polled instead.
    async fn updates_of_commit(
        &mut self,
        session: &SessionId,
        commit: Option<Arc<SessionCommit>>,
    ) -> Result<Vec<Value>, Refusal> {
        let Some(followed_session) = self.followed.get_mut(session) else {
            return Ok(Vec::new());
        };

        match commit.as_deref() {
            Some(commit) if commit.follows(followed_session.sent) => {
                let (principal, sent) = (&self.principal, followed_session.sent);
                let events =
                    self.endpoint.events(principal, session, sent, BATCH_UPDATES, Some(commit));
                let events = events.await?;
                followed_session.polls.after_commit(commit.waits_for);
                return Ok(followed_session.mark_sent(events));
            }
            // A poll has already found this commit's updates.
            Some(commit) if !commit.extends(followed_session.sent) => {}
            _ => followed_session.polls.read_now(),
        }
        Ok(Vec::new())
    }

    /// Polls the session that is due first.
    async fn poll_due_session(&mut self) -> Result<Vec<Value>, Refusal> {
        let first = self.followed.iter_mut().min_by_key(|(_, session)| session.polls.due);
        let Some((session, followed_session)) = first else {
            return Ok(Vec::new());
        };

        let events = self
            .endpoint
            .events(&self.principal, session, followed_session.sent, BATCH_UPDATES, None)
            .await?;
        if !events.is_empty() {
            followed_session.polls.expect_activity();
        }

        followed_session.polls.after_read();
        if events.len() == BATCH_UPDATES as usize {
            followed_session.polls.read_now();
        }
        Ok(followed_session.mark_sent(events))
    }
}

impl FollowedSession {
    /// Counts the events as sent.
    fn mark_sent(&mut self, events: Vec<(i64, Value)>) -> Vec<Value> {
        if let Some((last, _)) = events.last() {
            self.sent = *last;
        }
        events.into_iter().map(|(_, event)| event).collect()
    }
}

/// The close frame's code and reason after a failed or denied read.
fn unreadable(refusal: &Refusal) -> (u16, &'static str) {
    super::log(refusal);
    (close_code::AWAY, "cannot read session updates; reconnect")
}

fn poll_timer() -> Interval {
    let mut poll_timer = interval(POLL_INTERVAL);
    poll_timer.set_missed_tick_behavior(MissedTickBehavior::Delay);
    poll_timer
}
