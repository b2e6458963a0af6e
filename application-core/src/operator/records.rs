//! Lists the held and retrying records of consumers.
//!
//! Invariant: a filter applies before the page's limit, also in a store that cannot filter.

use super::access::may_read_all;
use super::ports::Hold;
use super::ports::records::{RecordCursor, RecordPage, RecordSearch, VersionedRetry};
use super::{Denial, Operators, Principal};

impl Operators {
    /// A page of held records.
    ///
    /// # Errors
    /// As [`Self::held`].
    pub async fn search_held(
        &self,
        principal: &Principal,
        search: &RecordSearch,
    ) -> Result<RecordPage<Hold>, Denial> {
        may_read_all(principal)?;
        if let Some(admin) = &self.subscriptions {
            return Ok(admin.search_held(search).await?);
        }
        let all = self.view.holds(search.record.as_ref(), u32::MAX).await?;
        Ok(page_of(all, search))
    }

    /// A page of records in backoff.
    ///
    /// # Errors
    /// As [`Self::held`].
    pub async fn search_retrying(
        &self,
        principal: &Principal,
        search: &RecordSearch,
    ) -> Result<RecordPage<VersionedRetry>, Denial> {
        may_read_all(principal)?;
        match &self.subscriptions {
            Some(admin) => Ok(admin.search_retrying(search).await?),
            None => Ok(RecordPage::default()),
        }
    }
}

/// Filters, counts and pages in memory. Such records have no known contract, so a contract filter
/// matches none. The cursor is the index of the next page's first record among the matches.
fn page_of(all: Vec<Hold>, search: &RecordSearch) -> RecordPage<Hold> {
    let mut page = RecordPage::default();
    for hold in all {
        let record = &hold.record;
        let name = record.consumer.id.to_string();
        let failure = hold.failure.class.to_string();
        let matches = search.contract.is_none()
            && search.record.iter().all(|wanted| wanted == record)
            && search.subscription.iter().all(|wanted| *wanted == name)
            && search.failure.iter().all(|wanted| *wanted == failure);
        if !matches {
            continue;
        }

        let index = page.counts.total.cast_signed();
        page.counts.total += 1;
        if hold.released {
            page.counts.released += 1;
        }
        *page.counts.subscriptions.entry(name).or_default() += 1;
        *page.counts.failures.entry(failure).or_default() += 1;
        if page.records.len() == search.limit as usize {
            page.next.get_or_insert(RecordCursor { since: 0, serial: index });
        } else if index >= search.after.serial {
            page.records.push(hold);
        }
    }
    page
}
