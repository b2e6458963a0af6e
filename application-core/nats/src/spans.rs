//! Tracks the time spans of a JetStream stream that were reread, or must be, to find results that a
//! consumer lost.

use application_core::signal::{Signal, lock};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Mutex;

/// How far the NATS server's clock may be behind the store's.
pub(super) const CLOCK_SKEW_MS: u64 = 5_000;

/// The first and the last millisecond in which messages were stored.
pub(super) type Span = (u64, u64);

/// Whether the results stored during a span have been reread and applied to their operations.
#[derive(PartialEq, Eq)]
pub(super) enum Reread {
    Done,
    /// The operation is woken when that changes.
    Pending,
    /// The stream could not be read.
    Failed,
}

/// The progress of each interaction, which its operations share so that a message is read only
/// once.
#[derive(Default)]
pub(super) struct Rereads {
    by_name: Mutex<BTreeMap<String, Progress>>,
    pub(super) requested: Signal,
}

#[derive(Default)]
pub(super) struct Progress {
    /// The spans that have been reread.
    pub(super) done: Spans,
    /// The spans that are still to be reread, by operation id.
    pub(super) wanted: BTreeMap<String, Span>,
    /// The ids of the operations whose spans could not be read.
    pub(super) failed: BTreeSet<String>,
}

/// Sorted spans that neither overlap nor touch.
#[derive(Default)]
pub(super) struct Spans(pub(super) Vec<Span>);

impl Spans {
    /// The first part of a span that is missing.
    pub(super) fn gap(&self, (mut from, until): Span) -> Option<Span> {
        for &(first, last) in &self.0 {
            if first > from {
                return (from <= until).then_some((from, until.min(first - 1)));
            }
            from = from.max(last + 1);
        }
        (from <= until).then_some((from, until))
    }

    /// Inserts a span, and merges it with those that it overlaps or touches.
    pub(super) fn add(&mut self, span: Span) {
        self.0.push(span);
        self.0.sort_unstable();
        self.0.dedup_by(|(next_first, next_last), (_, kept_last)| {
            let touches = *next_first <= *kept_last + 1;
            if touches {
                *kept_last = (*kept_last).max(*next_last);
            }
            touches
        });
    }
}

impl Rereads {
    pub(super) fn with<T>(&self, name: &str, change: impl FnOnce(&mut Progress) -> T) -> T {
        change(lock(&self.by_name).entry(name.to_owned()).or_default())
    }
}

#[cfg(test)]
mod tests {
    use super::Spans;

    #[test]
    fn finds_the_first_gap_between_merged_spans() {
        let mut spans = Spans::default();
        // The second and third touch, and the last lies within the first.
        for span in [(20, 29), (5, 9), (10, 12), (22, 23)] {
            spans.add(span);
        }
        assert_eq!(spans.0, [(5, 12), (20, 29)]);

        for (span, gap) in [
            ((0, 40), Some((0, 4))),    // starts before the first span
            ((5, 12), None),            // equals the first span
            ((7, 40), Some((13, 19))),  // crosses the gap between the spans
            ((7, 15), Some((13, 15))),  // ends in that gap
            ((20, 30), Some((30, 30))), // ends just after the last span
            ((29, 29), None),           // the last span includes its end
        ] {
            assert_eq!(spans.gap(span), gap, "{span:?}");
        }
    }
}
