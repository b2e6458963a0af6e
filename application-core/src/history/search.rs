//! Authorization of event search, and of events' outcomes at consumers.
//!
//! Invariant: a principal limited to some tenants or destinations finds only their events, and sees
//! no subscription.

use super::History;
use crate::history::ports::search::{
    Compensations, ConsumerOutcome, ErasedEvents, EventQuery, EventSearch, FoundPage,
    PausedAggregate, TailBatch,
};
use crate::operator::access::{may_read, narrowed};
use crate::operator::ports::{HeldRecord, PageRequest};
use crate::operator::{Denial, Principal};
use domain_core::identity::EventId;
use domain_core::tail::TailCursor;
use std::collections::BTreeMap;

impl History {
    /// Searches the events that the principal may see, in all states.
    ///
    /// # Errors
    /// [`Denial::Unknown`] if the store cannot search.
    pub async fn search_events(
        &self,
        principal: &Principal,
        query: EventQuery,
        page: PageRequest,
    ) -> Result<FoundPage, Denial> {
        let search = self.event_search(principal)?;
        Ok(search.search(&limited_to_principal(principal, query), page).await?)
    }

    /// The events that the principal may see and that have committed since `cursor`, or else the
    /// latest `last`.
    ///
    /// # Errors
    /// [`Denial::Unknown`] if the store cannot search.
    pub async fn tail_events(
        &self,
        principal: &Principal,
        query: EventQuery,
        cursor: Option<&TailCursor>,
        last: u32,
    ) -> Result<TailBatch, Denial> {
        let search = self.event_search(principal)?;
        Ok(search.tail(&limited_to_principal(principal, query), cursor, last).await?)
    }

    /// The consumers' outcomes for the events at these positions. Empty for a limited principal.
    pub async fn consumer_outcomes(
        &self,
        principal: &Principal,
        positions: &[i64],
    ) -> Result<Vec<ConsumerOutcome>, Denial> {
        may_read(principal)?;
        match self.search.as_deref() {
            Some(search) if !principal.is_limited() && !positions.is_empty() => {
                Ok(search.outcomes(positions).await?)
            }
            _ => Ok(Vec::new()),
        }
    }

    /// The erasures that removed events with the query's aggregate or event id, among those the
    /// principal could see.
    pub async fn erased_events(
        &self,
        principal: &Principal,
        query: EventQuery,
    ) -> Result<Vec<ErasedEvents>, Denial> {
        may_read(principal)?;
        match self.search.as_deref() {
            Some(search) if query.aggregate.is_some() => {
                Ok(search.erasures(&limited_to_principal(principal, query)).await?)
            }
            _ => Ok(Vec::new()),
        }
    }

    /// How an event that the principal has read relates to a compensation.
    pub async fn compensations(
        &self,
        principal: &Principal,
        position: i64,
    ) -> Result<Compensations, Denial> {
        may_read(principal)?;
        match self.search.as_deref() {
            Some(search) => Ok(search.compensations(position).await?),
            None => Ok(Compensations::default()),
        }
    }

    /// The aggregates with these ordering keys, which are or were paused, as far as they are known
    /// and the principal may see them.
    pub async fn paused_aggregates(
        &self,
        principal: &Principal,
        keys: &[&str],
    ) -> Result<BTreeMap<String, PausedAggregate>, Denial> {
        may_read(principal)?;
        let Some(search) = self.search.as_deref().filter(|_| !keys.is_empty()) else {
            return Ok(BTreeMap::new());
        };

        let mut aggregates = search.paused_aggregates(keys).await?;
        aggregates.retain(|_, aggregate| {
            principal.destinations.covers(&aggregate.destination)
                && principal.tenants.covers(&aggregate.tenant)
        });
        Ok(aggregates)
    }

    /// The ordering keys of the paused aggregates that have no waiting event, and that the
    /// principal may see.
    pub async fn idle_pauses(&self, principal: &Principal) -> Result<Vec<String>, Denial> {
        may_read(principal)?;
        let Some(search) = self.search.as_deref() else {
            return Ok(Vec::new());
        };

        let keys = search.idle_pauses().await?;
        if !principal.is_limited() {
            return Ok(keys);
        }

        // An ordering key does not reveal its destination or tenant, but its aggregate does.
        let keys = Vec::from_iter(keys.iter().map(String::as_str));
        Ok(self.paused_aggregates(principal, &keys).await?.into_keys().collect())
    }

    /// The event that was recently published at a record's offset. `None` for a limited principal.
    pub async fn event_at(
        &self,
        principal: &Principal,
        record: &HeldRecord,
    ) -> Result<Option<EventId>, Denial> {
        may_read(principal)?;
        match self.search.as_deref() {
            Some(search) if !principal.is_limited() => Ok(search.event_at(record).await?),
            _ => Ok(None),
        }
    }

    fn event_search(&self, principal: &Principal) -> Result<&dyn EventSearch, Denial> {
        may_read(principal)?;
        self.search.as_deref().ok_or(Denial::Unknown)
    }
}

fn limited_to_principal(principal: &Principal, query: EventQuery) -> EventQuery {
    EventQuery {
        destinations: narrowed(&principal.destinations, query.destinations),
        tenants: narrowed(&principal.tenants, query.tenants),
        ..query
    }
}
