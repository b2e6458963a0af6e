//! Tells whether the rejections of a receiver (a handler or webhook) can be trusted.
//!
//! A poison message is rejected every time. If the receiver accepts an event that it had rejected,
//! as when only some of its replicas are broken, its rejections are no reason to give an event up
//! (dead-letter it) early. Times are durations since any fixed origin.

use super::task::KeyId;
use std::collections::BTreeMap;
use std::time::Duration;

/// How long rejections are distrusted after one was reversed.
const DISTRUST_FOR: Duration = Duration::from_secs(60);
/// A sample of this many keys is enough to notice a reversal.
const TRACKED_KEYS: usize = 1_024;

#[derive(Debug, Default)]
pub(super) struct Rejections {
    /// The offset of each key's first event, if that was rejected and will be retried.
    /// An operator may skip it meanwhile, so the key's next success may be of another offset.
    pending: BTreeMap<KeyId, i64>,
    distrusted_until: Duration,
}

impl Rejections {
    pub(super) fn are_trusted(&self, now: Duration) -> bool {
        now >= self.distrusted_until
    }

    pub(super) fn rejected(&mut self, key: &KeyId, offset: i64) {
        if self.pending.len() == TRACKED_KEYS {
            self.pending.pop_first();
        }
        self.pending.insert(key.clone(), offset);
    }

    pub(super) fn given_up(&mut self, key: &KeyId) {
        self.pending.remove(key);
    }

    /// Records a success. If the same event was rejected before, rejections become distrusted.
    pub(super) fn accepted(&mut self, key: &KeyId, offset: i64, now: Duration) {
        if self.pending.remove(key) == Some(offset) {
            self.distrusted_until = now + DISTRUST_FOR;
        }
    }
}
