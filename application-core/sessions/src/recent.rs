//! Remembers the actor, profile and creator of recent sessions, which decide who may use them, so
//! that a command can be authorized and stored (admitted) without reading its session first.
//!
//! Invariant: an entry is only a guess. The admitting transaction compares it with the session.

use super::ports::StoredSession;
use domain_core::identity::SessionId;
use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};

/// When this many are remembered, all are forgotten. That costs each active session one read.
const CAPACITY: usize = 4_096;

#[derive(Default)]
pub(super) struct RecentSessions(Mutex<BTreeMap<SessionId, StoredSession>>);

impl RecentSessions {
    pub(super) fn get(&self, id: &SessionId) -> Option<StoredSession> {
        self.sessions().get(id).cloned()
    }

    /// Keeps only the fields that never change.
    pub(super) fn remember(&self, stored: &StoredSession) {
        let entry = StoredSession {
            session: stored.session.clone(),
            creator: stored.creator.clone(),
            head: 0,
            state: String::new(),
        };

        let mut sessions = self.sessions();
        if sessions.len() >= CAPACITY {
            sessions.clear();
        }
        sessions.insert(entry.session.id.clone(), entry);
    }

    fn sessions(&self) -> MutexGuard<'_, BTreeMap<SessionId, StoredSession>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
