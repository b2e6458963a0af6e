//! A clock that tests control.

use application_core::clock::{Clock, Timer};
use domain_core::instant::MonotonicInstant;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::Poll;
use std::time::Duration;

/// A clock that advances only when told to. A sleep advances it and returns without a real delay.
#[derive(Debug, Default)]
pub struct ManualTime(AtomicU64);

impl ManualTime {
    /// Advances the clock.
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
        // Yield, so that other tasks run as they would during a real sleep.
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

/// A clock and a timer that share one time base.
pub trait Time: Clock + Timer {}

impl<T: Clock + Timer> Time for T {}
