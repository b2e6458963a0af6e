//! Tells a receiver that throttles some keys, such as one customer's, from one that is overloaded.
//!
//! An overloaded receiver accepts a throttled event once the rate is lower. A receiver that
//! throttles the event's key does not, although it accepts other keys.

use super::task::KeyId;
use std::collections::BTreeMap;

/// Bounds memory. An evicted key's count starts again from zero.
const TRACKED_KEYS: usize = 10_000;
/// This many repeats show that the throttling is selective.
const SELECTIVE_AFTER: u32 = 3;

#[derive(Debug, Default)]
pub(super) struct ThrottledKeys {
    /// How often each key was throttled since its last success.
    counts: BTreeMap<KeyId, u32>,
    /// How often an already throttled key was throttled right after another key's success. It is
    /// reset when a key succeeds after being throttled only once, which suggests an overload
    /// instead.
    repeats: u32,
    /// Whether the last response was a success.
    /// A run of throttled requests says little about each of their keys.
    is_accepting: bool,
}

impl ThrottledKeys {
    /// Whether the receiver throttles particular keys, so that a lower rate would not help.
    pub(super) fn is_selective(&self) -> bool {
        self.repeats >= SELECTIVE_AFTER
    }

    /// Returns how often the key was throttled since its last success.
    pub(super) fn throttled(&mut self, key: &KeyId) -> u32 {
        if self.counts.len() == TRACKED_KEYS && !self.counts.contains_key(key) {
            self.counts.pop_first();
        }
        let count = self.counts.entry(key.clone()).or_default();
        *count = count.saturating_add(1);
        if std::mem::take(&mut self.is_accepting) && *count >= 2 {
            self.repeats = self.repeats.saturating_add(1);
        }
        *count
    }

    pub(super) fn accepted(&mut self, key: &KeyId) {
        self.is_accepting = true;
        if self.counts.remove(key) == Some(1) {
            self.repeats = 0;
        }
    }
}
