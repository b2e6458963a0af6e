//! Asks whether the database may be a copy, such as a restored backup, which must not send or
//! consume events. There are two *signs* of that: its objects have other PostgreSQL OIDs than
//! before, or it is on another server that is reached at an unknown address.
//! To *enter service* is to pass this check, and be recorded as a process that uses the database.
//! `R__05_inbox_copies_signs.sql` has the rules.
//!
//! Invariant: a relay or a consumer enters service in the transaction that takes or renews its
//! lease, so the check applies to the database that grants the lease, even after a failover.

use crate::PostgresStore;
use crate::connection::Hosts;
use crate::errors::{Fault, Result};
use crate::store::Tx;
use application_core::copies::CopySign;
use application_core::inbox::ports::GroupStore;
use application_core::signal::lock;
use application_core::store::StoreError;
use std::time::{Duration, Instant};

/// How long [`PostgresStore::require_service`] trusts a check that has passed.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

impl PostgresStore {
    /// Declares that a failover changes the database's address, so that only other object ids are a
    /// sign of a copy.
    #[must_use]
    pub fn with_changing_address(mut self) -> Self {
        self.has_stable_address = false;
        self
    }

    /// The sign for which a new process with this URL would be refused. It records nothing.
    pub async fn copy_sign(&self) -> Result<Option<CopySign>, StoreError> {
        let addresses = self.addresses();
        let read = || sqlx::query("SELECT countersign.copy_sign($1)").bind(&addresses);
        let sign = self.run_query(read).await?.scalar()?;
        Ok(decode(sign, addresses)?)
    }

    /// The sign for which this store must not send or consume. If there is none, the database
    /// remembers the store and its addresses.
    pub(crate) async fn enter_service_in(&self, tx: &mut Tx) -> Result<Option<CopySign>> {
        let addresses = self.addresses();
        let enter = sqlx::query("SELECT countersign.enter_service($1, $2)")
            .bind(&self.registration[..])
            .bind(&addresses);
        let sign = tx.scalar(enter).await?;
        decode(sign, addresses)
    }

    /// Fails while the database may be a copy. Session hosts and NATS executors hold no standing
    /// lease, so they call this before they take work.
    pub(crate) async fn require_service(&self) -> Result<(), StoreError> {
        if lock(&self.entered_service_at).is_some_and(|at| at.elapsed() < CHECK_INTERVAL) {
            return Ok(());
        }

        refuse(GroupStore::enter_service(self).await?)?;
        *lock(&self.entered_service_at) = Some(Instant::now());
        Ok(())
    }

    /// Like [`Self::require_service`], but a store that has only read so far does not enter
    /// service. An operator's tunnel therefore does not become a known address.
    pub(crate) async fn require_no_copy(&self) -> Result<(), StoreError> {
        if lock(&self.entered_service_at).is_some() {
            return self.require_service().await;
        }
        refuse(self.copy_sign().await?)
    }

    /// The sign that the `status` command shows, whatever this store's URL is.
    pub(crate) async fn reported_copy(&self) -> Result<Option<CopySign>, StoreError> {
        let read = || {
            sqlx::query(
                "SELECT sign, ARRAY[coalesce(address, '')] FROM countersign.reported_copy()",
            )
        };
        let (sign, address) = self.run_query(read).await?.optional()?.unwrap_or_default();
        Ok(decode(sign, address)?)
    }

    /// Whether this is a detached copy, and the topic belongs to its original.
    pub async fn is_original_topic(
        &self,
        topic: &str,
        cluster_id: Option<&str>,
    ) -> Result<bool, StoreError> {
        let ask = || {
            sqlx::query("SELECT countersign.is_original_topic($1, $2)").bind(topic).bind(cluster_id)
        };
        Ok(self.run_query(ask).await?.scalar()?)
    }

    /// `None` if a failover changes them.
    fn addresses(&self) -> Option<Vec<String>> {
        self.has_stable_address.then(|| addresses(&self.pool.hosts()))
    }
}

fn refuse(sign: Option<CopySign>) -> Result<(), StoreError> {
    sign.map_or(Ok(()), |sign| Err(StoreError::Refused { what: sign.to_string(), unready: true }))
}

/// One address for each host of a URL.
pub(crate) fn addresses(hosts: &Hosts) -> Vec<String> {
    let options = &hosts.endpoints[0].options;
    let database = options.get_database().unwrap_or("postgres");
    let user = routing_suffix(options.get_username()).map(|suffix| format!("*.{suffix}@"));
    let user = user.unwrap_or_default();
    hosts.endpoints.iter().map(|host| format!("{user}{host}/{database}")).collect()
}

/// The part of a user's name by which the poolers of Supabase and `PlanetScale` choose a database,
/// as in `postgres.REF` or `postgres.BRANCH|BOUNCER`.
fn routing_suffix(user: &str) -> Option<&str> {
    let (_, suffix) = user.split('|').next()?.rsplit_once('.')?;
    suffix.chars().all(|character| character.is_ascii_alphanumeric()).then_some(suffix)
}

/// Converts the name of a sign, as the SQL functions return it. `addresses` are those that an
/// `ADDRESS` sign is about.
fn decode(sign: Option<String>, addresses: Option<Vec<String>>) -> Result<Option<CopySign>> {
    Ok(match sign.as_deref() {
        None => None,
        Some("OBJECTS") => Some(CopySign::OtherObjects),
        Some("ADDRESS") => Some(CopySign::UnknownAddress(addresses.unwrap_or_default().join(", "))),
        Some(other) => {
            return Err(Fault::Refused(format!(
                "the database may be a copy, for a reason that this release does not know ({other})"
            )));
        }
    })
}
