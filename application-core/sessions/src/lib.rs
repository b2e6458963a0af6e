//! Command sessions: idempotent commands, and the ordered history of their outcomes.
//!
//! A client submits *commands* to a *session*, such as one print job. To *admit* a command is to
//! store it under its id, so that it runs. Each step of a command is a numbered *update*, which
//! clients read or *follow*, and its last one is its *outcome*. A session's *profile* defines the
//! commands that it accepts. A [`Host`] serves sessions that are *declared* at startup with a
//! [`Profile`], and sessions that clients create for an [`Actor`].
//!
//! Invariant: a caller without access to a session cannot read or change it. A rejected command is
//! not saved, so its id stays free.
#![forbid(unsafe_code)]

mod actor;
mod executor;
mod handler;
mod operators;
pub mod payload;
pub mod ports;
mod recent;
mod refusal;
mod request;
mod session;
mod submitter;
mod work;

pub use actor::{Actor, CANCEL};
pub use executor::LEASE;
pub use executor::{Executed, Executor};
pub use handler::{CommandHandler, Evidence, Execution, HandlerError, Step};
pub use operators::operators;
pub use refusal::Refusal;
pub use request::Request;
pub use session::Session;
pub use work::Outcome;

use actor::Actors;
use application_core::operator::Principal;
use domain_core::command::{Command, Update};
use domain_core::identity::{ActorId, CommandId, SessionId};
use futures_util::stream::{self};
use ports::{CommandStatus, CommandStore, SessionCommits, SessionStore};
use std::collections::BTreeMap;
use std::sync::Arc;

/// A session's access rules and command handlers.
/// With the default methods, the session is read-only.
#[async_trait::async_trait]
pub trait Profile: Send + Sync {
    /// Whether a principal may follow the session.
    /// It is checked before each response, and others get "not found".
    fn lets_in(&self, principal: &Principal) -> bool;

    /// Checks that a principal with access may submit this command, and that the command is valid.
    /// It is not called for a command that was already admitted.
    ///
    /// # Errors
    /// Why the command is rejected.
    fn judge(&self, _principal: &Principal, _command: &Command) -> Result<(), Refusal> {
        Err(Refusal::UnsupportedCommand)
    }

    /// Whether the command is idempotent, so that it may run again after its worker crashed or
    /// timed out. Otherwise its outcome is then `uncertain`.
    fn is_repeatable(&self, _command: &Command) -> bool {
        false
    }

    /// Runs an admitted command.
    async fn perform(&self, _command: &Command) -> Outcome {
        Outcome::failed("unsupported_command", "this session is read-only and accepts no commands")
    }
}

/// The sessions of a service.
#[derive(Clone)]
pub struct Host {
    store: Arc<dyn CommandStore>,
    sessions: BTreeMap<SessionId, (Session, Arc<dyn Profile>)>,
    actors: Option<Actors>,
}

/// A session's state as of one update.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct View {
    /// The session.
    pub session: Session,
    /// The last update that the state includes.
    pub cursor: i64,
    /// A JSON object. Only the sessions of an actor keep state; for others it is empty.
    pub state: String,
}

/// The receipt for an admitted command.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Admitted {
    /// The sequence of the command's `accepted` update.
    pub sequence: i64,
    /// Whether the command is a duplicate of one that was already admitted.
    pub again: bool,
}

impl Host {
    /// The `source` of a host whose store has no identity, or has not answered yet.
    pub const UNIDENTIFIED: &str = "urn:countersign:host";

    /// Creates a host for these declared sessions.
    pub fn new(
        store: Arc<dyn CommandStore>,
        sessions: impl IntoIterator<Item = (Session, Arc<dyn Profile>)>,
    ) -> Self {
        let sessions = sessions
            .into_iter()
            .map(|(session, profile)| (session.id.clone(), (session, profile)))
            .collect();
        Self { store, sessions, actors: None }
    }

    /// Also serves the sessions of these actors. `store` must be the same database as the host's.
    #[doc(hidden)]
    #[must_use]
    pub fn with_actors(
        mut self,
        store: Arc<dyn SessionStore>,
        actors: Vec<Arc<dyn Actor>>,
    ) -> Self {
        self.actors = Some(Actors { store, actors, recent: Arc::default() });
        self
    }

    /// The CloudEvents `source` of all replies and updates. It is the same for every process on one
    /// store, and differs for a store that was recreated.
    pub async fn source(&self) -> Result<String, Refusal> {
        Ok(request::source_of(self.store.identity().await?.as_deref()))
    }

    /// Yields when a follower of the session should read again, with the commit's contents where
    /// possible. The follower must also poll, for the commits of other processes.
    #[doc(hidden)]
    pub fn follow(&self, session: &SessionId) -> SessionCommits {
        match self.actors_for(session) {
            Some(actors) => actors.store.follow(session),
            None => Box::pin(stream::pending()),
        }
    }

    /// Opens or reopens a session, and returns the sequence of its last update.
    pub async fn open(
        &self,
        principal: &Principal,
        session: &SessionId,
        actor: &ActorId,
        profile: &str,
    ) -> Result<i64, Refusal> {
        if let Some(actors) = self.actors_for(session) {
            return actors.open(principal, session, actor, profile).await;
        }

        let (session, _) = self.declared_session(principal, session)?;
        if session.profile != profile {
            return Err(Refusal::UnsupportedProfile);
        }
        if session.actor != *actor {
            return Err(Refusal::Conflict);
        }
        self.store.open(session).await?.ok_or(Refusal::Conflict)
    }

    /// Admits a command, once per id. It then runs even if the caller disconnects.
    ///
    /// # Errors
    /// [`Refusal`]. After a store error the command may have been admitted; retry with the same id
    /// to find out.
    pub async fn admit(
        &self,
        principal: &Principal,
        command: &Command,
    ) -> Result<Admitted, Refusal> {
        Request::new(self, principal).admit(command).await
    }

    /// Up to `limit` updates after the sequence `after`, and the sequence of the session's last
    /// update.
    pub async fn updates(
        &self,
        principal: &Principal,
        session: &SessionId,
        after: i64,
        limit: u32,
    ) -> Result<(Vec<Update>, i64), Refusal> {
        Request::new(self, principal).updates(session, after, limit).await
    }

    /// A command's admission, and its outcome if it has one.
    pub async fn command_status(
        &self,
        principal: &Principal,
        session: &SessionId,
        command: &CommandId,
    ) -> Result<CommandStatus, Refusal> {
        Request::new(self, principal).command_status(session, command).await
    }

    /// The session's state and the cursor that it belongs to.
    pub async fn view(&self, principal: &Principal, session: &SessionId) -> Result<View, Refusal> {
        if let Some(actors) = self.actors_for(session) {
            let (stored, _) = actors.enter(principal, session).await?;
            return Ok(View { session: stored.session, cursor: stored.head, state: stored.state });
        }
        let (declared, _) = self.declared_session(principal, session)?;
        // Only the sequence of the last update is needed, so read the smallest page.
        let (after, limit) = (0, 1);
        let (_, cursor) = self.updates(principal, session, after, limit).await?;
        Ok(View { session: declared.clone(), cursor, state: "{}".to_owned() })
    }

    /// The actors, unless the session is a declared one.
    fn actors_for(&self, session: &SessionId) -> Option<&Actors> {
        let declared = self.sessions.contains_key(session);
        self.actors.as_ref().filter(|_| !declared)
    }

    fn declared_session(
        &self,
        principal: &Principal,
        session: &SessionId,
    ) -> Result<&(Session, Arc<dyn Profile>), Refusal> {
        let hosted = self.sessions.get(session).filter(|(_, profile)| profile.lets_in(principal));
        hosted.ok_or(Refusal::NotFound)
    }
}
