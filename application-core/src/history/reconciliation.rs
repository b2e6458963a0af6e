//! Authorizes reading the results of reconciliation, which checks that each event reached its
//! topic and subscriptions.
//! An account holds the counts for one destination or subscription.
//!
//! Invariant: the accounts mix tenants, so a principal limited to some tenants sees none.

use super::History;
use crate::history::ports::reconciliation::{Account, Discrepancy, DiscrepancyFilter};
use crate::operator::access::{covers_destination, may_read, narrowed};
use crate::operator::{Denial, Principal, Reach};

impl History {
    /// The accounts that the principal may see.
    pub async fn reconciliation_accounts(
        &self,
        principal: &Principal,
    ) -> Result<Vec<Account>, Denial> {
        may_read(principal)?;
        let Some(store) = self.reconciliation.as_deref() else {
            return Ok(Vec::new());
        };
        let mut accounts = store.accounts().await?;
        accounts.retain(|account| match &account.destination {
            Some(destination) => covers_destination(principal, destination),
            None => !principal.is_limited(),
        });
        Ok(accounts)
    }

    /// A page of the discrepancies that the principal may see.
    pub async fn discrepancies(
        &self,
        principal: &Principal,
        mut filter: DiscrepancyFilter,
        limit: u32,
    ) -> Result<Vec<Discrepancy>, Denial> {
        may_read(principal)?;
        filter.destinations = narrowed(&principal.destinations, filter.destinations);
        match self.reconciliation.as_deref() {
            Some(store) if principal.tenants == Reach::All => {
                Ok(store.discrepancies(&filter, limit).await?)
            }
            _ => Ok(Vec::new()),
        }
    }
}
