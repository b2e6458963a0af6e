//! Reloads secrets and destinations while `serve` runs.
//!
//! Invariant: only digests of secrets are kept. A change counts once two polls in a row see it, so that a half-written
//! file is not used. Each [`Part`] reloads by itself and without its old value, so a part that is broken or rejected
//! neither blocks its own repair nor delays another part.

use super::broker::ManagedBroker;
use super::database::{self, DATABASE, OPERATOR_DATABASE, Stores};
use super::intervals::capped;
use super::lifecycle::Runtime;
use super::operator_endpoint::audit;
use super::webhook::callback;
use crate::config::{self, Profile, Secret, Value};
use application_core::health::HealthMonitor;
use domain_core::failure::FailureClass;
use domain_core::hashing::Sha256Digest;
use secrecy::ExposeSecret as _;
use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::{Instant, timeout};

const POLL_INTERVAL: Duration = Duration::from_secs(5);
/// How long the health log waits for a new destination to be loaded.
const LOAD_TIMEOUT: Duration = Duration::from_secs(15);

/// Watches the secrets and the profile's file.
pub(crate) struct Reloader {
    /// The profile with the destinations that are in use.
    profile: Profile,
    parts: [Watched; 5],
    triggers: Arc<Triggers>,
}

/// Starts a reload before the next poll.
#[derive(Default)]
pub(crate) struct Triggers {
    /// Reloads every secret, even if it has not changed.
    pub(crate) force: Notify,
    /// Reloads changes without waiting for a second poll.
    check: Notify,
}

/// Settings that are tested and replaced together.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Part {
    Database,
    OperatorDatabase,
    Destinations,
    /// The broker logins of the relay and the subscriptions, and the provisioning evidence.
    Broker,
    /// All other secrets, such as those of webhooks.
    Endpoints,
}

/// The digests of a part. `None` stands for a secret that cannot be read.
struct Watched {
    part: Part,
    in_use: Option<Sha256Digest>,
    last_poll: Option<Sha256Digest>,
    /// The last value that was rejected. It is retried, because the server may only be unavailable, but logged once.
    rejected: Option<Sha256Digest>,
}

/// The effects of reloads that are still to be announced.
#[derive(Default)]
struct Pending {
    restart_clients: bool,
    log_secrets: bool,
}

impl Reloader {
    /// Records the current digests. Call it before the first secret is used, so that no change is missed.
    pub(crate) fn new(profile: &Profile) -> Self {
        // In the order of reloading: new destinations are checked against the database.
        let parts = [
            Part::Database,
            Part::OperatorDatabase,
            Part::Destinations,
            Part::Broker,
            Part::Endpoints,
        ];
        Self {
            profile: profile.clone(),
            parts: parts.map(|part| Watched {
                part,
                in_use: part.digest(profile),
                last_poll: None,
                rejected: None,
            }),
            triggers: Arc::default(),
        }
    }

    pub(crate) fn triggers(&self) -> Arc<Triggers> {
        Arc::clone(&self.triggers)
    }

    /// Reloads changes as a background task.
    pub(crate) fn spawn(
        mut self,
        runtime: &mut Runtime,
        stores: Stores,
        broker: Arc<dyn ManagedBroker>,
    ) {
        let (worker, reloaded) = (runtime.worker.clone(), runtime.reloaded.clone());
        runtime
            .supervisor
            .spawn_background("profile reload", async move {
                let mut pending = Pending::default();
                loop {
                    let (changed, failing) = self.poll(&stores, broker.as_ref()).await;
                    pending.restart_clients |= !changed.is_empty();
                    pending.log_secrets |= changed.iter().any(|part| *part != Part::Destinations);
                    // A client that restarts reads all its secrets again, and must not pick up a rejected one.
                    let is_safe =
                        !failing.contains(&Part::Broker) && !failing.contains(&Part::Endpoints);
                    if is_safe && std::mem::take(&mut pending.restart_clients) {
                        reloaded.send_replace(());
                    }
                    if changed.contains(&Part::Destinations) {
                        tracing::info!("destinations reloaded");
                    }
                    // Operators revoke the old credentials when they see this line.
                    let is_complete = failing.iter().all(|part| *part == Part::Destinations);
                    if is_complete && std::mem::take(&mut pending.log_secrets) {
                        tracing::info!("secrets reloaded");
                    }
                    if !changed.is_empty() && self.profile.operators.is_some() {
                        let details = "{}".to_owned();
                        audit(
                            &stores.operators,
                            &worker,
                            "renew_secrets",
                            "secrets",
                            details,
                        )
                        .await;
                    }
                }
            });
    }

    /// Waits for the next poll. Returns the parts that it reloaded, and those whose current value is not in use.
    async fn poll(
        &mut self,
        stores: &Stores,
        broker: &dyn ManagedBroker,
    ) -> (Vec<Part>, Vec<Part>) {
        let triggers = &self.triggers;
        let (is_forced, is_urgent) = tokio::select! {
            () = triggers.force.notified() => (true, true),
            check = timeout(capped(POLL_INTERVAL), triggers.check.notified()) => (false, check.is_ok()),
        };
        let mut newest = self.profile.clone();
        if let Ok(file) = config::load(&newest.file) {
            newest.reload_destinations(file);
        }
        let (mut changed, mut failing) = (Vec::new(), Vec::new());
        for watched in &mut self.parts {
            let part = watched.part;
            let digest = part.digest(&newest);
            let is_stable = std::mem::replace(&mut watched.last_poll, digest) == digest;
            let is_forced = is_forced && part != Part::Destinations;
            if digest == watched.in_use && !is_forced {
                if part == Part::Destinations {
                    // Their remaining keys, such as `compaction`, take effect with the next reload of the broker.
                    self.profile.clone_from(&newest);
                }
                continue;
            }
            // An unreadable file may be about to be replaced.
            let is_due = is_forced || digest.is_some() && (is_stable || is_urgent);
            if !is_due {
                failing.push(part);
                continue;
            }
            let profile = if part == Part::Destinations {
                &newest
            } else {
                &self.profile
            };
            match part.reload(profile, stores, broker).await {
                Ok(()) => {
                    (watched.in_use, watched.rejected) = (digest, None);
                    changed.push(part);
                    if part == Part::Destinations {
                        self.profile.clone_from(&newest);
                    }
                }
                Err(error) => {
                    failing.push(part);
                    if std::mem::replace(&mut watched.rejected, digest) != digest || is_forced {
                        tracing::warn!(
                            code = "SECRETS_REFUSED",
                            "the changed secrets or destinations do not work, so the previous ones stay in use: {error:#}"
                        );
                    }
                }
            }
        }
        (changed, failing)
    }
}

impl Part {
    /// The part that the secret under a profile key belongs to.
    fn of_secret(profile: &Profile, key: &str) -> Self {
        match key {
            DATABASE => Self::Database,
            OPERATOR_DATABASE => Self::OperatorDatabase,
            _ if profile.is_broker_login(key) => Self::Broker,
            _ => Self::Endpoints,
        }
    }

    fn digest(self, profile: &Profile) -> Option<Sha256Digest> {
        if self == Self::Destinations {
            let text = format!(
                "{:?}{:?}",
                profile.destinations,
                profile.declared_settings()
            );
            return Some(Sha256Digest::of(text.as_bytes()));
        }
        let mut bytes = Vec::new();
        for setting in &profile.settings {
            if let Some(Value::Secret(secret @ (Secret::File(_) | Secret::Variable(_)))) =
                &setting.value
                // Only commands that create or update a connector use this secret.
                && setting.name != config::keys::CDC_PROPERTIES.name
                && Self::of_secret(profile, &setting.name) == self
            {
                bytes.extend(
                    Sha256Digest::of(secret.read().ok()?.expose_secret().as_bytes()).as_bytes(),
                );
            }
        }
        if let (Self::Broker, Some(evidence)) = (self, profile.broker_evidence()) {
            bytes.extend(evidence.read().ok()?.concat());
        }
        Some(Sha256Digest::of(&bytes))
    }

    async fn reload(
        self,
        profile: &Profile,
        stores: &Stores,
        broker: &dyn ManagedBroker,
    ) -> anyhow::Result<()> {
        match self {
            Self::Database => stores.reload(profile, DATABASE).await,
            Self::OperatorDatabase => stores.reload(profile, OPERATOR_DATABASE).await,
            Self::Destinations => {
                database::check_topics(profile, &stores.relay.destinations().await?)?;
                broker.reload(profile).await
            }
            Self::Broker => broker.reload(profile).await,
            // Their clients are rebuilt when `Runtime::reloaded` changes.
            Self::Endpoints => {
                let mut subscriptions = profile.subscriptions.iter();
                subscriptions.try_for_each(|subscription| callback(profile, subscription).map(drop))
            }
        }
    }
}

/// Detects a destination that is published and in the profile's file, but that this process has not loaded yet.
pub(crate) struct NewDestinations {
    file: PathBuf,
    triggers: Arc<Triggers>,
    seen: BTreeSet<String>,
    deadline: Option<Instant>,
}

impl NewDestinations {
    pub(crate) fn new(reloader: &Reloader) -> Self {
        Self {
            file: reloader.profile.file.clone(),
            triggers: reloader.triggers(),
            seen: BTreeSet::new(),
            deadline: None,
        }
    }

    /// Triggers a reload for each such destination, and returns whether one is in progress. Until it ends,
    /// `DESTINATION_MISSING` would ask for a change that the profile already has.
    pub(super) fn are_loading(&mut self, health: &HealthMonitor, loaded: &[String]) -> bool {
        let report = health.report();
        let missing = FailureClass::DestinationMissing.as_str();
        let findings = report.reasons.iter().map(|reason| &reason.finding);
        let stalled: BTreeSet<_> = findings
            .filter(|finding| finding.code == missing)
            .map(|finding| finding.about.to_string())
            .collect();
        for name in stalled.iter().filter(|name| !loaded.contains(name)) {
            if self.seen.insert(name.clone()) && self.is_in_file(name) {
                self.deadline = Some(Instant::now() + LOAD_TIMEOUT);
                self.triggers.check.notify_one();
            }
        }
        self.deadline
            .take_if(|deadline| stalled.is_empty() || *deadline <= Instant::now());
        self.deadline.is_some()
    }

    fn is_in_file(&self, destination: &str) -> bool {
        config::load(&self.file).is_ok_and(|profile| {
            let mut destinations = profile.destinations.iter();
            destinations.any(|one| one.id.as_str() == destination)
        })
    }
}
