//! The console sessions whose operators have signed out.
//!
//! Invariant: every replica rejects an ended session while it can read the database. Without the
//! database it has no stored data to show, and an operator needs its status page.

use crate::identity::Session;
use application_core::operator::ports::OperatorStore;
use application_core::store::StoreError;
use domain_core::hashing::Sha256Digest;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use tokio::time::Instant;

pub(crate) struct EndedSessions {
    store: Arc<dyn OperatorStore>,
    /// Those that ended in this process, each with its expiry.
    ended_here: Mutex<Vec<(Sha256Digest, Instant)>>,
}

impl EndedSessions {
    pub(crate) fn new(store: Arc<dyn OperatorStore>) -> Self {
        Self { store, ended_here: Mutex::default() }
    }

    pub(crate) async fn contains(&self, session: &Session) -> bool {
        let has_ended_here = self.ended_here().iter().any(|(id, _)| *id == session.id);
        has_ended_here || self.store.has_session_ended(session.id).await.unwrap_or(false)
    }

    pub(crate) async fn end(&self, Session { id, remaining }: Session) -> Result<(), StoreError> {
        let now = Instant::now();
        self.ended_here().retain(|(other, expiry)| *other != id && *expiry > now);
        self.ended_here().push((id, now + remaining));

        self.store.end_session(id, remaining).await
    }

    fn ended_here(&self) -> MutexGuard<'_, Vec<(Sha256Digest, Instant)>> {
        self.ended_here.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
