//! The results of reconciliation: the background check that every event has reached its topic and
//! each subscription. An *account* has the totals for one destination's topic, or for one
//! subscription to it.

use super::names::{
    CONSUMER, DESTINATION, MISSING, RECONCILIATION_GAUGES, RECONCILIATION_LAG, UNCHECKED,
    UNEXPLAINED,
};
use super::{Metrics, lock};
use application_core::history::ports::reconciliation::Account;

impl Metrics {
    /// Replaces the gauges. An account that is not checked has none, because a zero would read as a
    /// result.
    pub(super) fn set_accounts(&self, accounts: &[Account]) {
        let _registry = lock(&self.registry);
        self.clear(&RECONCILIATION_GAUGES);
        for account in accounts {
            // A subscription to another service's topic has no destination.
            let (Some(destination), None) = (&account.destination, account.not_checked) else {
                continue;
            };

            let destination = (DESTINATION, destination.as_str());
            let labels =
                [destination, (CONSUMER, account.subscription.as_deref().unwrap_or_default())];
            self.set(MISSING, labels, account.missing);
            // These events have no verdict: the evidence allows none, or retention deleted them.
            self.set(UNCHECKED, labels, account.undecidable + account.expired);
            self.set(RECONCILIATION_LAG, labels, account.behind.unwrap_or_default().as_secs());

            // Records that have no event are counted only for the topic itself.
            if account.subscription.is_none() {
                self.set(UNEXPLAINED, [destination], account.unexplained);
            }
        }
    }
}
