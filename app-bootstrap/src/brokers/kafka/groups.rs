//! Detects a copy of the database, such as a staging clone, that is in service too. Its processes
//! would appear as members of this database's Kafka consumer groups.

use super::login::connection;
use super::producer::configuration;
use super::topics::group;
use crate::config::Profile;
use inbound_messaging_kafka::{GroupSurvey, SurveyError};
use outbound_persistence_postgres::PostgresStore;

/// Lists the groups' members, and lets `survey` record in the database what they show.
///
/// Uses a subscription's login for its own group, and the relay's for any other.
pub(crate) async fn inspect_groups(
    profile: &Profile,
    store: &PostgresStore,
    survey: &mut GroupSurvey,
) -> Result<(), SurveyError> {
    let mut groups = Vec::new();
    for subscription in &profile.subscriptions {
        groups.push(group(store, subscription).await?);
    }

    let login = |name: &str| {
        let mut subscriptions = groups.iter().zip(&profile.subscriptions);
        let login = match subscriptions.find(|(group, _)| *group == name) {
            Some((_, own)) => connection(profile, &profile.subscription_login(own)),
            None => configuration(profile).map(|relay| relay.connection),
        };
        login.map_err(|error| format!("{error:#}"))
    };
    survey.run(store, &groups, &login).await
}
