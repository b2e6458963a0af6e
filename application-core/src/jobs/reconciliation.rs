//! The job that checks that each event reached its topic and subscriptions, and reports
//! discrepancies as findings. An account holds the counts for one destination or subscription.
//!
//! Invariant: a discrepancy never affects readiness.
//! Restarting the process or taking it out of service repairs nothing.

use super::step_size::StepSize;
use super::{BackgroundJobs, Observation};
use crate::health::{About, Finding, Job};
use crate::history::ports::reconciliation::{
    Account, ReconciliationStore, Stall, Step, WatchedTopic,
};
use crate::jobs::ports::TopicInspector;
use domain_core::severity::code;
use std::collections::BTreeMap;
use std::time::Duration;

/// An event is examined one to two intervals after its commit.
const INTERVAL: Duration = Duration::from_secs(10);
/// The pause between steps while catching up, which leaves the database time for delivery.
const CATCH_UP_PAUSE: Duration = Duration::from_millis(50);
/// The new events that one step examines for each account.
const STEP_EVENTS: u32 = 2_000;

impl BackgroundJobs {
    /// Advances the check of each served destination by one step per round, and reports the
    /// accounts. `job.call` shows the watchdog that the job is not hung, and `job.check` records
    /// the round's result for the health report.
    pub(super) async fn reconcile(
        &self,
        job: Job<'_>,
        store: &dyn ReconciliationStore,
        topics: &dyn TopicInspector,
    ) {
        job.allow_long_calls();

        let mut step_sizes = BTreeMap::new();
        // Ask the brokers for offsets only once per `INTERVAL`, even while catching up.
        let mut slept_since_offsets = INTERVAL;
        loop {
            let served = topics.topics();
            let reads_offsets = slept_since_offsets >= INTERVAL;
            let mut pause = INTERVAL;

            // One destination's success must not hide another's failure.
            let mut round_result = Ok(());
            for (destination, topic) in &served {
                let topic = WatchedTopic {
                    name: topic,
                    compacted: topics.allows_compaction(destination),
                    shared: topics.is_shared(destination),
                    bounds: if reads_offsets {
                        job.call(topics.log_bounds(topic)).await
                    } else {
                        None
                    },
                };

                let size =
                    step_sizes.entry(destination.clone()).or_insert(StepSize::new(STEP_EVENTS));
                let step = job.call(store.advance(destination, &topic, size.get())).await;
                size.adjust(&step);
                match step {
                    Ok(Step::Behind) => pause = CATCH_UP_PAUSE,
                    Ok(Step::CaughtUp) => {}
                    Err(error) => round_result = Err(error),
                }
            }

            // The findings stay while the store is unavailable, because an outage repairs nothing.
            match store.accounts().await {
                Ok(accounts) => {
                    job.check(round_result);
                    self.report_accounts(accounts, &served);
                }
                Err(error) => {
                    job.check::<()>(Err(error));
                    self.observer.observe(Observation::Reconciled(&[]));
                }
            }

            slept_since_offsets = if reads_offsets { pause } else { slept_since_offsets + pause };
            self.timer.sleep(pause).await;
        }
    }

    /// Reports the accounts of this process's destinations, which `served` lists with their topics.
    fn report_accounts(&self, mut accounts: Vec<Account>, served: &[(String, String)]) {
        accounts.retain(|account| {
            let destination = account.destination.as_ref();
            destination.is_some_and(|own| served.iter().any(|(name, _)| name == own.as_str()))
        });
        self.health.set_findings("reconciliation", accounts.iter().flat_map(findings).collect());
        self.observer.observe(Observation::Reconciled(&accounts));
    }
}

/// An account's problems, for the health report.
pub(crate) fn findings(account: &Account) -> Vec<Finding> {
    let Some(destination) = &account.destination else {
        return Vec::new();
    };

    let (about, place) = match &account.subscription {
        Some(name) => {
            (About::Subscription(name.clone()), "were published but never reached the subscription")
        }
        None => {
            (About::Destination(destination.clone()), "were committed but are not in the topic")
        }
    };

    let missing = format!(
        "missing events: {}. They {place}. List them with `countersign reconciliation list`, and resend them with \
         `countersign reconciliation repair`",
        account.missing
    );

    let unexplained = format!(
        "unexplained records: {}. They were published but have no event, as after a failover or restore that lost \
         their transactions. List them with `countersign reconciliation list --kind UNEXPLAINED`. If another shard \
         publishes to this topic, set destinations.{destination}.shared-topic = true. If this service only reads the \
         topic, remove the destination and give its subscriptions `topic`",
        account.unexplained
    );

    let unverified = account
        .topic_error
        .as_deref()
        .map(|error| Finding::verification_pending(about.clone(), Some(error)));

    let finding =
        |code: &'static str, text: String| Finding { code, about: about.clone(), stops: &[], text };
    let mut problems = Vec::new();
    if account.missing > 0 {
        problems.push(finding(code::EVENTS_MISSING, missing));
    }
    if account.unexplained > 0 {
        problems.push(finding(code::UNEXPLAINED_RECORDS, unexplained));
    }
    if let Some(text) = describe_stall(account) {
        problems.push(finding(code::RECONCILIATION_STALLED, text));
    }
    problems.extend(unverified);
    problems
}

/// Why the account's newer events are not being checked, if they are not.
fn describe_stall(account: &Account) -> Option<String> {
    let minutes = account.behind.unwrap_or_default().as_secs() / 60;
    let behind = format!(
        "the events of the last {minutes} minutes are not checked, so a loss would go unnoticed"
    );
    account.stall.as_ref().map(|stall| match stall {
        Stall::Full => "too many events are pending, failed or unread, \
                        so newer ones are not checked and a loss would go unnoticed. \
                        Resolve the backlog; see `countersign reconciliation status`"
            .to_owned(),
        Stall::OldTopic => "its destination has moved, but it does not read the new topic, \
                            so it receives no new events. \
             Deploy the consumer with the new topic"
            .to_owned(),
        Stall::Behind(Some(writers)) => {
            format!(
                "{behind}. A transaction that has appended is still open. \
                     Commit or roll back {writers}"
            )
        }
        Stall::Behind(None) => {
            format!("{behind}. Check the relays' logs for failures of the reconciliation job")
        }
    })
}
