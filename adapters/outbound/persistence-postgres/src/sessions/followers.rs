//! Hands a session's committed updates to its followers in this process, so that those need not
//! query the database.
//!
//! Invariant: a follower that misses a commit, or cannot be given its contents, is told to read.

use domain_core::command::Update;
use domain_core::identity::SessionId;
use futures_util::stream;
use sessions_core::ports::{
    SessionCommit, SessionCommits, SessionSnapshot, StoredSession, WaitsFor,
};
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use tokio::sync::broadcast::{Receiver, Sender};

/// The commits that are kept for a session's slowest follower, and the size limits of each.
const BUFFERED_COMMITS: usize = 4;
const COMMIT_UPDATES: usize = 16;
const COMMIT_BYTES: usize = 8 * 1024;

/// A commit's contents, or `None` to make the follower read the database.
type Message = Option<Arc<SessionCommit>>;

/// Clones share their followers.
#[derive(Clone, Default)]
pub(super) struct Followers(Arc<Mutex<BTreeMap<SessionId, Sender<Message>>>>);

struct Follower {
    all: Followers,
    session: SessionId,
    commits: Receiver<Message>,
}

impl Followers {
    pub(super) fn subscribe(&self, session: &SessionId) -> SessionCommits {
        let mut sessions = self.sessions();
        let channel = sessions.entry(session.clone());
        let commits = channel.or_insert_with(|| Sender::new(BUFFERED_COMMITS)).subscribe();

        let follower = Follower { all: self.clone(), session: session.clone(), commits };
        Box::pin(stream::unfold(follower, async |mut follower| {
            // The channel stays open while it has a follower, so an error means missed commits.
            let commit = follower.commits.recv().await.unwrap_or_default();
            Some((commit, follower))
        }))
    }

    /// Makes the session's followers read.
    pub(super) fn wake(&self, session: &SessionId) {
        self.send(session, None);
    }

    /// Passes on the `updates` that lead to the session's `head`.
    pub(super) fn publish(
        &self,
        identity: String,
        stored: StoredSession,
        updates: Vec<Update>,
        waits_for: WaitsFor,
    ) {
        let session = stored.session.id.clone();
        let bytes: usize = updates.iter().map(|update| update.data.len()).sum();
        if updates.len() > COMMIT_UPDATES || bytes > COMMIT_BYTES {
            return self.wake(&session);
        }

        let snapshot = SessionSnapshot { identity: Some(identity), session: Some(stored), updates };
        self.send(&session, Some(Arc::new(SessionCommit { snapshot, waits_for })));
    }

    fn send(&self, session: &SessionId, message: Message) {
        if let Some(channel) = self.sessions().get(session) {
            drop(channel.send(message));
        }
    }

    fn sessions(&self) -> MutexGuard<'_, BTreeMap<SessionId, Sender<Message>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for Follower {
    fn drop(&mut self) {
        let mut sessions = self.all.sessions();

        // The receiver is replaced under the lock, so that exactly one follower is the last.
        self.commits = Sender::new(1).subscribe();
        if sessions.get(&self.session).is_some_and(|channel| channel.receiver_count() == 0) {
            sessions.remove(&self.session);
        }
    }
}
