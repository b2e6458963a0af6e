//! Lists held and retrying records.
//!
//! Invariant: a filter applies before the page's limit, also in a store that cannot filter.

use super::access::may_read_all;
use super::ports::records::{RecordPage, RecordSearch, VersionedRetry};
use super::ports::{HeldRecord, Hold};
use super::{Denial, Operators, Principal};
use domain_core::inbox::TroubleClass;

impl Operators {
    /// A page of held records.
    ///
    /// # Errors
    /// As [`Self::held`].
    pub async fn search_held(
        &self,
        who: &Principal,
        search: &RecordSearch,
    ) -> Result<RecordPage<Hold>, Denial> {
        may_read_all(who)?;
        if let Some(admin) = self.store.subscription_admin()
            && let Some(page) = admin.search_held(search).await?
        {
            return Ok(page);
        }
        let all = self.view.holds(search.record.as_ref(), u32::MAX).await?;
        Ok(page_of(all, search, |hold| (&hold.record, hold.trouble.class, hold.released)))
    }

    /// A page of records in backoff.
    ///
    /// # Errors
    /// As [`Self::held`].
    pub async fn search_retrying(
        &self,
        who: &Principal,
        search: &RecordSearch,
    ) -> Result<RecordPage<VersionedRetry>, Denial> {
        may_read_all(who)?;
        if let Some(admin) = self.store.subscription_admin()
            && let Some(page) = admin.search_retrying(search).await?
        {
            return Ok(page);
        }

        let all = self
            .pending_retries(who, u32::MAX)
            .await?
            .into_iter()
            .map(|retry| (retry, 1))
            .collect();
        Ok(page_of(all, search, |(retry, _)| (&retry.record, TroubleClass::HandlerFailed, false)))
    }
}

/// Filters in memory, where no record has a known contract.
/// `describe` returns the id, the cause and whether it is released.
fn page_of<T>(
    all: Vec<T>,
    search: &RecordSearch,
    describe: fn(&T) -> (&HeldRecord, TroubleClass, bool),
) -> RecordPage<T> {
    let mut page = RecordPage::default();
    for item in all {
        let (record, class, is_released) = describe(&item);
        let name = record.consumer.id.to_string();
        let failure = class.to_string();
        let matches = search.contract.is_none()
            && search.record.iter().all(|wanted| wanted == record)
            && search.subscription.iter().all(|wanted| *wanted == name)
            && search.failure.iter().all(|wanted| *wanted == failure);
        if !matches {
            continue;
        }

        let index = page.counts.total.cast_signed();
        page.counts.total += 1;
        page.counts.released += u64::from(is_released);
        *page.counts.subscriptions.entry(name).or_default() += 1;
        *page.counts.failures.entry(failure).or_default() += 1;
        if page.records.len() == search.limit as usize {
            page.next.get_or_insert((0, index));
        } else if index >= search.after.1 {
            page.records.push(item);
        }
    }
    page
}
