//! The background loop that executes a service's session commands.

use application_core::clock::Timer;
use domain_core::identity::ClaimToken;
use futures_util::FutureExt as _;
use sessions_core::Host;
use std::panic::AssertUnwindSafe;
use std::time::Duration;
use tokio::time::{Instant, sleep_until};

const POLL_INTERVAL: Duration = Duration::from_secs(1);

struct TokioTimer;

#[async_trait::async_trait]
impl Timer for TokioTimer {
    async fn sleep(&self, duration: Duration) {
        sleep_until(Instant::now() + duration).await;
    }
}

/// Executes admitted commands one at a time until the future is dropped. A command that panics or
/// exceeds `longest` loses its lease. It is then retried if it is repeatable, and otherwise
/// reported as uncertain.
pub async fn work(host: Host, longest: Duration) {
    loop {
        // A new token each time, so that the lease of a command that panicked expires instead of
        // being renewed.
        let worker = ClaimToken::from_random(*uuid::Uuid::new_v4().as_bytes());
        let work = AssertUnwindSafe(host.work(worker, longest, &TokioTimer)).catch_unwind();
        match work.await {
            // It ran a command, so another may be waiting.
            Ok(Ok(true)) => continue,
            Ok(Ok(false)) => {}
            Ok(Err(error)) => {
                tracing::warn!(%error, "cannot run session commands; retrying in 1 s")
            }
            Err(_) => tracing::error!(
                "a session command panicked; after its lease expires it is retried if repeatable, and otherwise reported as uncertain"
            ),
        }
        TokioTimer.sleep(POLL_INTERVAL).await;
    }
}
