//! Reloads secrets, addresses and destinations while `serve` runs. A *part* is a group of settings
//! that is tested and replaced together, such as the database URL or the Kafka login.
//!
//! Invariant: each [`Part`] reloads by itself and without its old value, so a part that is broken
//! or rejected neither blocks its own repair nor that of another part.

use super::audit;
use super::broker::ManagedBroker;
use super::certificates::Certificates;
use super::changes::{self, Change, Changes, POLL_INTERVAL};
use super::database::{self, Stores};
use super::descriptor::Descriptor;
use super::intervals::capped;
use super::lifecycle::Runtime;
use super::live_profile::LiveProfile;
use super::webhook::{connect_client, webhook};
use crate::config::{self, Part, Profile};
use application_core::health::{About, Finding, HealthMonitor};
use domain_core::failure::FailureClass;
use domain_core::hashing::Sha256Digest;
use domain_core::severity::code;
use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::{Instant, timeout};

/// How long the health log waits for a new destination to be loaded.
const LOAD_TIMEOUT: Duration = Duration::from_secs(15);

/// Watches the secrets and the profile's file.
pub(crate) struct Reloader {
    live: LiveProfile,
    parts: Vec<(Part, Changes)>,
    /// Tracks a digest of the error from loading the profile, so that only an error that persists
    /// is reported.
    file_error: Changes,
    /// The file's changes that no reload applies, as last logged.
    needs_restart: BTreeSet<String>,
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

/// The result of one poll.
struct Polled {
    /// The parts that were reloaded.
    changed: Vec<Part>,
    /// The parts whose current values are not in use.
    failing: Vec<Part>,
}

impl Reloader {
    /// Records the current digests.
    /// Call it before the first secret is used, so that no change is missed.
    pub(crate) fn new(profile: &Profile) -> Self {
        let watched = |part: Part| {
            let changes = Changes::new(digest(&part, profile));
            (part, changes)
        };
        Self {
            live: LiveProfile::new(profile.clone()),
            parts: profile.parts().into_iter().map(watched).collect(),
            // The empty text stands for no error.
            file_error: Changes::new(Sha256Digest::of(b"")),
            needs_restart: BTreeSet::new(),
            triggers: Arc::default(),
        }
    }

    pub(crate) fn profile(&self) -> &LiveProfile {
        &self.live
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
        descriptor: Descriptor,
    ) {
        let worker = runtime.worker.clone();
        let health = runtime.health.clone();

        let mut certificates = Certificates::default();
        let metrics = runtime.metrics.clone();
        let mut report_certificates =
            move |profile: &Profile, stores: &Stores, failing: &[Part]| {
                certificates.refresh(profile, stores, failing, &metrics);
                descriptor.set_certificates(certificates.clone());
                certificates.mismatch()
            };
        report_certificates(&self.live.get(), &stores, &[]);

        runtime.supervisor.spawn_background("profile reload", async move {
            // The parts that were reloaded since the last `secrets reloaded` line.
            let mut unannounced = BTreeSet::new();
            loop {
                let Polled { changed, failing } = self.poll(&stores, broker.as_ref()).await;
                let mismatch = report_certificates(&self.live.get(), &stores, &failing);
                health
                    .set_findings("reload", self.rejection().into_iter().chain(mismatch).collect());

                let secrets = changed.iter().filter(|part| **part != Part::Destinations);
                unannounced.extend(secrets.map(Part::to_string));
                if changed.contains(&Part::Destinations) {
                    tracing::info!("destinations reloaded");
                }

                // Operators revoke the old credentials when they see this line, so it waits until
                // no part with secrets is failing.
                let is_complete = failing.iter().all(|part| *part == Part::Destinations);
                if is_complete && !unannounced.is_empty() {
                    let parts = Vec::from_iter(std::mem::take(&mut unannounced)).join(",");
                    tracing::info!(parts, "secrets reloaded");
                }
                if !changed.is_empty() {
                    audit::reload(stores.auditing(&self.live.get()), &worker).await;
                }
            }
        });
    }

    /// The health finding that lists the rejected changes, if there are any.
    fn rejection(&self) -> Option<Finding> {
        let parts = self.parts.iter().filter(|(_, changes)| changes.is_rejected());
        let mut names = Vec::from_iter(parts.map(|(part, _)| part.to_string()));
        names.extend(self.file_error.is_rejected().then(|| "the profile".to_owned()));

        (!names.is_empty()).then(|| Finding {
            code: code::SECRETS_REFUSED,
            about: About::Whole("profile"),
            // The process stays ready.
            stops: &[],
            text: format!(
                "the previous values stay in use for {}; the process's log has the cause. \
                 Keep the old credentials valid",
                names.join(", ")
            ),
        })
    }

    /// Waits for the next poll, and reloads each part whose change has lasted for two polls. A
    /// trigger skips that wait.
    async fn poll(&mut self, stores: &Stores, broker: &dyn ManagedBroker) -> Polled {
        let triggers = &self.triggers;
        // A forced poll also reloads unchanged parts, and an urgent one accepts a change at once.
        let (is_forced, is_urgent) = tokio::select! {
            () = triggers.force.notified() => (true, true),
            check = timeout(capped(POLL_INTERVAL), triggers.check.notified()) => (false, check.is_ok()),
        };

        let mut in_use = self.live.get();
        let newest = self.read_file(&in_use, is_forced);
        let mut changed = Vec::new();
        let mut failing = Vec::new();
        for (part, changes) in &mut self.parts {
            // The destinations have no secrets, so only a change reloads them.
            let is_forced = is_forced && *part != Part::Destinations;
            match changes.poll(digest(part, &newest)) {
                Change::None if !is_forced => continue,
                Change::New if !is_urgent => {
                    failing.push(part.clone());
                    continue;
                }
                _ => {}
            }

            let candidate = in_use.with_parts(&newest, std::slice::from_ref(part));
            match reload(part, &candidate, stores, broker).await {
                Ok(()) => {
                    changes.accept();
                    changed.push(part.clone());
                    in_use = Arc::new(candidate);
                }
                Err(error) => {
                    changes.reject(&part.to_string(), &error, is_forced);
                    failing.push(part.clone());
                }
            }
        }

        self.live.publish(in_use, &changed, &failing);
        Polled { changed, failing }
    }

    /// The profile in use, with the file's version of each part.
    /// If the file cannot be used, this is the profile in use, so that its secrets still reload.
    /// It also logs the changes that need a restart, and reports a lasting error in the file.
    fn read_file(&mut self, in_use: &Profile, is_forced: bool) -> Profile {
        let file = config::load(&in_use.file).map_err(anyhow::Error::from);
        let file = file.and_then(|file| match in_use.needs_restart_for(&file) {
            Some(key) => anyhow::bail!("a change of {key} needs a restart"),
            None => Ok(file),
        });
        let reason = file.as_ref().err().map(ToString::to_string);
        let change =
            (self.file_error).poll(Sha256Digest::of(reason.unwrap_or_default().as_bytes()));

        match file {
            Ok(file) => {
                let newest = in_use.with_parts(&file, &in_use.parts());
                let ignored = newest.differences(&file);
                if !ignored.is_empty() && (is_forced || ignored != self.needs_restart) {
                    let changes = Vec::from_iter(ignored.iter().cloned()).join(",");
                    tracing::warn!(changes, "these changes to the profile need a restart");
                }
                self.needs_restart = ignored;
                newest
            }
            Err(error) => {
                if change == Change::Stable || is_forced {
                    self.file_error.reject("profile", &error, is_forced);
                }
                in_use.clone()
            }
        }
    }
}

/// A digest of a part's settings and secrets, and of the other files that it depends on.
fn digest(part: &Part, profile: &Profile) -> Sha256Digest {
    let mut files: Vec<u8> = Vec::new();
    if *part == Part::Broker {
        let evidence = profile.kafka.evidence.as_ref().and_then(|files| files.read().ok());
        files.extend(evidence.unwrap_or_default().concat());
        let system_cas = profile.relay_login().system_cas_digest();
        files.extend(system_cas.iter().flat_map(Sha256Digest::as_bytes));
    }

    if *part == Part::Nats {
        files.extend(profile.nats_credentials());
    }

    let settings = profile.settings.iter();
    changes::digest(settings.filter(|setting| part.has(&setting.name)), &files)
}

/// Tests a part, and switches the pools or the producer to it.
/// Other clients follow the [`LiveProfile`].
async fn reload(
    part: &Part,
    profile: &Profile,
    stores: &Stores,
    broker: &dyn ManagedBroker,
) -> anyhow::Result<()> {
    match part {
        Part::Database => stores.reload_relay_url(profile).await,
        Part::OperatorDatabase => stores.reload_operator_url(profile).await,
        Part::Destinations => {
            database::check_topics(profile, &stores.relay.destinations().await?)?;
            broker.reload(profile).await
        }
        Part::Broker | Part::Nats => broker.reload(profile).await,
        Part::Connect => connect_client(profile).map(drop),
        Part::Webhook(name) => profile
            .subscription(name)
            .map_or(Ok(()), |subscription| webhook(subscription).map(drop)),
    }
}

/// Detects a destination that is published and in the profile's file, but that this process has not
/// loaded yet.
pub(crate) struct NewDestinations {
    file: PathBuf,
    triggers: Arc<Triggers>,
    /// The destinations that were looked up in the file, each of which is tried only once.
    checked_names: BTreeSet<String>,
    /// When to stop waiting for the reload; `None` while none is in progress.
    deadline: Option<Instant>,
}

impl NewDestinations {
    pub(crate) fn new(reloader: &Reloader) -> Self {
        Self {
            file: reloader.live.get().file.clone(),
            triggers: reloader.triggers(),
            checked_names: BTreeSet::new(),
            deadline: None,
        }
    }

    /// Triggers a reload for each such destination, and returns whether one is in progress. Until
    /// it ends, `DESTINATION_MISSING` would ask for a change that the profile already has.
    pub(super) fn are_loading(&mut self, health: &HealthMonitor, loaded: &[String]) -> bool {
        let report = health.report();
        let missing = FailureClass::DestinationMissing.as_str();
        let findings = report.reasons.iter().map(|reason| &reason.finding);
        let stalled: BTreeSet<_> = findings
            .filter(|finding| finding.code == missing)
            .map(|finding| finding.about.to_string())
            .collect();

        for name in stalled.iter().filter(|name| !loaded.contains(name)) {
            if self.checked_names.insert(name.clone()) && self.is_in_file(name) {
                self.deadline = Some(Instant::now() + LOAD_TIMEOUT);
                self.triggers.check.notify_one();
            }
        }

        self.deadline.take_if(|deadline| stalled.is_empty() || *deadline <= Instant::now());
        self.deadline.is_some()
    }

    fn is_in_file(&self, destination: &str) -> bool {
        config::load(&self.file).is_ok_and(|profile| {
            profile.destinations.iter().any(|entry| entry.id.as_str() == destination)
        })
    }
}
