//! Translates Unix signals into requests to stop or reload.

use std::time::Duration;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::sync::watch;

/// Stop signals that arrive within this time count as one.
/// The `timeout` command signals both a process and its group.
const DUPLICATE_WINDOW: Duration = Duration::from_millis(300);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Request {
    /// SIGINT or SIGTERM.
    Stop,
    /// SIGHUP: read the secrets again.
    Reload,
}

pub(crate) enum Signals {
    Unix {
        interrupt: Signal,
        terminate: Signal,
        hang_up: Signal,
    },
    /// For a relay inside a user's service. The closing of this channel counts as one stop signal,
    /// after which it is `None`.
    Service(Option<watch::Receiver<()>>),
}

impl Signals {
    pub(crate) fn listen() -> std::io::Result<Self> {
        Ok(Self::Unix {
            interrupt: signal(SignalKind::interrupt())?,
            terminate: signal(SignalKind::terminate())?,
            hang_up: signal(SignalKind::hangup())?,
        })
    }

    pub(crate) async fn next(&mut self) -> Request {
        match self {
            Self::Unix { interrupt, terminate, hang_up } => tokio::select! {
                _ = interrupt.recv() => Request::Stop,
                _ = terminate.recv() => Request::Stop,
                _ = hang_up.recv() => Request::Reload,
            },
            Self::Service(Some(stop)) => {
                let _closed = stop.changed().await;
                *self = Self::Service(None);
                Request::Stop
            }
            Self::Service(None) => std::future::pending().await,
        }
    }

    /// Waits for a stop signal.
    pub(crate) async fn stop(&mut self) {
        while self.next().await != Request::Stop {}
    }

    /// Waits for a second stop signal, ignoring a duplicate of the first.
    pub(crate) async fn stop_again(&mut self) {
        // Lets the window pass, and then discards a signal that arrived during it.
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
