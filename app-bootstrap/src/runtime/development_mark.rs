//! Keeps production profiles away from a database that `countersign dev` has marked.

use crate::config::{Environment, Profile};
use application_core::store::StoreError;
use outbound_persistence_postgres::PostgresStore;

const REJECTED: &str = "`countersign dev` marked this database as a development database, which a production profile \
    cannot use: its contracts may have been edited, and its events may never have reached the broker. \
    Point the profile at the production database. If this is that database, stop `countersign dev`, run DELETE FROM \
    countersign.outbox_development as its owner, and see docs/guides/development.md";

/// The reason and remedy, if the profile is for production and the database is marked.
pub(crate) async fn rejection(
    profile: &Profile,
    store: &PostgresStore,
) -> Result<Option<&'static str>, StoreError> {
    let rejected = profile.environment == Environment::Production && store.is_development().await?;
    Ok(rejected.then_some(REJECTED))
}
