//! Implements the NATS executor's `Clock`, `Timer` and `Observer` traits with the system clock,
//! tokio and `tracing`.

use application_core::clock::{Clock, Timer};
use application_core::error_chain;
use domain_core::instant::MonotonicInstant;
use nats_core::{Event, Observer};
use std::collections::HashMap;
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant, SystemTime};

/// How long a warning is not repeated.
const REPEAT_INTERVAL: Duration = Duration::from_secs(60);
/// The number of different warnings logged in that time.
const MAX_WARNINGS: usize = 100;

pub(crate) struct ProcessTime(Instant);

impl ProcessTime {
    pub(crate) fn start() -> Self {
        Self(Instant::now())
    }
}

impl Clock for ProcessTime {
    fn now(&self) -> MonotonicInstant {
        MonotonicInstant::since_origin(self.0.elapsed())
    }
}

#[async_trait::async_trait]
impl Timer for ProcessTime {
    #[expect(clippy::disallowed_methods, reason = "implements the timer port")]
    async fn sleep(&self, duration: Duration) {
        tokio::time::sleep(duration).await;
    }
}

/// The wall clock in Unix milliseconds. The in-memory store reads it once, as its starting time.
pub(crate) fn epoch_ms() -> u64 {
    let elapsed = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
    u64::try_from(elapsed.as_millis()).unwrap_or(u64::MAX)
}

/// Logs events through `tracing`. An outage repeats its failures, so each is logged once a minute.
#[derive(Default)]
pub(crate) struct Log {
    failures: Recent,
    /// The messages about invalid or ignored results. They have their own limit, so that a faulty
    /// peer cannot crowd out the executor's failures.
    results: Recent,
}

/// When each recent message was logged.
#[derive(Default)]
struct Recent(Mutex<HashMap<String, Instant>>);

impl Recent {
    /// Whether the warning is new and within the limit. If so, records it as logged.
    fn should_log(&self, warning: &str) -> bool {
        let mut logged = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        logged.retain(|_, at| at.elapsed() < REPEAT_INTERVAL);
        let new = logged.len() < MAX_WARNINGS && !logged.contains_key(warning);
        if new {
            logged.insert(warning.to_owned(), Instant::now());
        }
        new
    }
}

impl Observer for Log {
    fn observe(&self, event: Event<'_>) {
        match event {
            Event::Decided { id, name, outcome } => {
                tracing::info!(
                    operation = id,
                    name,
                    outcome = outcome.as_str(),
                    "operation decided"
                );
            }
            Event::InvalidResult { peer, violation }
                if self.results.should_log(&format!("{peer} {violation}")) =>
            {
                tracing::warn!(
                    peer,
                    violation,
                    "ignored an invalid result; fix the peer's NATS worker"
                );
            }
            Event::Ignored(reason) if self.results.should_log(reason) => {
                tracing::info!(reason, "ignored a result")
            }
            Event::Failed(error) => {
                let error = error_chain(error);
                if self.failures.should_log(&error) {
                    tracing::warn!(error, "the NATS executor will retry");
                }
            }
            _ => {}
        }
    }
}
