//! Stalls a destination while the latest version of one of its schema registry subjects has a rule
//! that changes records. The relay runs no rules, so it would send in clear text what one encrypts.
//!
//! Invariant: a registry error neither starts nor ends a stall.

use crate::config::Profile;
use crate::runtime::intervals::{IntervalTimer, capped};
use crate::runtime::{LiveProfile, RelayOptions, Runtime};
use anyhow::Context as _;
use application_core::catalog::registry::SchemaRegistry as _;
use application_core::clock::Timer as _;
use application_core::relay::ports::{Batch, PublishResult, RelayBroker, Routes, TopicCheck};
use application_core::store::StoreError;
use domain_core::failure::Failure;
use domain_core::identity::LogicalDestinationId;
use domain_core::lane::Lane;
use futures_util::future::BoxFuture;
use futures_util::{StreamExt as _, stream};
use outbound_persistence_postgres::PostgresStore;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{oneshot, watch};

const INTERVAL: Duration = Duration::from_mins(1);
/// The delay before the database is asked again for the subjects.
const STORE_RETRY: Duration = Duration::from_secs(1);
/// How long a starting relay waits for the registry's first answers. A later one still counts.
const START_WAIT: Duration = Duration::from_secs(5);
const CONCURRENT_REQUESTS: usize = 8;

/// The destinations that send events under each subject.
type Subjects = BTreeMap<String, Vec<LogicalDestinationId>>;
/// The failure for each subject that has such a rule, by destination and subject.
type Stalls = BTreeMap<(LogicalDestinationId, String), Failure>;

/// The subjects under which the profile's destinations can still send events.
pub(crate) async fn subjects_sent_with(
    profile: &Profile,
    store: &PostgresStore,
) -> Result<Subjects, StoreError> {
    let mut subjects = Subjects::new();
    if profile.destinations.is_empty() {
        return Ok(subjects);
    }

    for (name, subject) in store.subjects_in_use().await? {
        if let Some(own) = profile.destinations.iter().find(|own| own.id.as_str() == name) {
            subjects.entry(subject).or_default().push(own.id.clone());
        }
    }
    Ok(subjects)
}

/// Starts the checks, and makes the relay wait for the first. Returns the broker for the relay.
pub(crate) fn guard(
    runtime: &mut Runtime,
    profile: &LiveProfile,
    store: Arc<PostgresStore>,
    broker: Arc<dyn RelayBroker>,
    relay: &mut RelayOptions,
) -> Arc<dyn RelayBroker> {
    let (stalls, current) = watch::channel(Stalls::new());
    let rule_watch = RuleWatch { profile: profile.clone(), store, stalls };

    let (checked, may_start) = oneshot::channel();
    relay.start.push(may_start);
    runtime.supervisor.spawn_background("registry rules", rule_watch.run(checked));
    Arc::new(Guarded { broker, stalls: current })
}

struct RuleWatch {
    profile: LiveProfile,
    store: Arc<PostgresStore>,
    stalls: watch::Sender<Stalls>,
}

impl RuleWatch {
    /// Signals `checked` after the first check or [`START_WAIT`], and repeats the check forever.
    async fn run(self, checked: oneshot::Sender<()>) {
        let subjects = self.subjects().await;
        let mut first = std::pin::pin!(self.check(subjects));
        let early = tokio::time::timeout(capped(START_WAIT), &mut first).await;
        let _ = checked.send(());

        let mut result = match early {
            Ok(result) => result,
            Err(_) => first.await,
        };
        let mut had_failed = false;
        loop {
            match &result {
                Err(error) if !had_failed => tracing::warn!(
                    "cannot check the schema registry's rules, so delivery would not stop for a \
                     new encryption rule: {error:#}"
                ),
                Ok(()) if had_failed => tracing::info!("checked the schema registry's rules again"),
                _ => {}
            }
            had_failed = result.is_err();

            IntervalTimer.sleep(INTERVAL).await;
            result = self.check(self.subjects().await).await;
        }
    }

    /// Waits while the database is unavailable, which the relay reports.
    async fn subjects(&self) -> Result<Subjects, StoreError> {
        loop {
            match subjects_sent_with(&self.profile.get(), &self.store).await {
                Err(StoreError::Unavailable(_) | StoreError::OutcomeUnknown(_)) => {}
                result => return result,
            }
            IntervalTimer.sleep(STORE_RETRY).await;
        }
    }

    /// Applies each subject's answer as it arrives, and returns the first error.
    async fn check(&self, subjects: Result<Subjects, StoreError>) -> anyhow::Result<()> {
        let subjects = subjects?;
        self.stalls.send_modify(|stalls| {
            stalls.retain(|(destination, subject), _| {
                subjects.get(subject).is_some_and(|users| users.contains(destination))
            });
        });
        if subjects.is_empty() {
            return Ok(());
        }

        let registry = self.profile.get().registry()?.context("the profile has no registry.url")?;
        let registry = &registry;
        let requests = Vec::from_iter(subjects.iter().map(|(subject, destinations)| async move {
            let rules = registry.latest_rules(subject).await;
            let rules = rules.with_context(|| format!("subject {subject}"))?.transforming;
            self.stalls.send_modify(|stalls| {
                for destination in destinations {
                    let key = (destination.clone(), subject.clone());
                    match &rules {
                        Some(rules) => stalls.insert(key, Failure::registry_rule(subject, rules)),
                        None => stalls.remove(&key),
                    };
                }
            });
            anyhow::Ok(())
        }));

        let results = stream::iter(requests).buffer_unordered(CONCURRENT_REQUESTS);
        results.collect::<Vec<_>>().await.into_iter().collect()
    }
}

/// A broker on which the lanes of a stalled destination are not ready.
struct Guarded {
    broker: Arc<dyn RelayBroker>,
    stalls: watch::Receiver<Stalls>,
}

#[async_trait::async_trait]
impl RelayBroker for Guarded {
    fn ready(&self, lane: &Lane) -> Result<(), Failure> {
        let stalls = self.stalls.borrow();
        match stalls.iter().find(|((destination, _), _)| *destination == lane.destination) {
            Some((_, failure)) => Err(failure.clone()),
            None => self.broker.ready(lane),
        }
    }

    fn publish(&self, batch: Batch) -> BoxFuture<'static, PublishResult> {
        self.broker.publish(batch)
    }

    fn publishes_on_settle(&self) -> bool {
        self.broker.publishes_on_settle()
    }

    fn reachable(&self) -> Result<(), Failure> {
        self.broker.reachable()
    }

    fn routes(&self) -> Option<Arc<Routes>> {
        self.broker.routes()
    }

    async fn check_topic(&self, lane: &Lane) -> TopicCheck {
        self.broker.check_topic(lane).await
    }
}
