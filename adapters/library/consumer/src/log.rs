//! Rate-limited log lines that name their subscription.
//!
//! Invariant: each code has its own budget, so a flood of one problem cannot hide another.

use crate::sync::lock;
use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::{Duration, Instant};

const LINES_PER_PERIOD: u32 = 10;
const PERIOD: Duration = Duration::from_mins(1);

/// Logs through a `ConsumerStatus`: `report!(status, warn, code, fields…, "message")`.
macro_rules! report {
    ($status:expr, $level:ident, $code:expr, $($line:tt)+) => {
        if let Some(dropped) = $status.log.admit($code, std::time::Instant::now()) {
            let subscription = $status.log.subscription.as_str();
            let runbook = format!("runbooks/{}.md", $code);
            tracing::$level!(code = $code, subscription, runbook, suppressed = (dropped > 0).then_some(dropped), $($line)+);
        }
    };
}
pub(crate) use report;

#[derive(Debug, Default)]
pub(crate) struct Log {
    pub(crate) subscription: String,
    budgets: Mutex<BTreeMap<&'static str, Budget>>,
}

#[derive(Debug)]
struct Budget {
    since: Instant,
    written: u32,
    dropped: u64,
}

impl Log {
    /// If a line may be written, returns the number dropped since the previous one.
    pub(crate) fn admit(&self, code: &'static str, now: Instant) -> Option<u64> {
        let mut budgets = lock(&self.budgets);
        let budget = budgets.entry(code).or_insert(Budget { since: now, written: 0, dropped: 0 });
        if now.duration_since(budget.since) >= PERIOD {
            (budget.since, budget.written) = (now, 0);
        }
        if budget.written == LINES_PER_PERIOD {
            budget.dropped += 1;
            return None;
        }

        budget.written += 1;
        Some(std::mem::take(&mut budget.dropped))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limits_each_code_and_counts_dropped_lines() {
        let (log, now) = (Log::default(), Instant::now());
        assert_eq!((0..25).filter_map(|_| log.admit("a", now)).count(), 10);
        assert_eq!(log.admit("b", now), Some(0));
        assert_eq!(log.admit("a", now + PERIOD), Some(15));
        assert_eq!(log.admit("a", now + PERIOD), Some(0));
    }
}
