//! Follows `docs/guides/upgrading.md` from the last release, and back, while events are appended and
//! a worker of each language runs. The workers are those of `programs/released`.
//!
//! Invariant: every event is applied once, in its aggregate's order, and none fails.

use crate::program::{Program, Worker};
use crate::release::{checkout, last_release, released_binary, root, run};
use crate::shop::{CONTRACT, NO_SECOND_CHANCE, Shop, seconds};
use sqlx::PgConnection;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::time::Duration;
use testkit::service::app::{Serving, TestApp};
use testkit::wait::{eventually, pass};

const LANGUAGES: [&str; 4] = ["python", "typescript", "java", "go"];
const AGGREGATES: i32 = 20;
/// The pause between two transactions, which each append to every aggregate.
const PAUSE: Duration = Duration::from_millis(200);

/// The binary and the libraries of one version.
struct Version {
    name: &'static str,
    binary: PathBuf,
    tree: PathBuf,
    programs: tempfile::TempDir,
}

impl Version {
    fn build(name: &'static str, binary: PathBuf, tree: &Path) -> Self {
        let programs = tempfile::tempdir().unwrap();
        let version = Self { name, binary, tree: tree.to_owned(), programs };
        for language in LANGUAGES {
            run(&mut version.launcher("build", language));
        }
        version
    }

    fn launcher(&self, action: &str, language: &str) -> Command {
        let script = root().join("app-bootstrap/tests/workers/programs/released/launch.sh");
        let mut command = Command::new(script);
        command.args([action, language]).arg(&self.tree).arg(self.programs.path().join(language));
        command
    }
}

/// Two `serve` processes and a worker of each language.
struct Deployment {
    /// Each with the name that it writes into its effects.
    workers: Vec<(String, Worker)>,
    relays: Vec<Serving>,
    shop: Shop,
}

impl Deployment {
    /// Starts this version's relays, and stops an earlier one after each.
    async fn roll_relays(&mut self, version: &Version) {
        self.shop.app.binary = Some(version.binary.clone());
        let mut earlier = std::mem::take(&mut self.relays);
        for _ in 0..2 {
            self.relays.push(self.shop.app.serve());
            self.keeps_delivering().await;
            if let Some(relay) = earlier.pop() {
                assert_eq!(relay.stop().await, Some(0));
                self.keeps_delivering().await;
            }
        }
    }

    /// Starts this version's workers, and stops an earlier one after each.
    async fn roll_workers(&mut self, version: &Version) {
        let mut earlier = std::mem::take(&mut self.workers).into_iter();
        for language in LANGUAGES {
            let name = format!("{language} {}", version.name);
            let mut command = version.launcher("run", language);
            command.env("DATABASE_URL", self.shop.url()).env("WORKER", &name);
            self.workers.push((name, Worker::spawn(command)));

            if let Some((_, mut worker)) = earlier.next() {
                self.keeps_delivering().await;
                worker.terminate();
                worker.exits_within(seconds(30)).await;
            }
        }
    }

    /// Waits until each worker has applied an event that is appended from now on.
    async fn keeps_delivering(&self) {
        let last = "SELECT coalesce(max(position), 0)::text FROM countersign.outbox_event";
        let last = self.shop.column(last).await.remove(0);
        for (name, _) in &self.workers {
            let applied = format!(
                "SELECT worker FROM effect WHERE worker = '{name}' AND sequence > {last} LIMIT 1"
            );
            let condition = format!("{name} applies a new event");
            eventually(&condition, async || self.shop.column(&applied).await.pop()).await;
        }
    }
}

/// Appends until `stop` is set, and returns the number of events. An append that fails panics.
async fn append_until(mut connection: PgConnection, stop: Arc<AtomicBool>) -> usize {
    let append = "SELECT countersign.append($1, 'order-' || n, '{}') FROM generate_series(1, $2) n";
    let mut events = 0;
    while !stop.load(SeqCst) {
        let append = sqlx::query(append).bind(CONTRACT).bind(AGGREGATES);
        events += append.fetch_all(&mut connection).await.unwrap().len();
        pass(PAUSE).await;
    }
    events
}

pub(crate) async fn upgrades_and_rolls_back_under_load(uses_kafka: bool) {
    LANGUAGES.into_iter().for_each(|language| drop(Program::first_kind(language)));
    let tree = checkout(&last_release(), &format!("upgrade-{uses_kafka}"));
    let released = Version::build("released", released_binary(), &tree);
    let current = Version::build("current", testkit::binary(), root());

    let mut shop = Shop::closed(TestApp::new().await, NO_SECOND_CHANCE).await;
    if uses_kafka {
        shop.app.use_kafka();
    }
    shop.app.binary = Some(released.binary.clone());
    shop.app.prepare();
    shop.execute("ALTER TABLE effect ADD worker text").await;

    let stop = Arc::<AtomicBool>::default();
    let load = tokio::spawn(append_until(shop.app.connect().await, stop.clone()));
    let mut deployment = Deployment { workers: Vec::new(), relays: Vec::new(), shop };
    deployment.roll_workers(&released).await;
    deployment.roll_relays(&released).await;

    // The upgrade: the schema, the relays, and the libraries last.
    deployment.shop.app.binary = Some(current.binary.clone());
    deployment.shop.app.run(&["migrate"]);
    deployment.shop.app.run(&["preflight"]);
    deployment.keeps_delivering().await;
    deployment.roll_relays(&current).await;
    deployment.roll_workers(&current).await;
    deployment.shop.reports_within(seconds(120), &[]).await;

    // The rollback, at first with the new libraries.
    deployment.roll_relays(&released).await;
    deployment.shop.app.run(&["migrate"]);
    deployment.roll_workers(&released).await;
    deployment.keeps_delivering().await;

    stop.store(true, SeqCst);
    deployment.shop.applies(load.await.unwrap()).await;
    deployment.shop.reports_within(seconds(120), &[]).await;
}
