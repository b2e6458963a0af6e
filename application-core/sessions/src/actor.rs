//! Opens and authorizes the sessions of actors. An actor is the application's access and validation
//! rules for a kind of session, such as one per order. Its sessions are created on demand, under
//! ids that clients choose.
//!
//! Invariant: a caller that the session's actor does not authorize gets `not_found`, before
//! anything saved is compared or disclosed.

use super::recent::RecentSessions;
use super::{Refusal, Session};
use crate::ports::{SessionStore, StoredSession};
use application_core::Cause;
use application_core::operator::Principal;
use application_core::store::StoreError;
use domain_core::command::Command;
use domain_core::identity::{ActorId, CommandId, OperatorId, SessionId};
use serde::Deserialize;
use std::sync::Arc;

/// The name of the built-in command that cancels another. Its input is `{"command_id": ID}`.
pub const CANCEL: &str = "cancel";

/// The admission rules shared by any number of sessions, such as one per order.
#[async_trait::async_trait]
pub trait Actor: Send + Sync {
    /// The `actor_id` that clients open sessions with.
    fn id(&self) -> &ActorId;

    /// The profile, as `URI#VERSION`. It never changes for an actor.
    fn profile(&self) -> &str;

    /// The most updates that a new session can hold.
    fn capacity(&self) -> i64;

    /// Whether a principal may use a session now.
    /// For a session that does not exist yet, `creator` is that principal.
    ///
    /// # Errors
    /// The decision cannot be made now; the client is told to retry.
    async fn authorize(
        &self,
        principal: &Principal,
        session: &SessionId,
        creator: Option<&OperatorId>,
    ) -> Result<bool, Cause>;

    /// Checks a command before admission, including [`CANCEL`].
    ///
    /// # Errors
    /// Why the command is rejected.
    fn validate(&self, principal: &Principal, command: &Command) -> Result<(), Refusal>;
}

#[derive(Clone)]
pub(super) struct Actors {
    pub(super) store: Arc<dyn SessionStore>,
    pub(super) actors: Vec<Arc<dyn Actor>>,
    pub(super) recent: Arc<RecentSessions>,
}

impl Actors {
    /// Creates or reopens a session and returns the sequence of its last update.
    pub(super) async fn open(
        &self,
        principal: &Principal,
        id: &SessionId,
        actor: &ActorId,
        profile: &str,
    ) -> Result<i64, Refusal> {
        let stored = match self.store.session(id).await? {
            Some(stored) => stored,
            None => self.create(principal, id, actor, profile).await?,
        };
        self.recent.remember(&stored);

        self.actor_of(principal, &stored).await?;
        if stored.session.actor != *actor || stored.session.profile != profile {
            return Err(Refusal::Conflict);
        }
        Ok(stored.head)
    }

    /// Loads a session that the principal may use.
    pub(super) async fn enter(
        &self,
        principal: &Principal,
        id: &SessionId,
    ) -> Result<(StoredSession, &dyn Actor), Refusal> {
        let stored = self.store.session(id).await?.ok_or(Refusal::NotFound)?;
        let actor = self.actor_of(principal, &stored).await?;
        Ok((stored, actor))
    }

    async fn create(
        &self,
        principal: &Principal,
        id: &SessionId,
        actor: &ActorId,
        profile: &str,
    ) -> Result<StoredSession, Refusal> {
        let actor =
            self.actors.iter().find(|hosted| hosted.id() == actor).ok_or(Refusal::NotFound)?;
        authorize(&**actor, principal, id, Some(&principal.name)).await?;
        if actor.profile() != profile {
            return Err(Refusal::UnsupportedProfile);
        }

        let session = Session {
            id: id.clone(),
            actor: actor.id().clone(),
            profile: profile.to_owned(),
            capacity: actor.capacity(),
        };
        Ok(self.store.create(&session, &principal.name).await?)
    }

    /// The session's actor, if it authorizes the principal.
    pub(super) async fn actor_of(
        &self,
        principal: &Principal,
        stored: &StoredSession,
    ) -> Result<&dyn Actor, Refusal> {
        let session = &stored.session;
        let actor = self
            .actors
            .iter()
            .find(|actor| *actor.id() == session.actor && actor.profile() == session.profile);
        let actor = &**actor.ok_or(Refusal::NotFound)?;
        authorize(actor, principal, &session.id, stored.creator.as_ref()).await?;
        Ok(actor)
    }
}

async fn authorize(
    actor: &dyn Actor,
    principal: &Principal,
    session: &SessionId,
    creator: Option<&OperatorId>,
) -> Result<(), Refusal> {
    let allowed =
        actor.authorize(principal, session, creator).await.map_err(StoreError::Unavailable)?;
    allowed.then_some(()).ok_or(Refusal::NotFound)
}

/// The command that a [`CANCEL`] names; `None` for any other command.
pub(super) fn cancel_target(command: &Command) -> Result<Option<CommandId>, Refusal> {
    #[derive(Deserialize)]
    #[serde(deny_unknown_fields)]
    struct Input {
        command_id: String,
    }
    if command.name.as_str() != CANCEL {
        return Ok(None);
    }

    let input = serde_json::from_str::<Input>(&command.input).ok();
    let target = input.and_then(|input| CommandId::parse(input.command_id).ok());
    target.map(Some).ok_or_else(|| {
        let rule =
            r#"/data/input: must be {"command_id": ID}, with the id of the command to cancel"#;
        Refusal::InvalidMessage(rule.to_owned())
    })
}
