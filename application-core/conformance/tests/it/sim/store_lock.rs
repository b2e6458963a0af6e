//! A fair lock that all simulated store calls of a process share. It models a shared resource, such
//! as a connection pool or the search for the primary server.
//!
//! It exposes a deadlock: if the code under test stops polling one call while it awaits another,
//! the first keeps the lock and the second never finishes.

use super::executor::SimEnv;
use std::time::Duration;
use tokio::sync::Mutex;

#[derive(Default)]
pub(crate) struct StoreLock(Mutex<()>);

impl StoreLock {
    /// Waits for the lock. One call in four then holds it for a random time up to `longest()`.
    pub(crate) async fn pass(&self, env: &SimEnv, longest: impl FnOnce() -> Duration) {
        let _held = self.0.lock().await;

        let longest = longest();
        if !longest.is_zero() && env.chance(4) {
            env.count("slow store call");
            env.random_delay(longest).await;
        }
    }
}
