//! Filtered pages of the held and retrying records of consumers.

use super::{HeldRecord, PendingRetry};
use serde::Deserialize;
use std::collections::BTreeMap;

/// A position in a list, which is ordered by these fields. The default is the start.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct RecordCursor {
    /// The time by which the store orders records, or 0 if it uses none.
    pub since: i64,
    /// The store's number of the record.
    pub serial: i64,
}

/// Selects a page of records, oldest first. An absent filter matches every record.
#[derive(Debug, Clone, Default)]
pub struct RecordSearch {
    /// The subscription, including its replays.
    pub subscription: Option<String>,
    /// The contract's name.
    pub contract: Option<String>,
    /// A key of [`RecordCounts::failures`].
    pub failure: Option<String>,
    /// One record.
    pub record: Option<HeldRecord>,
    /// The end of the previous page.
    pub after: RecordCursor,
    /// The page's size.
    pub limit: u32,
}

/// A page of records.
#[derive(Debug, Clone)]
pub struct RecordPage<T> {
    /// Oldest first.
    pub records: Vec<T>,
    /// Where the next page starts, if there is one.
    pub next: Option<RecordCursor>,
    /// The matching records of all pages.
    pub counts: RecordCounts,
}

/// A record in backoff, with the row version that a skip must name.
pub type VersionedRetry = (PendingRetry, i64);

/// The numbers of matching records.
#[derive(Debug, Clone, Default, Deserialize)]
pub struct RecordCounts {
    /// All of them.
    pub total: u64,
    /// Held ones that an operator has retried already.
    pub released: u64,
    /// By subscription.
    pub subscriptions: BTreeMap<String, u64>,
    /// By contract, for the 100 most frequent.
    pub contracts: BTreeMap<String, u64>,
    /// By failure class or, for a record in backoff whose last attempt got a response, by
    /// `HTTP_STATUS`.
    pub failures: BTreeMap<String, u64>,
}

impl<T> Default for RecordPage<T> {
    fn default() -> Self {
        Self { records: Vec::new(), next: None, counts: RecordCounts::default() }
    }
}
