//! The cutover steps that wait for a Kafka administrator to move the Write ACLs from the old
//! publisher to the new one.
//!
//! Invariant: the grant is requested only after the revocation is verified, and counts only while
//! the revocation holds. Both come after appends are accepted again, so a slow change delays events
//! and rejects none.

use super::{StepResult, Switch, require};
use crate::debezium::cutover::{Outcome, Step, StepError};
use std::time::Duration;

/// Long, because a person changes the ACLs.
const TIMEOUT: Duration = Duration::from_secs(3_600);

/// A Kafka principal: the connector's, or `None` for the relay's.
pub(super) type Principal<'a> = Option<&'a str>;

pub(super) fn steps(from: Principal<'_>, to: Principal<'_>) -> [Step; 2] {
    let from = name(from);
    let to = name(to);
    [
        Step::new("revoke-write", format!("wait for the platform to revoke Write from {from}")),
        Step::new("grant-write", format!("wait for the platform to grant Write to {to}")),
    ]
    .map(|step| step.timeout(TIMEOUT))
}

impl Switch {
    /// Checks that ACLs can be verified, and that the future publisher cannot write yet.
    pub(super) async fn check_exclusive(&self, next: Principal<'_>) -> Result<(), StepError> {
        let principal = self.options.connector_principal.as_deref();
        require(
            principal.is_some_and(|principal| principal.contains(':')),
            "the connector's principal must have the form TYPE:NAME, such as User:connect",
        )?;

        let topics = self.store.outbox_facts().await?.topics;
        let connector = self.access.writable(principal, &topics).await?;
        let relay: Principal<'_> = None;
        let mut both = self.access.writable(relay, &topics).await?;
        both.retain(|topic| connector.contains(topic));

        require(
            both.is_empty(),
            format!(
                "both publishers may write to {}; revoke Write from {} until the cutover asks for it",
                both.join(", "),
                name(next)
            ),
        )
    }

    pub(super) async fn await_revoked(&self, from: Principal<'_>) -> StepResult {
        let topics = self.store.outbox_facts().await?.topics;
        let writable = self.access.writable(from, &topics).await?;
        Ok(instruct("revoke Write from", from, &writable))
    }

    pub(super) async fn await_granted(&self, from: Principal<'_>, to: Principal<'_>) -> StepResult {
        let revoked = self.await_revoked(from).await?;
        if revoked != Outcome::Done {
            return Ok(revoked);
        }
        Ok(instruct("grant Write to", to, &self.unwritable(to).await?))
    }

    pub(super) async fn unwritable(&self, by: Principal<'_>) -> Result<Vec<String>, StepError> {
        let mut topics = self.store.outbox_facts().await?.topics;
        let writable = self.access.writable(by, &topics).await?;
        topics.retain(|topic| !writable.contains(topic));
        Ok(topics)
    }
}

/// Asks for the change on these topics. The step is done if none is left.
fn instruct(change: &str, principal: Principal<'_>, topics: &[String]) -> Outcome {
    if topics.is_empty() {
        return Outcome::Done;
    }
    Outcome::NeedsPlatform(format!(
        "{change} {} on the topics {}, and leave its other ACLs. Until then, new events wait in the database",
        name(principal),
        topics.join(", ")
    ))
}

fn name(principal: Principal<'_>) -> &str {
    principal.unwrap_or("the relay's principal")
}
