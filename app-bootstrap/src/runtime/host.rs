//! The differences between `countersign serve` and a relay that runs inside another program.

use super::signals::Signals;
use super::supervisor::Supervisor;
use anyhow::Context as _;
use tokio::sync::watch;

/// The program that runs a profile.
pub(crate) enum Host {
    /// Our binary, which owns the signal handlers, the panic hook and the resource limits.
    Binary,
    /// A user's service. It requests a stop by closing the channel.
    Service(watch::Receiver<()>),
}

impl Host {
    pub(crate) fn is_binary(&self) -> bool {
        matches!(self, Self::Binary)
    }

    pub(crate) fn signals(&self) -> anyhow::Result<Signals> {
        match self {
            Self::Binary => Signals::listen().context("cannot install signal handlers"),
            Self::Service(stop) => Ok(Signals::Service(Some(stop.clone()))),
        }
    }

    pub(crate) fn supervisor(&self) -> Supervisor {
        match self {
            Self::Binary => Supervisor::for_process(),
            Self::Service(_) => {
                // The service owns the panic hook, so nothing reports panics on this channel.
                let (_, no_panics) = watch::channel(None);
                Supervisor::new(no_panics)
            }
        }
    }
}
