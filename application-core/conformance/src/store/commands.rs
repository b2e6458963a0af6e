//! The fake store's `CommandStore`: admits each command once, leases it to a worker, and logs its
//! updates by session.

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

#[async_trait::async_trait]
impl CommandStore for FakeStore {
    async fn open(&self, session: &Session) -> Result<Option<i64>, StoreError> {
        let mut tables = self.tables();
        let history = tables.session(session.clone());
        let known = &history.session;
        let same = (&known.actor, &known.profile) == (&session.actor, &session.profile);
        Ok(same.then(|| history.head()))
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
                Some((owner, held)) if held > now && owner == worker => {
                    pending.owner = Some((worker, until));
                }
                Some((_, held)) if held > now => {}
                before if next.is_none() => {
                    pending.owner = Some((worker, until));
                    next = Some((*sequence, before.is_some()));
                }
                _ => {}
            }
        }

        let Some((sequence, again)) = next else {
            return Ok(None);
        };

        let update = &tables.sessions[session].updates[index(sequence)];
        Ok(Some(Dispatched {
            command: Command {
                id: update.command.clone(),
                session: session.clone(),
                name: update.name.clone().expect("an admission has a name"),
                input: update.data.clone(),
            },
            sequence,
            again,
        }))
    }

    async fn report(
        &self,
        worker: ClaimToken,
        command: &CommandId,
        report: &Report,
    ) -> Result<Reported, StoreError> {
        let now = self.now();
        let mut tables = self.tables();
        let held = tables.pending.iter().find(|(_, pending)| pending.command == *command);
        let Some((key, pending)) = held else {
            let ended = tables.outcome(command).cloned();
            return Ok(ended.map_or(Reported::NotYours, Reported::Ended));
        };
        if !pending.owner.is_some_and(|(owner, _)| owner == worker) {
            return Ok(Reported::NotYours);
        }

        let key = key.clone();
        let update = Update {
            sequence: 0,
            command: command.clone(),
            kind: report.kind,
            name: report.name.clone(),
            data: report.data.clone(),
            written_at: now,
        };
        let Some(sequence) = tables.save(&key.0, update) else {
            return Ok(Reported::Full);
        };

        if report.kind.is_outcome() {
            tables.pending.remove(&key);
        }
        Ok(Reported::Saved(sequence))
    }

    async fn updates(
        &self,
        session: &SessionId,
        after: i64,
        limit: u32,
    ) -> Result<Option<(Vec<Update>, i64)>, StoreError> {
        let tables = self.tables();
        let Some(history) = tables.sessions.get(session) else {
            return Ok(None);
        };
        let later = history.updates.iter().filter(|update| update.sequence > after);
        let updates = later.take(limit as usize).cloned().collect();
        Ok(Some((updates, history.head())))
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

    async fn identity(&self) -> Result<Option<String>, StoreError> {
        Ok(None)
    }
}

impl SessionLog {
    fn head(&self) -> i64 {
        self.updates.last().map_or(0, |update| update.sequence)
    }
}

impl Tables {
    fn session(&mut self, session: Session) -> &mut SessionLog {
        self.sessions.entry(session.id.clone()).or_insert_with(|| SessionLog {
            session,
            used: 0,
            updates: Vec::new(),
        })
    }

    /// Creates the operators' session, which every store has.
    pub(super) fn open_operators(&mut self) {
        self.session(operators().0);
    }

    /// The receipt of a command that was admitted before.
    pub(super) fn known(&self, command: &Command) -> Option<Receipt> {
        let (session, accepted) = self.admission(&command.id)?;
        let equal = *session == command.session
            && accepted.name.as_ref() == Some(&command.name)
            && accepted.data == command.input;
        Some(if equal { Receipt::Duplicate(accepted.sequence) } else { Receipt::Conflict })
    }

    pub(super) fn admit(&mut self, command: &Command, now: DatabaseInstant) -> Receipt {
        if let Some(known) = self.known(command) {
            return known;
        }
        if !self.sessions.contains_key(&command.session) {
            return Receipt::NoSession;
        }

        let accepted = Update {
            sequence: 0,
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

    /// Saves the next update of a session, if there is room for it.
    pub(super) fn save(&mut self, session: &SessionId, mut update: Update) -> Option<i64> {
        let history = self.sessions.get_mut(session)?;
        let used = history.used + update.kind.room();
        if used > history.session.capacity {
            return None;
        }
        history.used = used;
        update.sequence = history.head() + 1;
        history.updates.push(update);
        Some(history.head())
    }

    fn admission(&self, command: &CommandId) -> Option<(&SessionId, &Update)> {
        let (session, sequence) = self.admissions.get(command.as_str())?;
        let accepted = self.sessions[session].updates.get(index(*sequence))?;
        Some((session, accepted))
    }

    pub(super) fn outcome(&self, command: &CommandId) -> Option<&Update> {
        let (session, sequence) = self.admissions.get(command.as_str())?;
        let later = self.sessions[session].updates.iter().skip(index(*sequence));
        later.filter(|update| update.command == *command).find(|update| update.kind.is_outcome())
    }
}

/// The index of an update within its session.
fn index(sequence: i64) -> usize {
    usize::try_from(sequence - 1).expect("sequences begin with 1")
}
