//! The cached state of the Kafka brokers and topics, which decides whether a lane can send. A
//! *lane* is the part of the outbox that goes to one partition, a *destination* is the logical name
//! of a topic, and a *probe* fetches the metadata of all destinations' topics.
//!
//! Invariant: a query only reads memory. The brokers are probed every minute; every second while a
//! check fails or a partition is missing; and at once when a batch fails or all brokers disconnect.
//! An outage therefore affects only the batches that were in flight when it began.

use crate::configuration::{Configuration, Setup};
use crate::producer::Producer;
use application_core::relay::ports::Routes;
use domain_core::failure::{Certainty, Failure, FailureClass};
use domain_core::identity::LogicalDestinationId;
use domain_core::lane::Lane;
use library_kafka::{Options, Throttle, Topic, TopicBinding, inspect};
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, PoisonError, RwLock, RwLockReadGuard};
use std::time::{Duration, Instant, SystemTime};
use tokio::sync::Notify;

/// The probe interval while all checks pass.
const HEALTHY_INTERVAL: Duration = Duration::from_mins(1);
/// The probe interval while a check fails.
const UNHEALTHY_INTERVAL: Duration = Duration::from_secs(1);
/// A short request timeout detects an outage early. After a failed probe the normal timeout
/// applies, so that slow brokers stay usable.
const PROBE_TIMEOUT: Duration = Duration::from_secs(3);

/// Whether each partition of a usable topic accepts records, by partition number.
type Partitions = BTreeMap<i32, Result<(), Failure>>;

/// Topic metadata, by topic name.
type Topics = BTreeMap<String, Result<Topic, Failure>>;

/// By destination, the settings of its topic that risk losing delivered records.
pub(crate) type Warnings = BTreeMap<LogicalDestinationId, String>;

/// The result of a probe.
pub(crate) struct View {
    pub(crate) brokers: Result<(), Failure>,
    cluster_id: Option<String>,
    topics: BTreeMap<LogicalDestinationId, Result<Partitions, Failure>>,
    warnings: Warnings,
}

pub(crate) struct ClusterStatus {
    view: RwLock<View>,
    /// The cluster id and destinations for which the relay leases lanes.
    /// The id is kept during an outage.
    routes: RwLock<Arc<Routes>>,
    probe_now: Notify,
    /// Ends the long probe interval when a lane needs an unknown partition, or an unscheduled probe
    /// has failed.
    probe_soon: Notify,
    last_probe_failed: AtomicBool,
    /// When the brokers last answered a probe.
    answered_at: RwLock<Option<Instant>>,
    /// The recent quota delays. They are kept across producers, because a quota applies to the
    /// principal.
    pub(crate) throttle: Throttle,
}

impl ClusterStatus {
    pub(crate) fn new() -> Self {
        let reason = "no Kafka broker has answered yet";
        let unseen = Failure::new(Certainty::NotAccepted, FailureClass::BrokerUnavailable, reason);
        Self {
            view: RwLock::new(View::of(unseen)),
            routes: RwLock::default(),
            probe_now: Notify::new(),
            probe_soon: Notify::new(),
            last_probe_failed: AtomicBool::new(false),
            answered_at: RwLock::default(),
            throttle: Throttle::default(),
        }
    }

    fn view(&self) -> RwLockReadGuard<'_, View> {
        self.view.read().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn routes(&self) -> Arc<Routes> {
        Arc::clone(&self.routes.read().unwrap_or_else(PoisonError::into_inner))
    }

    pub(crate) fn set_destinations(&self, configuration: &Configuration) {
        let mut routes = self.routes.write().unwrap_or_else(PoisonError::into_inner);
        let bindings = configuration.destinations.iter();
        Arc::make_mut(&mut routes).destinations =
            bindings.map(|(id, binding)| (id.clone(), binding.topic.clone())).collect();
    }

    /// Whether the brokers answered the last probe and accepted the credentials.
    pub(crate) fn reachable(&self) -> Result<(), Failure> {
        self.view().brokers.clone()
    }

    pub(crate) fn answered_at(&self) -> Option<Instant> {
        *self.answered_at.read().unwrap_or_else(PoisonError::into_inner)
    }

    /// Whether the destination's topic was usable at the last probe.
    pub(crate) fn topic_ready(&self, destination: &LogicalDestinationId) -> Result<(), Failure> {
        self.view().topic(destination).map(drop)
    }

    /// Whether the lane can be sent to.
    pub(crate) fn ready(&self, lane: &Lane) -> Result<(), Failure> {
        if let Some(partition) = self.view().topic(&lane.destination)?.get(&lane.partition) {
            return partition.clone();
        }
        self.probe_soon.notify_one();
        let reason = format!(
            "partition {} does not exist in the topic of destination {}",
            lane.partition, lane.destination
        );
        Err(destination_changed(reason))
    }

    /// Triggers a probe. Given a failure, it also stops all lanes until a probe succeeds.
    pub(crate) fn request_probe(&self, failure: Option<Failure>) {
        let mut view = self.view.write().unwrap_or_else(PoisonError::into_inner);
        // While the brokers are unavailable, a probe is due soon anyway.
        if view.brokers.is_ok() {
            view.brokers = failure.map_or(Ok(()), Err);
            self.probe_now.notify_one();
        }
    }

    /// The first failed check.
    pub(crate) fn check(&self) -> Result<(), Failure> {
        let view = self.view();
        view.first_failure().map_or(Ok(()), |failure| Err(failure.clone()))
    }

    /// The first access error in `next`, a probe with new credentials.
    /// Topics that are already unusable are ignored.
    pub(crate) fn would_lose(&self, next: &View) -> Option<Failure> {
        let now = self.view();
        let refused = |failure: &&Failure| {
            use FailureClass::{AuthenticationFailed, TlsFailed, Unauthorized};
            matches!(failure.class, AuthenticationFailed | TlsFailed | Unauthorized)
        };
        let topics = next.topics.iter().filter_map(|(destination, topic)| {
            let is_usable = matches!(now.topics.get(destination), Some(Ok(_)));
            topic.as_ref().err().filter(|_| is_usable)
        });
        let mut failures = next.brokers.as_ref().err().into_iter().chain(topics);
        failures.find(refused).cloned()
    }

    /// Partitions of every usable topic.
    pub(crate) fn partitions(&self) -> BTreeMap<LogicalDestinationId, i32> {
        let view = self.view();
        let count = |partitions: &Partitions| i32::try_from(partitions.len()).unwrap_or(i32::MAX);
        let usable = view
            .topics
            .iter()
            .filter_map(|(id, topic)| Some((id.clone(), count(topic.as_ref().ok()?))));
        usable.collect()
    }

    pub(crate) fn warnings(&self) -> Warnings {
        self.view().warnings.clone()
    }

    /// The request timeout of the next probe, given the configured one.
    pub(crate) fn probe_timeout(&self, request: Duration) -> Duration {
        if self.last_probe_failed.load(Ordering::Relaxed) {
            request.max(PROBE_TIMEOUT)
        } else {
            PROBE_TIMEOUT
        }
    }

    /// Attributes an unanswered request to a quota, if one is delaying this principal.
    pub(crate) fn explain(&self, failure: Failure) -> Failure {
        self.throttle.explain(failure, Instant::now())
    }

    /// Stores the result of a probe. During an outage, the last known warnings are kept.
    pub(crate) fn update(&self, mut view: View) {
        // Update the routes before the view, so that no lane is ready on a cluster that the routes
        // do not name.
        if let Some(id) = view.cluster_id.take() {
            let mut routes = self.routes.write().unwrap_or_else(PoisonError::into_inner);
            Arc::make_mut(&mut routes).cluster_id = Some(id);
        }
        if view.brokers.is_err() {
            view.warnings = self.warnings();
        } else {
            *self.answered_at.write().unwrap_or_else(PoisonError::into_inner) =
                Some(Instant::now());
        }

        view.brokers = view.brokers.map_err(|failure| self.explain(failure));
        self.last_probe_failed.store(view.brokers.is_err(), Ordering::Relaxed);
        let has_failure = view.first_failure().is_some();
        *self.view.write().unwrap_or_else(PoisonError::into_inner) = view;
        if has_failure {
            // A monitor that already probes every second is not waiting for this.
            self.probe_soon.notify_waiters();
        }
    }

    /// Waits until the next probe is due: first for the short interval and then, if all checks
    /// pass, for the rest of the long one. A request for a probe ends either wait.
    pub(crate) async fn next_probe(&self) {
        let request = tokio::time::timeout(UNHEALTHY_INTERVAL, self.probe_now.notified()).await;
        // Registered before the check, so that no notification is missed.
        let probe_soon = self.probe_soon.notified();
        if request.is_ok() || self.check().is_err() {
            return;
        }

        let wanted = async {
            tokio::select! {
                () = self.probe_now.notified() => {}
                () = probe_soon => {}
            }
        };
        let _ = tokio::time::timeout(HEALTHY_INTERVAL - UNHEALTHY_INTERVAL, wanted).await;
    }
}

impl View {
    /// Asks the brokers about every bound topic. Blocks.
    pub(crate) fn probe(producer: &Producer, setup: &Setup, timeout: Duration) -> Self {
        let configuration = &setup.configuration;
        let options = &setup.options;
        let since = Instant::now();
        let topics: Vec<_> = configuration
            .destinations
            .values()
            .map(|destination| destination.topic.as_str())
            .collect();

        let mut found = inspect(producer.client(), &topics, timeout);
        // Where the brokers do not report a setting, use the value that the operator declared.
        for (name, topic) in found.iter_mut().flatten() {
            if let Ok(topic) = topic {
                options.fill_unreported(name, topic);
            }
        }

        let verified = found.and_then(|found| {
            let cluster_id = producer.reports().watch.verify(producer.client())?;
            check_evidence(cluster_id.as_deref(), configuration, &found)?;
            Ok((cluster_id, found))
        });

        match verified {
            Ok((cluster_id, mut found)) => Self {
                brokers: Ok(()),
                cluster_id,
                warnings: warnings(configuration, options, &found),
                topics: configuration
                    .destinations
                    .iter()
                    .map(|(destination, binding)| {
                        let topic = found
                            .remove(&binding.topic)
                            .unwrap_or_else(|| Err(unbound(destination)));
                        (
                            destination.clone(),
                            topic.and_then(|topic| partitions(binding, &topic, options)),
                        )
                    })
                    .collect(),
            },
            // A rejected login would otherwise read as a timeout.
            Err(failure) => {
                let no_token = configuration.connection.security.token_failure();
                let reports = producer.reports();
                let cause = no_token
                    .or_else(|| reports.refusal(since))
                    .or_else(|| reports.watch.connections.await_diagnosis(&failure));
                Self::of(cause.unwrap_or(failure))
            }
        }
    }

    /// A view in which no broker is usable, because of `failure`.
    pub(crate) fn of(failure: Failure) -> Self {
        Self {
            brokers: Err(failure),
            cluster_id: None,
            topics: BTreeMap::new(),
            warnings: Warnings::new(),
        }
    }

    /// The partitions of a destination's topic, if the brokers and the topic are usable.
    fn topic(&self, destination: &LogicalDestinationId) -> Result<&Partitions, Failure> {
        self.brokers.clone()?;
        let topic = self.topics.get(destination).ok_or_else(|| unbound(destination))?;
        topic.as_ref().map_err(Clone::clone)
    }

    fn first_failure(&self) -> Option<&Failure> {
        let topics = self.topics.values();
        let partitions = topics
            .clone()
            .filter_map(|topic| topic.as_ref().ok())
            .flat_map(BTreeMap::values)
            .filter_map(|result| result.as_ref().err());
        let topics = topics.filter_map(|topic| topic.as_ref().err());
        self.brokers.as_ref().err().into_iter().chain(topics).chain(partitions).next()
    }
}

/// Compares the cluster with the provisioning evidence, a signed statement of its topics' settings,
/// if any is configured.
fn check_evidence(
    cluster_id: Option<&str>,
    configuration: &Configuration,
    found: &Topics,
) -> Result<(), Failure> {
    if let Some(evidence) = &configuration.evidence {
        #[expect(clippy::disallowed_methods, reason = "evidence expires by the wall clock")]
        let now = SystemTime::now();
        evidence.check(cluster_id.unwrap_or_default(), found, now.into())?;
    }
    Ok(())
}

fn warnings(configuration: &Configuration, options: &Options, found: &Topics) -> Warnings {
    let of_topic = |name: &str| {
        let topic = found.get(name)?.as_ref().ok()?;
        let warnings = options.durability_of(name).warnings(topic);
        (!warnings.is_empty()).then(|| warnings.join("; "))
    };
    configuration
        .destinations
        .iter()
        .filter_map(|(id, binding)| Some((id.clone(), of_topic(&binding.topic)?)))
        .collect()
}

fn partitions(
    binding: &TopicBinding,
    topic: &Topic,
    options: &Options,
) -> Result<Partitions, Failure> {
    binding.check(topic, options)?;
    let numbers = topic.partitions.keys();
    Ok(numbers.map(|number| (*number, binding.check_partition(topic, *number))).collect())
}

pub(crate) fn unbound(destination: &LogicalDestinationId) -> Failure {
    let reason = format!(
        "destination {destination} has no topic; add it under [destinations] in the profile"
    );
    Failure::new(Certainty::NotAccepted, FailureClass::DestinationMissing, reason)
}

fn destination_changed(reason: String) -> Failure {
    Failure::new(Certainty::NotAccepted, FailureClass::DestinationChanged, reason)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// An ACL that both lack must not block a rotation, because the old password may be about to be
    /// revoked.
    #[test]
    fn new_credentials_need_only_the_access_that_the_old_ones_have() {
        let refused = |reason: &str| {
            let class = FailureClass::Unauthorized;
            Failure::new(Certainty::NotAccepted, class, reason)
        };

        let view = |a: Result<(), Failure>, b: Result<(), Failure>| View {
            brokers: Ok(()),
            cluster_id: None,
            topics: [("a", a), ("b", b)]
                .map(|(name, topic)| {
                    let name = LogicalDestinationId::parse(name).expect("valid");
                    (name, topic.map(|()| Partitions::new()))
                })
                .into(),
            warnings: Warnings::new(),
        };

        let cluster = ClusterStatus::new();
        cluster.update(view(Ok(()), Err(refused("b"))));
        let same = view(Ok(()), Err(refused("b")));
        assert_eq!(cluster.would_lose(&same), None);

        let less = view(Err(refused("a")), Ok(()));
        assert_eq!(cluster.would_lose(&less), Some(refused("a")));
        let denied = View::of(refused("nobody"));
        assert_eq!(cluster.would_lose(&denied), Some(refused("nobody")));
    }

    #[test]
    fn extends_the_timeout_after_a_failed_probe() {
        const REQUEST: Duration = Duration::from_secs(10);
        let cluster = ClusterStatus::new();
        assert_eq!(cluster.probe_timeout(REQUEST), PROBE_TIMEOUT);

        cluster.update(View::of(destination_changed("too slow".to_owned())));
        assert_eq!(cluster.probe_timeout(REQUEST), REQUEST);
        cluster.update(View {
            brokers: Ok(()),
            cluster_id: None,
            topics: BTreeMap::new(),
            warnings: Warnings::new(),
        });
        assert_eq!(cluster.probe_timeout(REQUEST), PROBE_TIMEOUT);
    }
}
