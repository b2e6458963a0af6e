//! Gives one writer exclusive access to a journal file. A failed write or sync *latches* the file:
//! its contents on disk are unknown, so this process may never write to it again.
//!
//! Invariant: a file has at most one writer, enforced by (device, inode) within the process and by
//! an exclusive lock across processes. A latched file keeps its claim, descriptor and lock until
//! the process exits. The process therefore cannot reopen it, and no other file can reuse its inode
//! and be mistaken for it.

use std::collections::BTreeMap;
use std::fs::File;
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use crate::error::OpenError;
use crate::opened_file::{Access, FileIdentity, Lock};

static CLAIMS: Mutex<BTreeMap<FileIdentity, Claimed>> = Mutex::new(BTreeMap::new());

struct Claimed {
    _lock: Lock,
    latched: bool,
}

/// Exclusive write access to one file. Dropping it releases the file, unless the file is latched.
#[derive(Debug)]
pub(crate) struct Claim(FileIdentity);

impl Claim {
    /// Claims a file in this process and locks it against others.
    pub(crate) fn take(
        path: &Path,
        identity: FileIdentity,
        file: Arc<File>,
    ) -> Result<Claim, OpenError> {
        let mut claims = claims();
        let path = || path.to_owned();
        match claims.get(&identity) {
            Some(Claimed { latched: true, .. }) => Err(OpenError::Latched { path: path() }),
            Some(_) => Err(OpenError::AlreadyOpen { path: path() }),
            None => {
                let claimed =
                    Claimed { _lock: Lock::take(file, &path(), Access::Write)?, latched: false };
                claims.insert(identity, claimed);
                Ok(Claim(identity))
            }
        }
    }

    /// Blocks the file from being reopened until this process exits.
    pub(crate) fn latch(&self) {
        if let Some(claimed) = claims().get_mut(&self.0) {
            claimed.latched = true;
        }
    }
}

impl Drop for Claim {
    fn drop(&mut self) {
        let mut claims = claims();
        if claims.get(&self.0).is_some_and(|claimed| !claimed.latched) {
            // This also releases the lock, before another thread can claim the file.
            claims.remove(&self.0);
        }
    }
}

fn claims() -> MutexGuard<'static, BTreeMap<FileIdentity, Claimed>> {
    CLAIMS.lock().unwrap_or_else(PoisonError::into_inner)
}
