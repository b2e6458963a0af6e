//! Noticing that secrets or the profile's destinations changed, and going on with the new ones.
//!
//! Invariant: only a digest is kept. A change counts when two looks in a row find the same new content, so
//! that no file is read in the middle of being written; and what is refused leaves the old secrets at work.

use crate::config::{self, Profile, Secret, Value};
use crate::runtime::intervals::capped;
use crate::runtime::operator_endpoint::audit;
use crate::runtime::services::Parts;
use application_core::health::HealthMonitor;
use domain_core::failure::FailureClass;
use domain_core::hashing::Sha256Digest;
use secrecy::ExposeSecret as _;
use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::Instant;

const LOOK_EVERY: Duration = Duration::from_secs(5);
/// How long the health log waits for a new destination to be loaded.
const LOAD_LIMIT: Duration = Duration::from_secs(15);

/// Digests of the parts of a profile that can change while `serve` runs.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct Digests {
    /// Includes the provisioning evidence.
    secrets: Sha256Digest,
    destinations: Sha256Digest,
}

/// Starts a reload before the next periodic check.
#[derive(Default)]
pub(crate) struct Triggers {
    /// Reloads even if nothing has changed.
    pub(crate) force: Notify,
    /// Reloads if something has changed, without waiting for a second check.
    check: Notify,
}

/// Detects a destination that is published and in the profile's file, but that this process has not loaded yet.
pub(crate) struct NewDestinations {
    file: PathBuf,
    triggers: Arc<Triggers>,
    seen: BTreeSet<String>,
    deadline: Option<Instant>,
}

impl NewDestinations {
    pub(crate) fn new(profile: &Profile, triggers: Arc<Triggers>) -> Self {
        Self {
            file: profile.file.clone(),
            triggers,
            seen: BTreeSet::new(),
            deadline: None,
        }
    }

    /// Triggers a reload for each such destination, and returns whether one is in progress. Until it ends,
    /// `DESTINATION_MISSING` would ask for a change that the profile already has.
    pub(crate) fn are_loading(&mut self, health: &HealthMonitor, parts: &Parts) -> bool {
        let (report, loaded) = (health.report(), parts.broker.destination_topics());
        let names = report.lanes.iter().map(|lane| &lane.destination);
        let unloaded: BTreeSet<_> = names
            .filter(|name| loaded.iter().all(|(known, _)| known != *name))
            .collect();
        for name in &unloaded {
            if self.seen.insert((*name).clone()) && self.is_in_file(name) {
                self.deadline = Some(Instant::now() + LOAD_LIMIT);
                self.triggers.check.notify_one();
            }
        }
        let missing = FailureClass::DestinationMissing.as_str();
        let stalled = report.reasons.iter().any(|one| one.finding.code == missing);
        self.deadline
            .take_if(|deadline| unloaded.is_empty() && !stalled || *deadline <= Instant::now());
        self.deadline.is_some()
    }

    fn is_in_file(&self, destination: &str) -> bool {
        config::load(&self.file).is_ok_and(|profile| {
            let mut destinations = profile.destinations.iter();
            destinations.any(|one| one.id.as_str() == destination)
        })
    }
}

/// Reloads changed secrets and destinations until it is dropped. `used` was taken before the first secret was read.
pub(crate) async fn keep_renewed(
    mut profile: Profile,
    mut used: Option<Digests>,
    parts: Arc<Parts>,
    worker: String,
    triggers: Arc<Triggers>,
) {
    let (mut seen, mut refused) = (None, None);
    loop {
        let (asked, urgent) = tokio::select! {
            () = triggers.force.notified() => (true, true),
            checked = tokio::time::timeout(capped(LOOK_EVERY), triggers.check.notified()) => (false, checked.is_ok()),
        };
        // A release brings destinations before it brings relays. Everything else holds from the start.
        if let Ok(written) = config::load(&profile.file) {
            profile.reload_destinations(written);
        }
        let now = look(&profile);
        // A secret that cannot be read is no other secret: its file may be about to be replaced.
        let changed = now.is_some() && now != used && (urgent || now == seen);
        seen.clone_from(&now);
        if !asked && !changed {
            continue;
        }
        match parts.renew(&profile).await {
            Ok(()) => {
                let both = used.as_ref().zip(now.as_ref());
                if both.is_some_and(|(used, now)| used.destinations != now.destinations) {
                    tracing::info!("destinations reloaded");
                }
                if asked || both.is_none_or(|(used, now)| used.secrets != now.secrets) {
                    tracing::info!("secrets reloaded");
                }
                (used, refused) = (now, None);
                if profile.operators.is_some() {
                    let nothing = "{}".to_owned();
                    audit(
                        &parts.operators,
                        &worker,
                        "renew_secrets",
                        "secrets",
                        nothing,
                    )
                    .await;
                }
            }
            // The server may only be away, so they are tried again; it is said once.
            Err(error) if asked || refused != now => {
                refused = now;
                tracing::warn!(
                    code = "SECRETS_REFUSED",
                    "the changed secrets or destinations do not work, so the previous ones stay in use: {error:#}"
                );
            }
            Err(_) => {}
        }
    }
}

/// The profile's digests now; none when a secret cannot be read.
pub(crate) fn look(profile: &Profile) -> Option<Digests> {
    let destinations = format!(
        "{:?}{:?}",
        profile.destinations,
        profile.declared_settings()
    );
    let mut all = Vec::new();
    for setting in &profile.settings {
        if setting.name != config::cdc::PROPERTIES
            && let Some(Value::Secret(secret @ (Secret::File(_) | Secret::Variable(_)))) =
                &setting.value
        {
            all.extend(Sha256Digest::of(secret.read().ok()?.expose_secret().as_bytes()).as_bytes());
        }
    }
    if let Some(evidence) = &profile.kafka.evidence {
        all.extend(evidence.read().ok()?.concat());
    }
    Some(Digests {
        secrets: Sha256Digest::of(&all),
        destinations: Sha256Digest::of(destinations.as_bytes()),
    })
}
