//! A NATS operation asks several peers, and is decided by their votes. After an upgrade, both
//! stores must keep a succeeded and a cancelled one, and finish a pipeline that needs one more
//! vote.
//!
//! They continue on an empty NATS server, so the first vote can only come from the store. The
//! executor is embedded, because every command checks the bundle again, which is slow in a debug
//! build.

use super::snapshot::{restore, save};
use super::{assert_fields_remain, save_fields, scenario};
use crate::app::{TestApp, eventually};
use crate::interface::Interface;
use crate::release::{copy_directory, read, root};
use crate::service::run_command;
use crate::{postgres, sqlite};
use countersign_operations::{Attestation, Config, Invocation, Operations, PostgresStore, Store};
use domain_core::hashing::Sha256Digest;
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::fs;
use std::path::Path;
use testkit::nats::{Nats, VERSIONS};

/// The version and the checksums of the newest tested NATS server.
const NEWEST_SERVER: (&str, &str) = VERSIONS[1];

/// The SQLite store.
const FILE: &str = "operations.db";

/// The executor, which runs the operations, of one store, on its own NATS server.
struct Executor {
    operations: Operations,
    nats: Nats,
}

#[tokio::test(flavor = "multi_thread")]
async fn nats_operations_resume_in_both_stores() {
    scenario("nats", record_on_release, resume_after_upgrade).await;
}

async fn record_on_release(output: &Path) {
    let app = TestApp::ready().await;
    single_node_bundle(&app);
    copy_directory(&app.path().join("plant"), &output.join("plant"));

    let mut interface = Interface::default();
    for store in stores(&app) {
        let executor = Executor::open(&app, store).await;
        let [succeeded, cancelled, pipeline] = executor.start_all().await;
        let work = async {
            executor.vote(&succeeded, "ada").await;
            executor.vote(&succeeded, "bob").await;
            executor.operations.cancel(&cancelled).await.unwrap();
            let step = executor.first_step(&pipeline).await;
            executor.vote(&step, "ada").await;
            executor.until(&succeeded, |operation| operation["state"] == "SUCCEEDED").await;
        };
        executor.run_during(work).await;
        executor.report([&succeeded, &cancelled, &pipeline], &mut interface).await;
    }

    let copy = format!("VACUUM INTO '{}'", output.join(FILE).display());
    sqlite::column(&mut sqlite::connect(&app.path().join(FILE)).await, &copy).await;
    save_fields(&interface, output);
    save(&app, &[], output).await;
}

async fn resume_after_upgrade(fixture: &Path) {
    let app = restore(fixture).await;

    // Move the stored times forward in both stores. `sqlite::column` also runs plain statements.
    let now = "SELECT (extract(epoch FROM now()) * 1000)::bigint::text";
    let now = postgres::column(&app, now).await[0].parse().unwrap();
    let entries = postgres::column(&app, "SELECT entry FROM countersign.interaction_entry").await;
    postgres::execute(&app, &format!("SET search_path = countersign; {}", redate(&entries, now)))
        .await;

    let mut file = sqlite::connect(&app.path().join(FILE)).await;
    let entries = sqlite::column(&mut file, "SELECT entry FROM interaction_entry").await;
    sqlite::column(&mut file, &redate(&entries, now)).await;

    let mut interface = Interface::default();
    for store in stores(&app) {
        let executor = Executor::open(&app, store).await;

        // Starting with a used key returns the release's operation. A new one would be running.
        let [succeeded, cancelled, pipeline] = executor.start_all().await;
        for (id, state) in
            [(&succeeded, "SUCCEEDED"), (&cancelled, "CANCELLED"), (&pipeline, "RUNNING")]
        {
            assert_eq!(executor.show(id).await["state"], state);
        }
        executor.report([&succeeded, &cancelled, &pipeline], &mut interface).await;

        let step = executor.first_step(&pipeline).await;
        let work = async {
            executor.vote(&step, "cyd").await;
            executor.until(&pipeline, |operation| operation["state"] == "SUCCEEDED").await;
        };
        executor.run_during(work).await;
        for id in [&succeeded, &step] {
            assert_eq!(executor.show(id).await["output"], json!({"approvals": 2}));
        }
    }
    assert_fields_remain(&interface, fixture);
}

fn stores(app: &TestApp) -> [Store; 2] {
    [
        Store::Sqlite(app.path().join(FILE)),
        Store::Postgres(PostgresStore::new(app.url.parse().unwrap(), 4)),
    ]
}

impl Executor {
    async fn open(app: &TestApp, store: Store) -> Self {
        let nats = Nats::start(NEWEST_SERVER, 1);
        run_command(
            app,
            &format!("bundle provision plant --apply --value peer=ada --server {}", nats.url()),
        );

        let mut config = Config::new(app.path().join("plant"), store);
        config.nats.servers = vec![nats.url()];
        config.policy.attestation = Attestation::TrustSubjects;
        let peers = ["ada", "bob", "cyd"].map(str::to_owned);
        config.policy.groups.insert("day".to_owned(), peers.into());
        let operations = Operations::open(config).await.unwrap();
        Self { operations, nats }
    }

    /// Runs the executor until `work` is done.
    async fn run_during(&self, work: impl Future<Output = ()>) {
        let (stop, stopped) = tokio::sync::oneshot::channel::<()>();
        let running = self.operations.run_until(async { stopped.await.unwrap() });
        let working = async {
            work.await;
            stop.send(()).unwrap();
        };
        tokio::join!(running, working);
    }

    /// Starts two `inspect` operations, each of which needs two approvals, and a pipeline that
    /// begins with one. Returns their ids. The idempotency keys name their states in the release.
    async fn start_all(&self) -> [String; 3] {
        let start = async |name, key| {
            let invocation = Invocation::new(name, key, json!({"crew": "day", "site": "hall"}));
            self.operations.start(&invocation).await.unwrap()
        };
        [
            start("inspect", "succeeded").await,
            start("inspect", "cancelled").await,
            start("approveSite", "running").await,
        ]
    }

    /// The document that `operation show --json` prints.
    async fn show(&self, id: &str) -> Value {
        json!(self.operations.show(id).await.unwrap().unwrap())
    }

    /// Waits for the operation of a pipeline's first step, and returns its id.
    async fn first_step(&self, pipeline: &str) -> String {
        let step =
            |operation: &Value| operation["steps"][0]["operation"].as_str().map(str::to_owned);
        self.until(pipeline, |operation| step(operation).is_some()).await;
        step(&self.show(pipeline).await).unwrap()
    }

    async fn until(&self, id: &str, holds: impl Fn(&Value) -> bool) {
        eventually("the operation advances", async || {
            let operation = self.operations.show(id).await.unwrap()?;
            holds(&json!(operation)).then_some(())
        })
        .await;
    }

    /// Approves as a peer, and waits until the vote is stored.
    async fn vote(&self, id: &str, peer: &str) {
        let is = |operation: &Value, state: &str| {
            let mut branches = operation["branches"].as_array().into_iter().flatten();
            branches.any(|branch| branch["id"] == peer && branch["state"] == state)
        };
        self.until(id, |operation| is(operation, "DISPATCHED")).await;

        // `branch`, `attempt` and `fence` identify the request that is answered.
        let answer = json!({"op": id, "branch": peer, "attempt": 1, "peer": peer, "fence": 1, "approved": true});
        self.nats.request(&format!("crew.{peer}.answer"), &answer.to_string());
        self.until(id, |operation| is(operation, "SUCCEEDED")).await;
    }

    /// Adds the JSON fields of these operations to `interface`.
    async fn report(&self, ids: [&str; 3], interface: &mut Interface) {
        for id in ids {
            interface.add_json("operation show", &[self.show(id).await]);
        }
    }
}

/// Copies the example bundle with one replica per stream.
/// Each edit changes a hash in the next file.
fn single_node_bundle(app: &TestApp) {
    let bundle = app.path().join("plant");
    copy_directory(&root().join("examples/plant"), &bundle);
    // The first edit changes `num_replicas`. Each file's old and new hash is a further edit, for
    // the files that pin it.
    let mut edits = vec![(" 3,".to_owned(), " 1,".to_owned())];
    for file in
        ["shared/streams.json", "worker/asyncapi/asyncapi.yaml", "planner/asyncapi/asyncapi.yaml"]
    {
        let old = read(bundle.join(file));
        let new = edits.iter().fold(old.clone(), |text, (from, to)| text.replace(from, to));
        fs::write(bundle.join(file), &new).unwrap();
        edits.push([old, new].map(|text| Sha256Digest::of(text.as_bytes()).to_hex()).into());
    }
    run_command(app, "bundle lock plant");
}

/// Statements that move all times forward by the age of the first admission, so that no deadline
/// has passed.
fn redate(entries: &[String], now: u64) -> String {
    // Times are Unix milliseconds, and the only numbers of 13 digits.
    let values = entries.iter().flat_map(|entry| entry.split([':', ',', '}']));
    let times: BTreeSet<u64> =
        values.filter(|value| value.len() == 13).flat_map(str::parse).collect();
    let age = now.saturating_sub(*times.first().unwrap());
    // The latest time is replaced first, so that no time is moved twice.
    let entry = times.iter().rev().fold("entry".to_owned(), |entry, time| {
        format!("replace({entry}, ':{time}', ':{}')", time + age)
    });
    format!(
        "UPDATE interaction_entry SET entry = {entry};
         UPDATE interaction_operation SET created_ms = created_ms + {age}, updated_ms = updated_ms + {age}, due_ms = due_ms + {age}"
    )
}
