//! Renews the lease under which a NATS peer works on a request, and retries the request when the
//! lease expires. The executor renews it for the peer, as long as the contract's ownership adapter
//! says that the peer still holds it.
//!
//! A `Run` is an operation's definition and context, and its `record` is its stored state. A
//! `Claim` describes a peer's current attempt to the adapter.
//!
//! Invariant: an outage says nothing about the peers, so they get a whole lease after it. A new or
//! reconnected executor only refrains from expiring leases. If it extended them, frequent
//! short-lived executors would keep a dead peer's lease alive.

use super::adapters::{Claim, PULLING, find};
use super::advance::Run;
use super::cache::Transaction;
use super::definition::Ownership;
use super::executor::Contact;
use super::{Error, Event, Executor};
use application_core::signal::lock;
use std::sync::atomic::Ordering::Relaxed;

/// The value of a slot's `recovered_ms` while the leases cannot be checked.
const CHECK_FAILING: u64 = u64::MAX;

impl Executor {
    /// Renews the leases that peers still hold, and ends the attempts whose leases expired.
    pub(super) async fn renew(
        &self,
        run: &Run<'_>,
        ownership: &Ownership,
        transaction: &mut Transaction,
    ) {
        let record = &mut *transaction.record;
        let now = run.context.now_ms;
        // A branch is one peer's part of the work, and its `until_ms` is the end of its lease.
        // Between the regular renewals, only the leases that have run out are checked.
        let is_renewal_due = record.progress.renew_ms <= now;
        let leased = record.select(|branch| {
            branch.at.state.is_in_flight()
                && branch.until_ms.is_some_and(|lease| is_renewal_due || lease <= now)
        });
        if leased.is_empty() || !run.is_active(record) {
            return;
        }

        let claims: Vec<_> =
            leased.iter().map(|index| run.claim_of(&record.branches()[*index])).collect();
        let recovered_ms = &transaction.slot.recovered_ms;
        let held = match self.are_held(run, ownership, &claims).await {
            Ok(held) => held,
            Err(error) => {
                recovered_ms.store(CHECK_FAILING, Relaxed);
                return self.observe(Event::Failed(&error));
            }
        };

        // The first success after an outage replaces `CHECK_FAILING` with `now`.
        let recovered_ms = recovered_ms.fetch_min(now, Relaxed).min(now);
        let may_expire = self.connected_ms(run).await >= ownership.lease_ms;
        if is_renewal_due {
            record.progress.renew_ms = now + ownership.renew_every_ms;
        }

        // The end of each expired lease, and its branch's index.
        let mut expired = Vec::new();
        for (index, held) in leased.into_iter().zip(held) {
            // Even a peer that does not hold its lease gets a whole one from the end of an outage.
            let lease_start_ms = if held { now } else { recovered_ms };
            let until_ms = Some(lease_start_ms + ownership.lease_ms);
            if held || record.branches()[index].until_ms < until_ms {
                record.edit(index).until_ms = until_ms;
            } else if let Some(lease) =
                record.branches()[index].until_ms.filter(|lease| may_expire && *lease <= now)
            {
                expired.push((lease, index));
            }
        }

        // A result that was stored before its lease ran out must be applied first, which
        // `has_expired` checks.
        if let Some((latest, _)) = expired.iter().max()
            && self.has_expired(run, &transaction.key, *latest).await
        {
            expired.into_iter().for_each(|(_, index)| run.retry(record, index));
        }
    }

    /// How long the current connection had been in use when the transaction began. The first call
    /// on a connection starts the measurement, and returns 0.
    async fn connected_ms(&self, run: &Run<'_>) -> u64 {
        let connection = self.setup.transport.connections();
        // `contact` records since when a connection has been in use. A reconnection outdates it.
        let contact = lock(&self.contact).filter(|contact| contact.connection == connection);
        if let Some(elapsed) =
            contact.and_then(|contact| run.context.now_ms.checked_sub(contact.since_ms))
        {
            return elapsed;
        }

        // Loading the empty id reads the store's clock.
        // The transaction's own time may precede the reconnection.
        let (no_operation, after_revision) = ("", 0);
        let store = self.store(run.interaction.home());
        if let Ok(loaded) = store.load(no_operation, after_revision).await {
            let since_ms =
                contact.map_or(loaded.now_ms, |contact| contact.since_ms.min(loaded.now_ms));
            *lock(&self.contact) = Some(Contact { connection, since_ms });
        }
        0
    }

    /// Whether each claim's peer still holds its lease. The built-in adapter `pulling.v1` says so
    /// while the peer pulls from its consumer, and always if the contract declares no consumer.
    async fn are_held(
        &self,
        run: &Run<'_>,
        ownership: &Ownership,
        claims: &[Claim<'_>],
    ) -> Result<Vec<bool>, Error> {
        let held = if ownership.adapter.version != PULLING {
            let renewer = find(&self.setup.adapters.owners, &ownership.adapter)?;
            self.call_adapter(renewer.are_held(&run.context, claims)).await
        } else if let Some(consumers) =
            claims.iter().map(|claim| claim.consumer.clone()).collect::<Option<Vec<_>>>()
        {
            self.setup.transport.are_pulling(&consumers).await
        } else {
            Ok(vec![true; claims.len()])
        };
        held.map_err(|cause| Error::Unavailable(format!("cannot renew leases: {cause}")))
    }
}
