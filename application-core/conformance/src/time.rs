//! Time that a test moves.

use application_core::clock::{Clock, Timer};
use domain_core::instant::MonotonicInstant;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::Poll;
use std::time::Duration;

/// A clock that stands still until somebody waits: a wait moves it on and ends at once.
#[derive(Debug, Default)]
pub struct ManualTime(AtomicU64);

impl ManualTime {
    /// Moves the clock on.
    pub fn pass(&self, time: Duration) {
        self.0.fetch_add(micros(time), Ordering::Relaxed);
    }
}

impl Clock for ManualTime {
    fn now(&self) -> MonotonicInstant {
        MonotonicInstant::since_origin(Duration::from_micros(self.0.load(Ordering::Relaxed)))
    }
}

#[async_trait::async_trait]
impl Timer for ManualTime {
    async fn sleep(&self, duration: Duration) {
        self.pass(duration);
        // Others have their turn, as they would have in that time.
        let mut yielded = false;
        std::future::poll_fn(|context| {
            if std::mem::replace(&mut yielded, true) {
                return Poll::Ready(());
            }
            context.waker().wake_by_ref();
            Poll::Pending
        })
        .await;
    }
}

pub(crate) fn micros(time: Duration) -> u64 {
    u64::try_from(time.as_micros()).unwrap_or(u64::MAX)
}

/// Clock and timer of one world.
pub trait Time: Clock + Timer {}

impl<T: Clock + Timer> Time for T {}
