//! Wakes this process's followers of a session after a commit there.
//!
//! Invariant: a wake-up carries no data. A follower reads and is authorized as for a poll.

use domain_core::identity::SessionId;
use futures_util::stream::{self, BoxStream};
use std::collections::BTreeMap;
use std::future::pending;
use std::sync::{Mutex, PoisonError};
use tokio::sync::watch;

#[derive(Default)]
pub(super) struct Followers(Mutex<BTreeMap<SessionId, watch::Sender<()>>>);

impl Followers {
    pub(super) fn subscribe(&self, session: &SessionId) -> BoxStream<'static, ()> {
        let mut sessions = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        sessions.retain(|_, followers| !followers.is_closed());
        let commits = sessions.entry(session.clone()).or_default().subscribe();

        Box::pin(stream::unfold(commits, |mut commits| async {
            match commits.changed().await {
                Ok(()) => Some(((), commits)),
                Err(_) => pending().await,
            }
        }))
    }

    pub(super) fn wake(&self, session: &SessionId) {
        let sessions = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(followers) = sessions.get(session) {
            followers.send_replace(());
        }
    }
}
