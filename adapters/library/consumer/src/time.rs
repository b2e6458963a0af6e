//! The clock and timer ports, on the system's monotonic clock.

use application_core::clock::{Clock, Timer};
use domain_core::instant::MonotonicInstant;
use std::time::{Duration, Instant};
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

/// A monotonic clock that starts at zero.
pub(crate) struct Uptime(Instant);

impl Uptime {
    pub(crate) fn start() -> Self {
        Self(Instant::now())
    }
}

impl Clock for Uptime {
    fn now(&self) -> MonotonicInstant {
        MonotonicInstant::since_origin(self.0.elapsed())
    }

    fn date_after(&self, delay: Duration) -> Option<String> {
        (OffsetDateTime::now_utc() + delay).replace_nanosecond(0).ok()?.format(&Rfc3339).ok()
    }
}

pub struct Sleep;

#[async_trait::async_trait]
impl Timer for Sleep {
    #[expect(clippy::disallowed_methods, reason = "this is the timer port")]
    async fn sleep(&self, duration: Duration) {
        tokio::time::sleep(duration).await;
    }
}
