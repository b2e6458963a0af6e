//! The fake store's `CommandStore`: admits each command once, leases it to a worker, and logs its
//! updates by session.
//!
//! A session is a client's log of updates, numbered from 1. A command is *admitted* when its
//! `Accepted` update is added to that log. It is then pending until its worker reports an
//! *outcome*, the command's final update.

use super::{FakeStore, PendingCommand, SessionLog, Tables};
use application_core::operator::ports::{
    CommandStatus, CommandStore, Dispatched, Receipt, Report, Reported,
};
use application_core::sessions::operators;
use application_core::store::StoreError;
use domain_core::command::{Command, Session, Update, UpdateKind};
use domain_core::identity::{ClaimToken, CommandId, SessionId};
use domain_core::instant::DatabaseInstant;
use std::time::Duration;

/// A placeholder that `Tables::save` replaces with the session's next sequence number.
const UNASSIGNED_SEQUENCE: i64 = 0;

#[async_trait::async_trait]
impl CommandStore for FakeStore {
    /// Creates the session unless it exists, and returns its last sequence number. Returns `None`
    /// if it exists for another actor (command handler) or profile (set of commands).
    async fn open(&self, session: &Session) -> Result<Option<i64>, StoreError> {
        let mut tables = self.tables();
        let log = tables.get_or_create_session(session.clone());
        let stored = &log.session;
        let is_same = (&stored.actor, &stored.profile) == (&session.actor, &session.profile);
        Ok(is_same.then(|| log.last_sequence()))
    }

    async fn admit(&self, _: Option<&str>, command: &Command) -> Result<Receipt, StoreError> {
        let now = self.now();
        let mut tables = self.tables();
        let receipt = tables.admit(command, now);
        if let Receipt::Accepted(sequence) = receipt {
            let pending = PendingCommand { command: command.id.clone(), owner: None };
            tables.pending.insert((command.session.clone(), sequence), pending);
        }
        Ok(receipt)
    }

    /// Renews the worker's leases in the session, and leases it the first command that has no
    /// valid lease.
    async fn dispatch(
        &self,
        session: &SessionId,
        worker: ClaimToken,
        lease: Duration,
    ) -> Result<Option<Dispatched>, StoreError> {
        let now = self.now();
        let until = now.plus(lease);

        let mut tables = self.tables();
        let mut next = None;
        for ((session_id, sequence), pending) in &mut tables.pending {
            if session_id != session {
                continue;
            }

            match pending.owner {
                Some((owner, expires_at)) if expires_at > now && owner == worker => {
                    pending.owner = Some((worker, until));
                }
                // Another worker has the command.
                Some((_, expires_at)) if expires_at > now => {}
                expired_lease if next.is_none() => {
                    pending.owner = Some((worker, until));
                    let was_dispatched_before = expired_lease.is_some();
                    next = Some((*sequence, was_dispatched_before));
                }
                _ => {}
            }
        }

        let Some((sequence, was_dispatched_before)) = next else {
            return Ok(None);
        };

        let update = &tables.sessions[session].updates[update_index(sequence)];
        Ok(Some(Dispatched {
            command: Command {
                id: update.command.clone(),
                session: session.clone(),
                name: update.name.clone().expect("an admission has a name"),
                input: update.data.clone(),
            },
            sequence,
            again: was_dispatched_before,
        }))
    }

    /// Logs a worker's update of a command that it has leased. An outcome also ends the command.
    async fn report(
        &self,
        worker: ClaimToken,
        command: &CommandId,
        report: &Report,
    ) -> Result<Reported, StoreError> {
        let now = self.now();
        let mut tables = self.tables();
        let entry = tables.pending.iter().find(|(_, pending)| pending.command == *command);
        let Some((key, pending)) = entry else {
            let ended = tables.outcome(command).cloned();
            return Ok(ended.map_or(Reported::NotYours, Reported::Ended));
        };
        if !pending.owner.is_some_and(|(owner, _)| owner == worker) {
            return Ok(Reported::NotYours);
        }

        let key = key.clone();
        let (session, _) = &key;
        let update = Update {
            sequence: UNASSIGNED_SEQUENCE,
            command: command.clone(),
            kind: report.kind,
            name: report.name.clone(),
            data: report.data.clone(),
            written_at: now,
        };
        let Some(sequence) = tables.save(session, update) else {
            return Ok(Reported::Full);
        };

        if report.kind.is_outcome() {
            tables.pending.remove(&key);
        }
        Ok(Reported::Saved(sequence))
    }

    /// Up to `limit` updates after the sequence number `after`, and the session's last sequence
    /// number. Returns `None` for an unknown session.
    async fn updates(
        &self,
        session: &SessionId,
        after: i64,
        limit: u32,
    ) -> Result<Option<(Vec<Update>, i64)>, StoreError> {
        let tables = self.tables();
        let Some(log) = tables.sessions.get(session) else {
            return Ok(None);
        };
        let later = log.updates.iter().filter(|update| update.sequence > after);
        let updates = later.take(limit as usize).cloned().collect();
        Ok(Some((updates, log.last_sequence())))
    }

    async fn command_status(
        &self,
        session: &SessionId,
        command: &CommandId,
    ) -> Result<Option<CommandStatus>, StoreError> {
        let tables = self.tables();
        let accepted = tables.admission(command);
        let accepted = accepted.filter(|(session_id, _)| *session_id == session);
        Ok(accepted.map(|(_, accepted)| CommandStatus {
            accepted: accepted.clone(),
            outcome: tables.outcome(command).cloned(),
        }))
    }

    /// The fake store has no identity.
    async fn identity(&self) -> Result<Option<String>, StoreError> {
        Ok(None)
    }
}

impl SessionLog {
    fn last_sequence(&self) -> i64 {
        self.updates.last().map_or(0, |update| update.sequence)
    }
}

impl Tables {
    fn get_or_create_session(&mut self, session: Session) -> &mut SessionLog {
        self.sessions.entry(session.id.clone()).or_insert_with(|| SessionLog {
            session,
            used: 0,
            updates: Vec::new(),
        })
    }

    /// Creates the operators' session, which every store has.
    pub(super) fn open_operators(&mut self) {
        let (session, _) = operators();
        self.get_or_create_session(session);
    }

    /// The receipt of a command whose id was admitted before: a duplicate if the content is equal,
    /// and otherwise a conflict.
    pub(super) fn known(&self, command: &Command) -> Option<Receipt> {
        let (session, accepted) = self.admission(&command.id)?;
        let equal = *session == command.session
            && accepted.name.as_ref() == Some(&command.name)
            && accepted.data == command.input;
        Some(if equal { Receipt::Duplicate(accepted.sequence) } else { Receipt::Conflict })
    }

    /// Logs a new command's `Accepted` update. It does not queue the command for a worker.
    pub(super) fn admit(&mut self, command: &Command, now: DatabaseInstant) -> Receipt {
        if let Some(known) = self.known(command) {
            return known;
        }
        if !self.sessions.contains_key(&command.session) {
            return Receipt::NoSession;
        }

        let accepted = Update {
            sequence: UNASSIGNED_SEQUENCE,
            command: command.id.clone(),
            kind: UpdateKind::Accepted,
            name: Some(command.name.clone()),
            data: command.input.clone(),
            written_at: now,
        };
        let Some(sequence) = self.save(&command.session, accepted) else {
            return Receipt::Full;
        };

        let key = (command.session.clone(), sequence);
        self.admissions.insert(command.id.to_string(), key);
        Receipt::Accepted(sequence)
    }

    /// Saves the next update of a session and returns its sequence number. Returns `None` if the
    /// session is unknown, or if the update would exceed its capacity.
    pub(super) fn save(&mut self, session: &SessionId, mut update: Update) -> Option<i64> {
        let log = self.sessions.get_mut(session)?;
        // `room` is the part of the session's capacity that this kind of update uses or reserves.
        let used = log.used + update.kind.room();
        if used > log.session.capacity {
            return None;
        }
        log.used = used;
        update.sequence = log.last_sequence() + 1;
        log.updates.push(update);
        Some(log.last_sequence())
    }

    /// The session that admitted a command, and the command's `Accepted` update.
    fn admission(&self, command: &CommandId) -> Option<(&SessionId, &Update)> {
        let (session, sequence) = self.admissions.get(command.as_str())?;
        let accepted = self.sessions[session].updates.get(update_index(*sequence))?;
        Some((session, accepted))
    }

    pub(super) fn outcome(&self, command: &CommandId) -> Option<&Update> {
        let (session, sequence) = self.admissions.get(command.as_str())?;
        let later = self.sessions[session].updates.iter().skip(update_index(*sequence));
        later.filter(|update| update.command == *command).find(|update| update.kind.is_outcome())
    }
}

/// The index of an update within its session.
fn update_index(sequence: i64) -> usize {
    usize::try_from(sequence - 1).expect("sequences begin with 1")
}
