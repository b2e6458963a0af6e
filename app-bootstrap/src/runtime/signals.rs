//! What signals ask for.

use std::time::Duration;
use tokio::signal::unix::{Signal, SignalKind, signal};

const MOMENT: Duration = Duration::from_millis(300);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Asked {
    /// SIGINT or SIGTERM.
    Stop,
    /// SIGHUP: read the secrets again.
    Renew,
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

    pub(crate) async fn next(&mut self) -> Asked {
        tokio::select! {
            _ = self.interrupt.recv() => Asked::Stop,
            _ = self.terminate.recv() => Asked::Stop,
            _ = self.hang_up.recv() => Asked::Renew,
        }
    }

    /// Waits for a signal to stop.
    pub(crate) async fn stop(&mut self) {
        while self.next().await != Asked::Stop {}
    }

    /// Waits for another signal to stop. Whoever signals a whole group, as `timeout` does, asks twice within
    /// a moment and means one.
    pub(crate) async fn stop_again(&mut self) {
        let _ = tokio::time::timeout(MOMENT, std::future::pending::<()>()).await;
        let seen = tokio::time::timeout(Duration::ZERO, self.stop());
        let _ = seen.await;
        self.stop().await;
    }
}
