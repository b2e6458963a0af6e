//! Advances reconciliation for this process's destinations, and reports its discrepancies.
//!
//! Invariant: a discrepancy never affects readiness. Restarting the process or taking it out of service repairs nothing.

use super::{BackgroundJobs, Observation};
use crate::health::{About, Finding};
use crate::jobs::ports::TopicInspector;
use crate::operator::ports::reconciliation::{Account, ReconciliationStore, Stall, Step};
use std::time::Duration;

/// An event is examined one to two intervals after its commit.
const INTERVAL: Duration = Duration::from_secs(10);
/// The pause between steps while catching up, which leaves the database time for delivery.
const CATCH_UP_PAUSE: Duration = Duration::from_millis(50);

impl BackgroundJobs {
    pub(super) async fn reconcile(
        &self,
        store: &dyn ReconciliationStore,
        topics: &dyn TopicInspector,
    ) {
        let (mut steps, mut reads) = (
            self.failures("reconciliation"),
            self.failures("reconciliation status"),
        );
        loop {
            let (served, mut pause) = (topics.topics(), INTERVAL);
            for (destination, topic) in &served {
                let compacted = topics.allows_compaction(destination);
                let end_offsets = topics.end_offsets(topic).await;
                let step = store.advance(destination, compacted, &end_offsets).await;
                if steps.check(step) == Some(Step::Behind) {
                    pause = CATCH_UP_PAUSE;
                }
            }
            // The findings stay while the store is unavailable, because an outage repairs nothing.
            let mut accounts = reads.check(store.accounts().await);
            if let Some(accounts) = &mut accounts {
                accounts.retain(|account| {
                    let own = account.destination.as_ref();
                    own.is_some_and(|own| served.iter().any(|(name, _)| name == own.as_str()))
                });
                self.health.set_findings(
                    "reconciliation",
                    accounts.iter().flat_map(findings).collect(),
                );
            }
            self.observer.observe(Observation::Reconciled(
                accounts.as_deref().unwrap_or_default(),
            ));
            self.timer.sleep(pause).await;
        }
    }
}

pub(crate) fn findings(account: &Account) -> Vec<Finding> {
    let Some(destination) = &account.destination else {
        return Vec::new();
    };
    let (about, place) = match &account.subscription {
        Some(name) => (
            About::Subscription(name.clone()),
            "were published but never reached the subscription",
        ),
        None => (
            About::Destination(destination.clone()),
            "were committed but are not in the topic",
        ),
    };
    let missing = format!(
        "missing events: {}. They {place}. List them with `countersign reconciliation list`, and resend them with \
         `countersign reconciliation repair`",
        account.missing
    );
    let unexplained = format!(
        "unexplained records: {}. They are in the topic but have no event, as after a failover or restore that lost \
         their transactions. List them with `countersign reconciliation list --kind UNEXPLAINED`",
        account.unexplained
    );
    let stalled = account.stall.map(|stall| match stall {
        Stall::Full => {
            "too many events are pending, failed or unread, so newer ones are not checked and a loss would go \
             unnoticed. Resolve the backlog; see `countersign reconciliation status`"
        }
        Stall::OldTopic => {
            "its destination has moved, but it does not read the new topic, so it receives no new events. Deploy the \
             consumer with the new topic"
        }
    });
    [
        (account.missing, "EVENTS_MISSING", missing),
        (account.unexplained, "UNEXPLAINED_RECORDS", unexplained),
    ]
    .into_iter()
    .filter_map(|(count, code, text)| (count > 0).then_some((code, text)))
    .chain(stalled.map(|text| ("RECONCILIATION_STALLED", text.to_owned())))
    .map(|(code, text)| Finding {
        code,
        about: about.clone(),
        stops: &[],
        text,
    })
    .collect()
}
