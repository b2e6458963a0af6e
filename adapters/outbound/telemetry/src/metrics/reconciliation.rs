//! Reconciliation results, by destination and subscription.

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
            let (Some(destination), None) = (&account.destination, account.not_checked) else {
                continue;
            };

            let destination = (DESTINATION, destination.as_str());
            let labels =
                [destination, (CONSUMER, account.subscription.as_deref().unwrap_or_default())];
            self.set(MISSING, labels, account.missing);
            self.set(UNCHECKED, labels, account.undecidable + account.expired);
            self.set(RECONCILIATION_LAG, labels, account.behind.unwrap_or_default().as_secs());
            if account.subscription.is_none() {
                self.set(UNEXPLAINED, [destination], account.unexplained);
            }
        }
    }
}
