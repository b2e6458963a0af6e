//! Decides, without I/O, whether a client may apply an update. The cursor keeps the hashes of the
//! latest ones, to tell a harmless duplicate from a history that a database restore changed.
//!
//! An update is a command's admission, its outcome, or an *application update* from its handler.
//!
//! Invariant: a cursor is immutable, and the only way to the next one is a valid update with the
//! next sequence number. Only a view's cursor starts later.

use super::message::{decode, validate};
use super::{Change, Violation};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use shared_contract::schema::json_sha256;
use std::collections::{BTreeSet, VecDeque};

/// How many applied updates a cursor can compare a duplicate with.
const REMEMBERED: usize = 16;

/// A kind of session, and the application updates that the client understands.
#[derive(Debug, Clone)]
pub struct Profile {
    pub(super) actor: String,
    pub(super) id: String,
    pub(super) version: String,
    updates: BTreeSet<String>,
}

impl Profile {
    /// Takes the arguments of the host's [`Actor::new`](crate::Actor::new).
    pub fn new(actor: &str, profile: &str, version: &str) -> Self {
        Self {
            actor: actor.to_owned(),
            id: profile.to_owned(),
            version: version.to_owned(),
            updates: BTreeSet::new(),
        }
    }

    /// Adds the name of an application update. The client stops at a name that was not added.
    #[must_use]
    pub fn update(mut self, name: &str) -> Self {
        self.updates.insert(name.to_owned());
        self
    }
}

/// A position in one session of one host. Serialize it, and save it atomically with your own state.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Cursor {
    source: String,
    session: String,
    sequence: u64,
    /// The hashes of the latest applied updates, newest first.
    hashes: VecDeque<String>,
}

/// The next update of a session.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Update {
    /// The command that caused it.
    pub command_id: String,
    /// Its content.
    pub change: Change,
    /// The position after this update.
    pub cursor: Cursor,
}

/// A session's state as of one update.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct View {
    /// A JSON object, which the handlers set.
    pub state: Value,
    /// The position after the last update that the state includes.
    pub cursor: Cursor,
}

/// How to continue after receiving an update.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Verdict {
    /// Apply it, and save its cursor.
    Apply(Update),
    /// Ignore it, because it has been applied.
    Duplicate,
    /// Read the updates after the cursor again, because an earlier one is missing.
    Gap,
}

impl Cursor {
    /// The position before a session's first update.
    pub fn start(source: &str, session: &str) -> Self {
        Self {
            source: source.to_owned(),
            session: session.to_owned(),
            sequence: 0,
            hashes: VecDeque::new(),
        }
    }

    /// The sequence number of the last applied update, or 0.
    pub fn sequence(&self) -> u64 {
        self.sequence
    }

    /// Checks an update's CloudEvent. [`Session::next`](super::Session::next) does this for you, so
    /// call it only if you use another transport, such as the WebSocket.
    ///
    /// # Errors
    /// The reason to stop. Do not skip the update.
    pub fn check(&self, profile: &Profile, event: &Value) -> Result<Verdict, Violation> {
        let (sequence, hash) = self.identify(event)?;
        let data = &event["data"];

        // An update at or before the cursor is a duplicate. Its age is its index in `hashes`.
        if let Some(age) = self.sequence.checked_sub(sequence) {
            return match usize::try_from(age).ok().and_then(|age| self.hashes.get(age)) {
                Some(applied) if *applied == hash => Ok(Verdict::Duplicate),
                Some(_) => Err(Violation::ChangedDuplicate(sequence)),
                None => Err(Violation::UnverifiableDuplicate(sequence)),
            };
        }

        if sequence > self.sequence + 1 {
            return Ok(Verdict::Gap);
        }

        let change = match decode(data)? {
            Change::Application { name, .. } if !profile.updates.contains(&name) => {
                return Err(Violation::UnknownUpdate(sequence, name));
            }
            change => change,
        };

        let mut cursor = Self { sequence, ..self.clone() };
        cursor.hashes.push_front(hash);
        cursor.hashes.truncate(REMEMBERED);
        Ok(Verdict::Apply(Update { command_id: decode(&data["command_id"])?, change, cursor }))
    }

    /// The position after `event`, which must be the update with this sequence number.
    pub(super) fn skip_to(self, sequence: u64, event: &Value) -> Result<Self, Violation> {
        match self.identify(event)? {
            (found, hash) if found == sequence => {
                Ok(Self { sequence, hashes: [hash].into(), ..self })
            }
            _ => Err(Violation::Malformed),
        }
    }

    /// The sequence number and the hash of a valid update of this session.
    fn identify(&self, event: &Value) -> Result<(u64, String), Violation> {
        validate(event)?;
        let data = &event["data"];
        let has_other_subject = event.get("subject").is_some_and(|id| *id != data["session_id"]);
        if event["type"] != "dasp.v1.update" || has_other_subject {
            return Err(Violation::Malformed);
        }

        let source: String = decode(&event["source"])?;
        let session: String = decode(&data["session_id"])?;
        self.require_session(&source, &session)?;

        let hash = json_sha256(&json!([event["id"], event["time"], data]));
        Ok((decode(&data["sequence"])?, hash))
    }

    pub(super) fn require_session(&self, source: &str, session: &str) -> Result<(), Violation> {
        if self.source != source {
            return Err(Violation::OtherHost);
        }
        (self.session == session).then_some(()).ok_or(Violation::OtherSession)
    }
}
