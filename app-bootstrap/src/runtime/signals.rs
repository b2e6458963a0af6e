//! Translates Unix signals into requests to stop or reload.

use std::time::Duration;
use tokio::signal::unix::{Signal, SignalKind, signal};

/// Stop signals that arrive within this time count as one. `timeout` signals both a process and its group.
const DUPLICATE_WINDOW: Duration = Duration::from_millis(300);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Request {
    /// SIGINT or SIGTERM.
    Stop,
    /// SIGHUP: read the secrets again.
    Reload,
}

pub(crate) struct Signals {
    interrupt: Signal,
    terminate: Signal,
    hang_up: Signal,
}

impl Signals {
    pub(crate) fn listen() -> std::io::Result<Self> {
        Ok(Self {
            interrupt: signal(SignalKind::interrupt())?,
            terminate: signal(SignalKind::terminate())?,
            hang_up: signal(SignalKind::hangup())?,
        })
    }

    pub(crate) async fn next(&mut self) -> Request {
        tokio::select! {
            _ = self.interrupt.recv() => Request::Stop,
            _ = self.terminate.recv() => Request::Stop,
            _ = self.hang_up.recv() => Request::Reload,
        }
    }

    /// Waits for a stop signal.
    pub(crate) async fn stop(&mut self) {
        while self.next().await != Request::Stop {}
    }

    /// Waits for a second stop signal, ignoring a duplicate of the first.
    pub(crate) async fn stop_again(&mut self) {
        let _ = tokio::time::timeout(DUPLICATE_WINDOW, std::future::pending::<()>()).await;
        let _ = tokio::time::timeout(Duration::ZERO, self.stop()).await;
        self.stop().await;
    }

    /// Waits for a stop signal, for a profile that is disabled.
    pub(crate) async fn idle(mut self) {
        tracing::info!(
            "expected-state is DISABLED in the profile, so this process idles without connecting"
        );
        self.stop().await;
    }
}
