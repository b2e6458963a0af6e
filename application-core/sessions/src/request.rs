//! Serves one caller's request to a session. Every reply names the host's *source*, a URI that
//! identifies the store. A request can read that together with its session, which saves
//! transactions.
//!
//! Invariant: what was read serves this request alone, and only the source is disclosed before the
//! caller is authorized.

use super::actor::{Actors, cancel_target};
use super::ports::{CommandStatus, NewAdmission, SessionCommit, SessionSnapshot, StoredSession};
use super::{Actor, Admitted, CANCEL, Host, Refusal, submitter};
use application_core::operator::Principal;
use domain_core::command::{Command, Receipt, Update};
use domain_core::identity::{CommandId, SessionId};

/// Answers one request, and reads whatever [`prefetch`](Self::prefetch) has not.
pub struct Request<'a> {
    host: &'a Host,
    principal: &'a Principal,
    snapshot: Option<SessionSnapshot>,
    /// The store's id in the source that the caller expects, if it named one.
    expected_identity: Option<String>,
    /// Whether the expected source is of a kind that no store with an identity has.
    expects_other_host: bool,
}

impl<'a> Request<'a> {
    /// Starts a request that has read nothing yet.
    pub fn new(host: &'a Host, principal: &'a Principal) -> Self {
        Self { host, principal, snapshot: None, expected_identity: None, expects_other_host: false }
    }

    /// Reads the source, the session and up to `limit` updates at once, if the store is able to.
    pub async fn prefetch(
        &mut self,
        session: &SessionId,
        after: i64,
        limit: u32,
    ) -> Result<(), Refusal> {
        if let Some(actors) = self.host.actors_for(session) {
            self.snapshot = actors.store.snapshot_without_state(session, after, limit).await?;
            if let Some(SessionSnapshot { session: Some(stored), .. }) = &self.snapshot {
                actors.recent.remember(stored);
            }
        }
        Ok(())
    }

    /// Like [`prefetch`](Self::prefetch), but takes what a commit has just read and written.
    pub fn use_commit(&mut self, commit: &SessionCommit) {
        self.snapshot = Some(commit.snapshot.clone());
    }

    /// Admits a command to a recent session without reading it first, and returns the source with
    /// the receipt. After `None`, nothing was changed, and [`admit`](Self::admit) must decide.
    pub async fn admit_unread(
        &self,
        command: &Command,
    ) -> Result<Option<(String, Admitted)>, Refusal> {
        let Some(actors) = self.host.actors_for(&command.session) else {
            return Ok(None);
        };
        let is_ordinary = command.name.as_str() != CANCEL && !self.expects_other_host;
        let Some(recent) = actors.recent.get(&command.session).filter(|_| is_ordinary) else {
            return Ok(None);
        };

        // The remembered session may be stale, so any rejection is left to `admit`.
        match actors.actor_of(self.principal, &recent).await {
            Ok(actor) if actor.validate(self.principal, command).is_ok() => {}
            Err(unavailable @ Refusal::Unavailable(_)) => return Err(unavailable),
            _ => return Ok(None),
        }

        let admission = self.admit_new(actors, &recent, command).await?;
        Ok(admission.map(|NewAdmission { identity, sequence }| {
            (source_of(Some(&identity)), Admitted { sequence, again: false })
        }))
    }

    /// Admits a command only while the host has this source.
    pub fn expect_source(&mut self, source: &str) {
        // This is the inverse of `source_of`.
        let identity = source.strip_prefix(Host::UNIDENTIFIED).and_then(|id| id.strip_prefix(':'));
        self.expected_identity = identity.map(str::to_owned);
        self.expects_other_host = identity.is_none();
    }

    /// See [`Host::source`].
    pub async fn source(&self) -> Result<String, Refusal> {
        match &self.snapshot {
            Some(snapshot) => Ok(source_of(snapshot.identity.as_deref())),
            None => self.host.source().await,
        }
    }

    /// See [`Host::admit`].
    pub async fn admit(&self, command: &Command) -> Result<Admitted, Refusal> {
        let receipt = match self.host.actors_for(&command.session) {
            Some(actors) => self.admit_for_actor(actors, command).await?,
            None => self.admit_to_declared_session(command).await?,
        };

        match receipt {
            Receipt::Accepted(sequence) => Ok(Admitted { sequence, again: false }),
            Receipt::Duplicate(sequence) => Ok(Admitted { sequence, again: true }),
            Receipt::Conflict => Err(Refusal::Conflict),
            Receipt::NoSession => Err(Refusal::NotFound),
            Receipt::Full => Err(Refusal::LimitExceeded),
        }
    }

    /// See [`Host::updates`].
    pub async fn updates(
        &self,
        session: &SessionId,
        after: i64,
        limit: u32,
    ) -> Result<(Vec<Update>, i64), Refusal> {
        // `head` is the sequence of the last update. Avoid a query if the caller is up to date, or
        // if the prefetched updates start right after its cursor.
        if let Some(head) = self.authorize(session).await? {
            if head == after {
                return Ok((Vec::new(), head));
            }
            if let Some(SessionSnapshot { updates, .. }) = self.snapshot_of(session)
                && updates.first().is_some_and(|first| first.sequence - 1 == after)
            {
                return Ok((updates.iter().take(limit as usize).cloned().collect(), head));
            }
        }

        let found = self.host.store.updates(session, after, limit).await?;
        match found.ok_or(Refusal::NotFound)? {
            (_, head) if after > head => Err(Refusal::InvalidCursor),
            found => Ok(found),
        }
    }

    /// See [`Host::command_status`].
    pub async fn command_status(
        &self,
        session: &SessionId,
        command: &CommandId,
    ) -> Result<CommandStatus, Refusal> {
        self.authorize(session).await?;
        let status = self.host.store.command_status(session, command).await?;
        status.ok_or(Refusal::NotFound)
    }

    /// A command's outcome, or `None` while it is pending.
    pub async fn outcome(
        &self,
        session: &SessionId,
        command: &CommandId,
    ) -> Result<Option<Update>, Refusal> {
        match self.snapshot_of(session).and_then(|snapshot| snapshot.outcome_of(command)) {
            Some(outcome) => self.authorize(session).await.map(|_| Some(outcome.clone())),
            None => Ok(self.command_status(session, command).await?.outcome),
        }
    }

    /// The store's shortcut for a new command. Returns `None`, and changes nothing, unless the
    /// command is new and its session has room and still matches `authorized`.
    async fn admit_new(
        &self,
        actors: &Actors,
        authorized: &StoredSession,
        command: &Command,
    ) -> Result<Option<NewAdmission>, Refusal> {
        let (identity, submitter) =
            (self.expected_identity.as_deref(), submitter::encode(self.principal));
        Ok(actors.store.admit_new(identity, authorized, command, &submitter).await?)
    }

    async fn admit_to_declared_session(&self, command: &Command) -> Result<Receipt, Refusal> {
        let (_, profile) = self.host.declared_session(self.principal, &command.session)?;
        if let Err(refusal) = profile.judge(self.principal, command) {
            self.reject_unless_admitted(command, refusal).await?;
        }
        Ok(self.host.store.admit(self.expected_identity.as_deref(), command).await?)
    }

    /// Authorizes, validates and admits a command. A retry of an admitted command reaches the final
    /// `submit` even if it is invalid now, and gets its original receipt there.
    async fn admit_for_actor(
        &self,
        actors: &'a Actors,
        command: &Command,
    ) -> Result<Receipt, Refusal> {
        let identity = self.expected_identity.as_deref();
        let (_, actor) = self.enter(actors, &command.session).await?;
        let validated = actor.validate(self.principal, command);

        match validated.and_then(|()| cancel_target(command)) {
            // The command cancels another.
            Ok(Some(target)) => {
                if self.host.store.command_status(&command.session, &target).await?.is_some() {
                    return Ok(actors.store.cancel(identity, command, &target).await?);
                }
                let unknown = Refusal::Declined {
                    code: "not_found",
                    message:
                        "the command to cancel was not admitted in this session; check `command_id`"
                            .to_owned(),
                };
                self.reject_unless_admitted(command, unknown).await?;
            }
            // An ordinary command. With a prefetched session, try the store's shortcut first.
            Ok(None) => {
                if let Some(SessionSnapshot { session: Some(stored), .. }) =
                    self.snapshot_of(&command.session)
                    && let Some(admission) = self.admit_new(actors, stored, command).await?
                {
                    return Ok(Receipt::Accepted(admission.sequence));
                }
            }
            Err(refusal) => self.reject_unless_admitted(command, refusal).await?,
        }

        let submitter = submitter::encode(self.principal);
        Ok(actors.store.submit(identity, command, &submitter).await?)
    }

    /// A retry of an admitted command gets its original receipt, even if the command would be
    /// rejected now.
    async fn reject_unless_admitted(
        &self,
        command: &Command,
        refusal: Refusal,
    ) -> Result<(), Refusal> {
        let known = self.host.store.command_status(&command.session, &command.id).await?;
        known.map(drop).ok_or(refusal)
    }

    /// Checks the caller's access.
    /// For an actor's session, it also returns the sequence of the last update.
    async fn authorize(&self, session: &SessionId) -> Result<Option<i64>, Refusal> {
        match self.host.actors_for(session) {
            Some(actors) => self.enter(actors, session).await.map(|(head, _)| Some(head)),
            None => self.host.declared_session(self.principal, session).map(|_| None),
        }
    }

    /// The last sequence and the actor of a session that the caller may use.
    async fn enter(
        &self,
        actors: &'a Actors,
        session: &SessionId,
    ) -> Result<(i64, &'a dyn Actor), Refusal> {
        if let Some(SessionSnapshot { session: Some(stored), .. }) = self.snapshot_of(session) {
            return Ok((stored.head, actors.actor_of(self.principal, stored).await?));
        }
        let (stored, actor) = actors.enter(self.principal, session).await?;
        Ok((stored.head, actor))
    }

    fn snapshot_of(&self, session: &SessionId) -> Option<&SessionSnapshot> {
        let snapshot = self.snapshot.as_ref()?;
        (snapshot.session.as_ref()?.session.id == *session).then_some(snapshot)
    }
}

/// The source for a store's identity, which is a random id that changes if the store is recreated.
pub(super) fn source_of(identity: Option<&str>) -> String {
    match identity {
        Some(identity) => format!("{}:{identity}", Host::UNIDENTIFIED),
        None => Host::UNIDENTIFIED.to_owned(),
    }
}
