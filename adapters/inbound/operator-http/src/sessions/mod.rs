//! Serves sessions in DASP, the draft session protocol, over HTTP POST, Server-Sent Events and
//! WebSocket. A *receipt* confirms a command's admission, and the host's *source* identifies its
//! database.
//!
//! Invariant: all transports make the same calls on one host, so they behave alike. Requests are
//! authenticated before they reach this module.

mod followers;
mod live;
mod message;
mod polls;
mod reply;
mod wait;
mod worker;

pub(crate) use message::MESSAGE_BYTES;
pub use worker::work;

use crate::api::{ApiError, Code};
use crate::limits::{MAX_REQUESTS, SessionLimits};
use application_core::operator::Principal;
use application_core::store::StoreError;
use axum::body::Bytes;
use axum::extract::State;
use axum::http::HeaderMap;
use axum::http::header::CONTENT_TYPE;
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use axum::{Extension, Router};
use domain_core::command::{Command, Update};
use domain_core::identity::{ActorId, CommandId, CommandName, IdentityError, SessionId};
use domain_core::severity::code;
use followers::FollowerCounts;
use message::{Operation, Received};
use serde_json::{Value, json};
use sessions_core::ports::SessionCommit;
use sessions_core::{Admitted, Host, Refusal, Request, payload};
use std::sync::{Arc, Mutex, PoisonError};
use tokio::sync::Semaphore;

/// The path for posting messages and opening a WebSocket. Each session's event stream is below it.
pub const SESSIONS: &str = "/internal/operations/messaging/sessions";
/// The JSON Schema of every reply and update.
pub const REPLY_SCHEMA: &str = include_str!("reply.schema.json");
/// The size limit of a page of updates. The first update is included whatever its size.
const PAGE_BYTES: usize = message::MESSAGE_BYTES - 64 * 1024;

/// The session routes. Requests must already be authenticated.
pub(crate) fn sessions(host: Host, limits: SessionLimits) -> Router {
    let endpoint = Endpoint {
        host,
        limits,
        followers: FollowerCounts::default(),
        waiters: Arc::new(Semaphore::new(MAX_REQUESTS / 2)),
        last_source: Arc::new(Mutex::new(Host::UNIDENTIFIED.to_owned())),
    };
    Router::new()
        .route(SESSIONS, post(post_message).get(live::talk))
        .route(&format!("{SESSIONS}/{{session}}"), get(live::follow))
        .with_state(endpoint)
}

#[derive(Clone)]
struct Endpoint {
    host: Host,
    limits: SessionLimits,
    followers: FollowerCounts,
    /// One permit for each request that may wait.
    waiters: Arc<Semaphore>,
    /// The last CloudEvents `source`, which identifies the database.
    /// Replies use it while the database is unavailable.
    last_source: Arc<Mutex<String>>,
}

/// A reply and, if the request opened a session, that session's latest sequence number.
struct Reply {
    message: Value,
    opened: Option<(SessionId, i64)>,
}

impl IntoResponse for Reply {
    fn into_response(self) -> Response {
        let kind = [(CONTENT_TYPE, "application/cloudevents+json")];
        (kind, self.message.to_string()).into_response()
    }
}

async fn post_message(
    State(endpoint): State<Endpoint>,
    Extension(principal): Extension<Principal>,
    headers: HeaderMap,
    message: Bytes,
) -> Result<Response, ApiError> {
    Ok(wait::answer(&endpoint, &principal, &headers, message::read(&message)?).await)
}

impl Endpoint {
    /// Answers a request, from `commit` (updates that this process has just stored) if there is
    /// one, and otherwise from the store.
    async fn answer(
        &self,
        principal: &Principal,
        received: Received,
        commit: Option<&SessionCommit>,
    ) -> Reply {
        let Received { id, expected_source, mut operation } = received;
        let mut request = Request::new(&self.host, principal);
        if let Some(expected) = &expected_source {
            request.expect_source(expected);
        }

        // Some commands can be admitted without reading the session first.
        match admit_unread(&request, &operation).await {
            Ok(None) => {}
            Ok(Some((source, receipt))) => {
                let message = reply::message(&source, "receipt", &id, &receipt);
                return Reply { message, opened: None };
            }
            Err(unavailable) => operation = Err(unavailable),
        }

        // Load the session, and check that the request is meant for this host's database.
        let session =
            operation.as_ref().ok().and_then(|operation| operation.session_id().parse().ok());
        let source = async {
            if let Some(commit) = commit {
                request.use_commit(commit);
            } else if let Some(session) = &session {
                let (after, update_limit) = (0, 0);
                request.prefetch(session, after, update_limit).await?;
            }
            self.source(&request).await
        };
        let (source, operation) = match source.await {
            Ok(source) if expected_source.as_ref().is_some_and(|expected| *expected != source) => {
                (source, Err(other_host()))
            }
            Ok(source) => (source, operation),
            Err(unavailable) => {
                let last = self.last_source.lock();
                let last = last.unwrap_or_else(PoisonError::into_inner).clone();
                (last, operation.and(Err(unavailable)))
            }
        };

        let mut opened = None;
        let answer = match operation {
            Ok(operation) => {
                self.execute(principal, &request, &source, operation, &mut opened).await
            }
            Err(refusal) => Err(refusal),
        };
        let (kind, data) = answer.unwrap_or_else(|refusal| {
            log(&refusal);
            ("failure", json!({ "error": reply::error(&refusal) }))
        });
        let message = reply::message(&source, kind, &id, &data);
        Reply { message, opened }
    }

    /// Read for each reply, because the database can be replaced under a running process.
    async fn source(&self, request: &Request<'_>) -> Result<String, Refusal> {
        let source = request.source().await?;
        let last = self.last_source.lock();
        last.unwrap_or_else(PoisonError::into_inner).clone_from(&source);
        Ok(source)
    }

    /// The next updates of a followed session, with their sequences. They are those of `commit`,
    /// if there is one.
    async fn events(
        &self,
        principal: &Principal,
        session: &SessionId,
        after: i64,
        limit: u32,
        commit: Option<&SessionCommit>,
    ) -> Result<Vec<(i64, Value)>, Refusal> {
        let mut request = Request::new(&self.host, principal);
        match commit {
            Some(commit) => request.use_commit(commit),
            None => request.prefetch(session, after, limit).await?,
        }

        let (updates, _) = request.updates(session, after, limit).await?;
        if updates.is_empty() {
            return Ok(Vec::new());
        }

        let source = self.source(&request).await?;
        let events =
            updates.iter().map(|update| (update.sequence, reply::update(&source, session, update)));
        Ok(events.collect())
    }

    /// Executes an operation, and returns its reply's type and data. If it opens a session,
    /// `opened` gets that session and its latest sequence number.
    async fn execute(
        &self,
        principal: &Principal,
        request: &Request<'_>,
        source: &str,
        operation: Operation,
        opened: &mut Option<(SessionId, i64)>,
    ) -> Result<(&'static str, Value), Refusal> {
        match operation {
            Operation::Open { session_id, actor_id, profile } => {
                let session = valid_id(SessionId::parse(session_id))?;
                let actor = valid_id(ActorId::parse(actor_id))?;
                let name = format!("{}#{}", profile.id, profile.version);
                let head = self.host.open(principal, &session, &actor, &name).await?;
                let data = json!({
                    "session_id": session.as_str(),
                    "actor_id": actor.as_str(),
                    "profile": { "id": profile.id, "version": profile.version },
                    "cursor": head,
                });
                *opened = Some((session, head));
                Ok(("session.opened", data))
            }
            Operation::Command { session_id, command_id, name, input } => {
                let command = command(&session_id, &command_id, &name, input)?;
                match request.admit(&command).await {
                    // The command was neither admitted nor rejected.
                    Err(refusal @ (Refusal::NotFound | Refusal::Unavailable(_))) => Err(refusal),
                    admitted => Ok(("receipt", receipt(&command, &admitted))),
                }
            }
            Operation::View { session_id } => {
                let session = valid_id(SessionId::parse(session_id))?;
                let view = self.host.view(principal, &session).await?;
                let profile = &view.session.profile;
                let (id, version) = profile.rsplit_once('#').unwrap_or((profile, ""));
                let data = json!({
                    "session_id": session.as_str(),
                    "actor_id": view.session.actor.as_str(),
                    "profile": { "id": id, "version": version },
                    "cursor": view.cursor,
                    "state": payload::readable(&view.state),
                });
                Ok(("view", data))
            }
            Operation::Updates { session_id, after, limit } => {
                let session = valid_id(SessionId::parse(session_id))?;
                let (updates, head) = request.updates(&session, after, limit).await?;
                let (events, last) = page_of(source, &session, &updates);
                let next = last.unwrap_or(after);
                let data = json!({
                    "session_id": session.as_str(),
                    "after": after,
                    "next": next,
                    "head": head,
                    "events": events,
                });
                Ok(("updates", data))
            }
            Operation::Outcome { session_id, command_id } => {
                let session = valid_id(SessionId::parse(session_id))?;
                let command = valid_id(CommandId::parse(command_id))?;
                let outcome = request.outcome(&session, &command).await?;
                let ended = outcome.as_ref();
                let data = json!({
                    "session_id": session.as_str(),
                    "command_id": command.as_str(),
                    "state": if ended.is_some() { "settled" } else { "pending" },
                    "sequence": ended.map(|update| update.sequence),
                    "outcome": ended.map(reply::outcome),
                });
                Ok(("outcome", data))
            }
        }
    }
}

/// Renders as many updates as fit [`PAGE_BYTES`]. Also returns the last one's sequence number.
fn page_of(source: &str, session: &SessionId, updates: &[Update]) -> (Vec<Value>, Option<i64>) {
    let mut events = Vec::new();
    let mut last = None;
    let mut bytes = 0;
    for update in updates {
        let event = reply::update(source, session, update);
        bytes += event.to_string().len();
        if bytes > PAGE_BYTES && !events.is_empty() {
            break;
        }
        last = Some(update.sequence);
        events.push(event);
    }
    (events, last)
}

/// The source and the receipt, if the operation is a command that needs no read before its
/// admission.
async fn admit_unread(
    request: &Request<'_>,
    operation: &Result<Operation, Refusal>,
) -> Result<Option<(String, Value)>, Refusal> {
    let Ok(Operation::Command { session_id, command_id, name, input }) = operation else {
        return Ok(None);
    };
    let Ok(command) = command(session_id, command_id, name, input.clone()) else {
        return Ok(None);
    };

    let admitted = request.admit_unread(&command).await?;
    Ok(admitted.map(|(source, admitted)| (source, receipt(&command, &Ok(admitted)))))
}

fn command(session: &str, id: &str, name: &str, mut input: Value) -> Result<Command, Refusal> {
    input.sort_all_objects();
    Ok(Command {
        id: valid_id(CommandId::parse(id))?,
        session: valid_id(SessionId::parse(session))?,
        name: valid_id(CommandName::parse(name))?,
        input: input.to_string(),
    })
}

fn receipt(command: &Command, admitted: &Result<Admitted, Refusal>) -> Value {
    let (disposition, sequence, error) = match admitted {
        Ok(admission) if admission.again => ("duplicate", Some(admission.sequence), None),
        Ok(admission) => ("accepted", Some(admission.sequence), None),
        Err(refusal) => ("rejected", None, Some(reply::error(refusal))),
    };

    json!({
        "session_id": command.session.as_str(),
        "command_id": command.id.as_str(),
        "disposition": disposition,
        "admission_sequence": sequence,
        "error": error,
    })
}

/// An id that passed the schema must still satisfy its type's grammar.
fn valid_id<T>(identity: Result<T, IdentityError>) -> Result<T, Refusal> {
    identity.map_err(|error| Refusal::InvalidMessage(error.to_string()))
}

fn other_host() -> Refusal {
    let message = "the host's source is not `expectedsource`, so nothing was done; if its database \
                   was replaced, rebuild your state";
    Refusal::Declined { code: "other_host", message: message.to_owned() }
}

fn log(refusal: &Refusal) {
    if let Refusal::Unavailable(StoreError::Refused { what, .. }) = refusal {
        tracing::error!(
            code = code::STORE_REFUSED,
            error = what,
            "the database rejected a session request"
        );
    }
}

impl From<Refusal> for ApiError {
    fn from(refusal: Refusal) -> Self {
        match refusal {
            Refusal::Unavailable(error) => error.into(),
            Refusal::NotFound => Code::NOT_FOUND.into(),
            other => shared_contract::findings::Findings::from(other.to_string()).into(),
        }
    }
}
