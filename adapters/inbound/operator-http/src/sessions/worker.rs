//! Doing what a service's sessions were asked for, as long as the service runs.

use application_core::clock::Timer;
use application_core::sessions::Host;
use domain_core::identity::ClaimToken;
use futures_util::FutureExt as _;
use std::panic::AssertUnwindSafe;
use std::time::Duration;
use tokio::time::{Instant, sleep_until};

/// Between two looks for commands.
const LOOK: Duration = Duration::from_secs(1);

struct Pause;

#[async_trait::async_trait]
impl Timer for Pause {
    async fn sleep(&self, duration: Duration) {
        sleep_until(Instant::now() + duration).await;
    }
}

/// Does what is admitted, one command after the other, until it is dropped. What takes longer than `longest` counts as
/// lost, as does a command that panics: its outcome is uncertain.
pub async fn work(host: Host, longest: Duration) {
    loop {
        // Drawn each time: what is left by a panic is nobody's, once its time is over.
        let worker = ClaimToken::from_random(*uuid::Uuid::new_v4().as_bytes());
        let work = AssertUnwindSafe(host.work(worker, longest, &Pause)).catch_unwind();
        match work.await {
            Ok(Ok(true)) => continue,
            Ok(Ok(false)) => {}
            Ok(Err(error)) => {
                tracing::warn!(%error, "cannot run session commands; retrying in 1 s")
            }
            Err(_) => tracing::error!(
                "a session command panicked; after its lease expires it is retried if repeatable, and otherwise reported as uncertain"
            ),
        }
        Pause.sleep(LOOK).await;
    }
}
