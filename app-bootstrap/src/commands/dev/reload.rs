//! Under `countersign dev`, publishes the destinations and contracts whenever their files change.
//!
//! Invariant: the relay validates with an edited schema before the database accepts appends under
//! it. Invalid files leave the published contracts in place.

use crate::commands::publish;
use crate::config::{self, Profile};
use crate::runtime::process::ProcessTimer;
use application_core::catalog::Plan;
use application_core::clock::Timer as _;
use application_core::relay::ports::{Contracts, PublishedContract};
use application_core::store::StoreError;
use application_core::wire::Format;
use application_core::wire::InvalidPayload;
use contracts::{Contract, Findings, Published};
use inbound_cli::print_stderr;
use outbound_persistence_postgres::PostgresStore;
use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::{Arc, PoisonError, RwLock};
use std::time::Duration;

const POLL_INTERVAL: Duration = Duration::from_millis(200);
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// The content of the profile and of the contract files.
type Snapshot = BTreeMap<PathBuf, Vec<u8>>;

pub(super) struct Reloader {
    profile: PathBuf,
    store: Arc<PostgresStore>,
    contracts: Arc<Replaceable>,
    /// The contract folder and the files, as last published.
    applied: Option<(PathBuf, Snapshot)>,
    /// The last failure, which is printed once however often the reload is retried.
    failure: Option<String>,
}

/// The relay's contracts. `Published` caches each version for good, so an edit replaces all of it.
struct Replaceable(RwLock<Arc<Published>>);

impl Reloader {
    pub(super) fn new(profile: PathBuf, store: Arc<PostgresStore>) -> Self {
        let published = Arc::new(Published::from_catalog(store.clone()));
        Self {
            profile,
            store,
            contracts: Arc::new(Replaceable(RwLock::new(published))),
            applied: None,
            failure: None,
        }
    }

    pub(super) fn contracts(&self) -> Arc<dyn Contracts> {
        self.contracts.clone()
    }

    pub(super) async fn run(mut self) {
        loop {
            let pause = match self.failure {
                Some(_) => RETRY_INTERVAL,
                None => POLL_INTERVAL,
            };
            ProcessTimer.sleep(pause).await;
            self.poll().await;
        }
    }

    /// Reloads if a file has changed or the last reload failed.
    pub(super) async fn poll(&mut self) {
        let applied = self.applied.as_ref();
        let unchanged =
            applied.is_some_and(|(folder, files)| snapshot(&self.profile, folder) == *files);
        if unchanged && self.failure.is_none() {
            return;
        }

        let failure = self.reload().await.err().map(|error| format!("{error:#}"));
        if let Some(reason) = failure.as_ref().filter(|_| failure != self.failure) {
            print_stderr(format_args!(
                "cannot load the contracts; the published ones stay in use until this is fixed:\n{reason}"
            ));
        }
        self.failure = failure;
    }

    async fn reload(&mut self) -> anyhow::Result<()> {
        // The snapshot is taken before the files are parsed, so that an edit in between causes
        // another reload. The first load of the profile only finds the folder.
        let folder = config::load(&self.profile)?.contracts;
        let files = snapshot(&self.profile, &folder);
        let profile = config::load(&self.profile)?;
        let loaded =
            contracts::load(&folder).map_err(|Findings(all)| anyhow::anyhow!(all.join("\n")))?;
        self.publish(&profile, &loaded).await?;

        // `dev` accepts an edit of a locked version, but other commands do not.
        if let Err(Findings(locked)) = contracts::command::check(&folder, None) {
            print_stderr(format_args!(
                "`countersign contracts check` will fail: {}",
                locked.join("\n")
            ));
        }

        let before = self.applied.as_ref().map(|(_, files)| files.get(&self.profile));
        if before.is_some_and(|before| before != files.get(&self.profile)) {
            print_stderr(
                "the profile changed; restart `countersign dev` to apply anything but its destinations",
            );
        }

        let names: Vec<_> = loaded.iter().map(Contract::stem).collect();
        print_stderr(format_args!("loaded contracts: {}", names.join(", ")));
        self.applied = Some((folder, files));
        Ok(())
    }

    async fn publish(&self, profile: &Profile, contracts: &[Contract]) -> anyhow::Result<()> {
        publish::project(profile).check_destinations(contracts)?;
        let mut desired = profile.desired_catalog(contracts)?;

        // `dev` sends events to a log in PostgreSQL, which needs no schema registry. So a format
        // that needs one, such as Avro, is replaced.
        for binding in &mut desired.catalog.bindings {
            if binding.format.format.schema_type().is_some() {
                binding.format.format = Format::Payload;
            }
        }

        let mut plan = Plan::new(&*self.store, desired).await?;
        let offline = true;
        if let Some(counts) = publish::partition_counts(profile, &self.store, offline).await? {
            plan.set_partitions(&counts)?;
        }

        // This runs before the database accepts appends under the edited schemas.
        let switch_relay = async {
            let published = overlay(plan.catalog().contracts(), self.store.clone());
            published.refresh().await?;
            *self.contracts.0.write().unwrap_or_else(PoisonError::into_inner) = Arc::new(published);
            Ok(())
        };
        Ok(plan.publish_replacing(switch_relay).await?)
    }
}

/// The files' contracts, and the published ones that have no file.
/// `Published` keeps the first of each version.
fn overlay(files: Vec<PublishedContract>, store: Arc<PostgresStore>) -> Published {
    Published::new(Box::new(move || {
        let files = files.clone();
        let store = Arc::clone(&store);
        Box::pin(async move { Ok([files, PostgresStore::contracts(&store).await?].concat()) })
    }))
}

fn snapshot(profile: &Path, folder: &Path) -> Snapshot {
    let entries = fs::read_dir(folder).into_iter().flatten().flatten();
    let paths = entries
        .map(|entry| entry.path())
        .filter(|path| path.extension().is_some_and(|end| end == "toml" || end == "json"));
    let read = |path: PathBuf| Some((path.clone(), library_input::SCHEMA.read(path).ok()?));
    paths.chain([profile.to_owned()]).filter_map(read).collect()
}

impl Replaceable {
    fn current(&self) -> Arc<Published> {
        Arc::clone(&self.0.read().unwrap_or_else(PoisonError::into_inner))
    }
}

#[async_trait::async_trait]
impl Contracts for Replaceable {
    fn requeue_horizon(&self, contract_id: &str, version: u32) -> Option<Duration> {
        self.current().requeue_horizon(contract_id, version)
    }

    fn check(&self, contract_id: &str, version: u32, payload: &str) -> Result<(), InvalidPayload> {
        self.current().check(contract_id, version, payload)
    }

    async fn refresh(&self) -> Result<(), StoreError> {
        self.current().refresh().await
    }
}
