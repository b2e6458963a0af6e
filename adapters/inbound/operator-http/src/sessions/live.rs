//! Streams session updates over Server-Sent Events and WebSocket. A follower reads after each
//! commit of this process, and polls for those of others.
//!
//! Invariant: a client receives every update after its starting point, in order, until the
//! connection ends. Updates are read only when the client can accept them, so a slow client builds
//! up no buffer. Every read is authorized again. Connections have a limited lifetime, which bounds
//! access after a token has expired.

use super::message::{self, Operation};
use super::{Endpoint, FOLLOWERS};
use crate::api::{ApiError, Code};
use application_core::operator::Principal;
use application_core::sessions::Refusal;
use axum::Extension;
use axum::extract::ws::{CloseFrame, Message, WebSocket, WebSocketUpgrade, close_code};
use axum::extract::{Path, State};
use axum::http::HeaderMap;
use axum::response::sse::{Event, KeepAlive, Sse};
use axum::response::{IntoResponse as _, Response};
use domain_core::identity::SessionId;
use futures_util::stream::{self, BoxStream, SelectAll, StreamExt as _};
use serde_json::Value;
use std::collections::{BTreeMap, VecDeque};
use std::convert::Infallible;
use std::time::Duration;
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::{Instant, Interval, MissedTickBehavior, interval, sleep_until, timeout};

/// The polling interval of an idle session.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// A WebSocket's first poll of a session after activity there.
/// The interval doubles up to [`POLL_INTERVAL`].
const FIRST_POLL: Duration = Duration::from_millis(25);
/// Sessions that one WebSocket can follow. Each costs a poll.
const SESSIONS: usize = 256;
/// A connection's lifetime. The client must then reconnect with a valid token.
const MAX_LIFETIME: Duration = Duration::from_secs(10 * 60);
/// The timeout for sending one message.
const SEND: Duration = Duration::from_secs(10);
/// The number of updates per read.
const BATCH_UPDATES: u32 = 20;

/// Streams a session's updates as Server-Sent Events, from the start or after `Last-Event-ID`.
pub(super) async fn follow(
    State(endpoint): State<Endpoint>,
    Extension(who): Extension<Principal>,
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

    let place = endpoint.place()?;
    let commits = endpoint.host.commits(&session);
    let events = endpoint.events(&who, &session, after, BATCH_UPDATES).await?;
    let follower = Follower {
        endpoint,
        who,
        session,
        after,
        read: events.into(),
        is_current: false,
        commits,
        timer: poll_timer(),
        end: Instant::now() + MAX_LIFETIME,
        _place: place,
    };

    let events = stream::unfold(follower, async |mut follower| {
        let event = follower.next().await?;
        Some((Ok::<_, Infallible>(event), follower))
    });
    let events = Sse::new(events).keep_alive(KeepAlive::default());
    Ok(events.into_response())
}

/// One Server-Sent Events stream.
/// `after` is the last update sent, and `read` has those fetched but not yet sent.
struct Follower {
    endpoint: Endpoint,
    who: Principal,
    session: SessionId,
    after: i64,
    read: VecDeque<(i64, Value)>,
    /// Whether the last read reached the session's end.
    is_current: bool,
    commits: BoxStream<'static, ()>,
    timer: Interval,
    end: Instant,
    _place: OwnedSemaphorePermit,
}

impl Follower {
    /// The next update. `None` ends the stream, and the client resumes from its last event id.
    async fn next(&mut self) -> Option<Event> {
        loop {
            if let Some((sequence, event)) = self.read.pop_front() {
                self.after = sequence;
                let event = event.to_string();
                return Some(Event::default().id(self.after.to_string()).data(event));
            }
            if Instant::now() > self.end {
                return None;
            }

            if self.is_current {
                tokio::select! {
                    _ = self.commits.next() => {}
                    _ = self.timer.tick() => {}
                }
            }

            let read = self.endpoint.events(&self.who, &self.session, self.after, BATCH_UPDATES);
            let read = read.await.inspect_err(super::log);
            self.read = read.ok()?.into();
            self.is_current = self.read.len() < BATCH_UPDATES as usize;
        }
    }
}

/// Serves a WebSocket. Opening a session on it subscribes the client to that session's later
/// updates.
pub(super) async fn talk(
    State(endpoint): State<Endpoint>,
    Extension(who): Extension<Principal>,
    upgrade: WebSocketUpgrade,
) -> Result<Response, ApiError> {
    let place = endpoint.place()?;
    let talk = Talk { endpoint, who, followed: BTreeMap::new(), commits: SelectAll::new() };
    let upgrade = upgrade.max_message_size(super::MESSAGE_BYTES);
    Ok(upgrade.on_upgrade(async move |socket| {
        crate::request_scope::scope(talk.run(socket)).await;
        drop(place);
    }))
}

/// One WebSocket connection, with the sessions that its client has opened.
struct Talk {
    endpoint: Endpoint,
    who: Principal,
    followed: BTreeMap<SessionId, Attachment>,
    commits: SelectAll<BoxStream<'static, SessionId>>,
}

/// A session that a WebSocket follows.
/// Each has its own schedule, so activity in one does not poll the others.
struct Attachment {
    /// The last update that was sent.
    sent: i64,
    due: Instant,
    pause: Duration,
}

impl Attachment {
    /// A command's outcome usually follows soon after it was accepted.
    fn poll_soon(&mut self) {
        self.pause = FIRST_POLL;
        self.due = self.due.min(Instant::now() + FIRST_POLL);
    }
}

impl Talk {
    async fn run(mut self, mut socket: WebSocket) {
        let end = Instant::now() + MAX_LIFETIME;
        let mut second = poll_timer();

        let mut taken = 0;
        let why = loop {
            let due = self.followed.values().map(|session| session.due).min();
            let messages = tokio::select! {
                () = sleep_until(end) => break (close_code::AWAY, "the connection reached its 10-minute limit; reconnect"),
                _ = second.tick() => {
                    taken = 0;
                    continue;
                }
                Some(session) = self.commits.next() => {
                    if let Some(attachment) = self.followed.get_mut(&session) {
                        attachment.due = attachment.due.min(Instant::now());
                    }
                    continue;
                }
                () = wait_until(due.unwrap_or(end)) => match self.news().await {
                    Ok(news) => news,
                    Err(refusal) => {
                        super::log(&refusal);
                        break (close_code::AWAY, "cannot read session updates; reconnect");
                    }
                },
                message = socket.recv(), if taken < self.endpoint.messages_per_second => match message {
                    Some(Ok(Message::Text(text))) => {
                        taken += 1;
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
                if !matches!(timeout(SEND, sent).await, Ok(Ok(()))) {
                    return;
                }
            }
        };

        let (code, reason) = why;
        let reason = reason.into();

        // The close frame is best effort.
        let _ = timeout(SEND, socket.send(Message::Close(Some(CloseFrame { code, reason })))).await;
    }

    async fn answer(&mut self, message: &[u8]) -> Option<Value> {
        let mut received = message::read(message).ok()?;
        if let Ok(Operation::Open { session_id, .. }) = &received.operation
            && self.followed.len() >= SESSIONS
            && !self.followed.keys().any(|id| id.as_str() == session_id)
        {
            received.operation = Err(Refusal::Declined {
                code: "limit_exceeded",
                message: format!(
                    "a connection can follow at most {SESSIONS} sessions; open another connection"
                ),
            });
        }

        let reply = self.endpoint.answer(&self.who, received).await;

        // Reopening a session keeps the client's position.
        if let Some((session, head)) = reply.opened
            && !self.followed.contains_key(&session)
        {
            let id = session.clone();
            self.commits.push(self.endpoint.host.commits(&id).map(move |()| id.clone()).boxed());
            self.followed.insert(
                session,
                Attachment {
                    sent: head,
                    due: Instant::now() + POLL_INTERVAL,
                    pause: POLL_INTERVAL,
                },
            );
        }

        let data = &reply.message["data"];
        if data["disposition"] == "accepted"
            && let Some(session) =
                data["session_id"].as_str().and_then(|id| id.parse::<SessionId>().ok())
            && let Some(attachment) = self.followed.get_mut(&session)
        {
            attachment.poll_soon();
        }
        Some(reply.message)
    }

    /// Polls the session that is due first.
    async fn news(&mut self) -> Result<Vec<Value>, Refusal> {
        let first = self.followed.iter_mut().min_by_key(|(_, session)| session.due);
        let Some((session, attachment)) = first else {
            return Ok(Vec::new());
        };

        let events =
            self.endpoint.events(&self.who, session, attachment.sent, BATCH_UPDATES).await?;
        if let Some((last, _)) = events.last() {
            attachment.sent = *last;
            attachment.pause = FIRST_POLL;
        }

        attachment.due = Instant::now();
        if events.len() < BATCH_UPDATES as usize {
            attachment.due += attachment.pause;
            attachment.pause = POLL_INTERVAL.min(attachment.pause * 2);
        }
        Ok(events.into_iter().map(|(_, event)| event).collect())
    }
}

impl Endpoint {
    fn place(&self) -> Result<OwnedSemaphorePermit, ApiError> {
        let place = self.places.clone().try_acquire_owned();
        place.map_err(|_| {
            let detail = format!(
                "The limit of {FOLLOWERS} session streams was exceeded. Retry after a second."
            );
            ApiError::detailed(Code::TOO_MANY, detail)
        })
    }
}

/// Unlike `sleep_until`, it does not round a time that has just passed up to the next millisecond.
async fn wait_until(time: Instant) {
    if time > Instant::now() {
        sleep_until(time).await;
    }
}

fn poll_timer() -> Interval {
    let mut poll_timer = interval(POLL_INTERVAL);
    poll_timer.set_missed_tick_behavior(MissedTickBehavior::Delay);
    poll_timer
}
