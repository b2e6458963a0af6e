//! Runs `examples/plant` on its own NATS servers and store, with the real binary as the executor of
//! its operations. There, a planner asks three peers to approve a site (`crew.PEER.ask`), and their
//! workers answer (`crew.PEER.answer`).

use crate::capture;
use crate::plant::Plant;
use crate::server::{Nats, until, versions};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use countersign_operations::{Attestation, Config, Operations, PostgresStore, Store};
use nats_core::Invocation;
use outbound_contract_asyncapi::{Bundle, Options};
use outbound_messaging_nats::{Connection, Provisioner, Settings, State, Wanted, Worker};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};
use sqlx::{AssertSqlSafe, Connection as _, PgConnection};
use std::cell::OnceCell;
use std::fs::File;
use std::path::PathBuf;
use std::process::{Child, Command};
use tokio::sync::watch;

// Files of the example bundle, `examples/plant`, of which each test has a copy.
// An edit `[file, old, new]` replaces the first occurrence of `old` in the file.
const PLANNER: &str = "planner/asyncapi/asyncapi.yaml";
const WORKER: &str = "worker/asyncapi/asyncapi.yaml";
const STREAMS: &str = "shared/streams.json";

pub(super) const PEERS: [&str; 3] = ["east", "north", "south"];
/// An operation's input: the group of peers to ask, and the site that they should approve.
pub(super) const INPUT: &str = r#"{"crew":"day","site":"hall 7"}"#;

/// Every peer must approve, and the notice goes to the stream, so that the message counts are
/// exact. An unacknowledged message is redelivered after 1 second instead of 30.
const EDITS: [[&str; 3]; 5] = [
    [PLANNER, "numerator: 2", "numerator: 3"],
    [PLANNER, "address: sites.inspected", "address: crew.all.notice"],
    [
        PLANNER,
        "{api: core, confirmation: none}",
        "{api: jetstream, confirmation: stream-ack, stream: crew}",
    ],
    [PLANNER, "ack_wait: 30000000000", "ack_wait: 1000000000"],
    [WORKER, "ack_wait: 30000000000", "ack_wait: 1000000000"],
];

/// A NATS server's version with its checksums, and a number of nodes.
#[derive(Clone, Copy)]
pub(super) struct Deployment {
    pub(super) version: (&'static str, &'static str),
    pub(super) nodes: usize,
}

/// A provisioned NATS deployment, an operation store and an edited copy of the example. Its
/// profiles (configuration files) are known by name; `direct` is the one that it starts with.
pub(super) struct PlantHarness {
    pub(super) nats: Nats,
    plant: Plant,
    /// The URL of the PostgreSQL store; `None` for SQLite.
    pub(super) database: Option<String>,
    /// Workers answer only while this is true.
    pub(super) answering: watch::Sender<bool>,
    /// Admits and reads operations, which is faster than starting a process each time.
    /// It advances none.
    client: OnceCell<Operations>,
    runtime: tokio::runtime::Runtime,
}

/// A process that is killed when dropped.
pub(super) struct Process(pub(super) Child);

/// Runs a test on each selected server version at once: on single servers, or on clusters if
/// `COUNTERSIGN_NATS_CLUSTER` is set.
pub(super) fn on_each_version(test: fn(Deployment)) {
    with_nodes(if is_cluster_run() { 3 } else { 1 }, test);
}

/// Like [`on_each_version`], but a slow test runs on only one single server by default.
pub(super) fn on_version(version: (&'static str, &'static str), test: fn(Deployment)) {
    if is_cluster_run() { on_each_version(test) } else { test(Deployment { version, nodes: 1 }) }
}

fn is_cluster_run() -> bool {
    std::env::var_os("COUNTERSIGN_NATS_CLUSTER").is_some()
}

/// Runs a test on each selected server version at once, each with this many nodes.
pub(super) fn with_nodes(nodes: usize, test: fn(Deployment)) {
    std::thread::scope(|scope| {
        for version in versions() {
            let thread =
                std::thread::Builder::new().name(format!("nats-server {} x{nodes}", version.0));
            thread.spawn_scoped(scope, move || test(Deployment { version, nodes })).unwrap();
        }
    });
}

impl PlantHarness {
    pub(super) fn on_sqlite(deployment: Deployment, edits: &[[&str; 3]]) -> Self {
        let plant = Plant::new();
        EDITS.iter().chain(edits).for_each(|edit| plant.edit(edit));
        plant.edit(&[PLANNER, "num_replicas: 3", &format!("num_replicas: {}", deployment.nodes)]);
        plant.edit(&[
            STREAMS,
            "\"num_replicas\": 3",
            &format!("\"num_replicas\": {}", deployment.nodes),
        ]);
        plant.sign();
        plant.lock().unwrap();

        let harness = Self {
            nats: Nats::start(deployment.version, deployment.nodes),
            plant,
            database: None,
            answering: watch::Sender::new(true),
            client: OnceCell::new(),
            runtime: tokio::runtime::Runtime::new().unwrap(),
        };
        harness.provision();
        harness.write_profile("direct", &harness.nats.urls(), None);
        harness
    }

    pub(super) fn on_postgres(deployment: Deployment, edits: &[[&str; 3]]) -> Self {
        let mut harness = Self::on_sqlite(deployment, edits);
        let name = testkit::unique_name("nats_faults");
        harness.execute(&postgres(), &format!("CREATE DATABASE {name}")).unwrap();
        let url = testkit::postgres::url(&postgres(), &name);
        harness.write_profile("direct", &harness.nats.urls(), Some(&url));
        harness.database = Some(url);
        let migrated = capture(&mut harness.command("direct", &["migrate"]));
        assert_eq!(migrated.code, Some(0), "{}", migrated.err);
        harness
    }

    /// Creates the bundle's streams and consumers, unless they exist.
    pub(super) fn provision(&self) {
        let values = [("peer".to_owned(), PEERS.map(str::to_owned).into())].into();
        let resources = Bundle::read(self.plant.folder()).unwrap().resources(
            None,
            &values,
            &Options::default(),
        );

        let provisioner = Provisioner::new(self.connect());
        for resource in resources.unwrap() {
            let wanted = Wanted {
                stream: resource.stream,
                consumer: resource.consumer,
                owned: true,
                config: resource.config,
            };
            until("provisioning succeeds", || {
                let state = self.runtime.block_on(provisioner.apply(&wanted));
                matches!(state, Ok(State::Created | State::Equal)).then_some(())
            });
        }
    }

    fn connect(&self) -> Connection {
        let settings = Settings { servers: self.nats.urls(), ..Settings::default() };
        until("a server accepts connections", || {
            self.runtime.block_on(Connection::open(&settings)).ok()
        })
    }

    fn client(&self) -> &Operations {
        self.client.get_or_init(|| {
            let _context = self.runtime.enter();
            let store = match &self.database {
                Some(url) => {
                    let (requires_tls, connections) = (false, 2);
                    Store::Postgres(PostgresStore::at(url, requires_tls, connections).unwrap())
                }
                None => Store::Sqlite(self.path("operations.db")),
            };
            let mut config = Config::new(self.plant.folder().to_owned(), store);
            config.nats.servers = self.nats.urls();
            config.policy.groups.insert("day".to_owned(), PEERS.map(str::to_owned).into());
            config.policy.attestation = Attestation::TrustSubjects;
            self.runtime.block_on(Operations::open(config)).unwrap()
        })
    }

    pub(super) fn write_profile(&self, name: &str, servers: &[String], database: Option<&str>) {
        let database =
            database.map(|url| format!("database = \"{url}?sslmode=disable\"")).unwrap_or_default();
        let text = format!(
            "environment = \"development\"\n[nats]\nbundle = \"plant\"\nservers = {servers:?}\n{database}\n\
             [nats.groups.day]\npeers = {PEERS:?}\n"
        );
        testkit::replace_file(self.path(&format!("{name}.toml")), text);
    }

    pub(super) fn edit_profile(&self, name: &str, from: &str, to: &str) {
        let file = self.path(&format!("{name}.toml"));
        let text = std::fs::read_to_string(&file).unwrap();
        assert!(text.contains(from), "{text}");
        testkit::replace_file(file, text.replace(from, to));
    }

    /// Writes the profile `next`, whose bundle has another version of the planner.
    pub(super) fn write_next_version(&self) {
        let next = Plant::new();
        for name in [PLANNER, WORKER, STREAMS] {
            std::fs::copy(self.plant.path(name), next.path(name)).unwrap();
        }
        next.edit(&[PLANNER, "Planner, version: 1.0.0", "Planner, version: 1.1.0"]);
        next.lock().unwrap();
        std::fs::rename(next.folder(), self.path("next")).unwrap();
        self.write_profile("next", &self.nats.urls(), self.database.as_deref());
        self.edit_profile("next", "\"plant\"", "\"next\"");
    }

    /// Waits until a spawned command has logged the text.
    pub(super) fn wait_for_log(&self, text: &str) {
        until(&format!("the log contains `{text}`"), || {
            let log = std::fs::read_to_string(self.path("log")).ok()?;
            log.contains(text).then_some(())
        });
    }

    pub(super) fn command(&self, profile: &str, arguments: &[&str]) -> Command {
        let mut command = Command::new(env!("CARGO_BIN_EXE_countersign"));
        command.arg("--profile").arg(self.path(&format!("{profile}.toml"))).args(arguments);
        command
    }

    /// Starts a command whose output goes to the harness's log.
    pub(super) fn spawn(&self, profile: &str, arguments: &[&str]) -> Process {
        let log = || File::options().create(true).append(true).open(self.path("log")).unwrap();
        testkit::require_qualification();
        Process(
            self.command(profile, arguments)
                .env("COUNTERSIGN_TEST_MAX_INTERVAL_MS", "500")
                .env_remove("RUST_LOG")
                .stdout(log())
                .stderr(log())
                .spawn()
                .unwrap(),
        )
    }

    pub(super) fn serve(&self) -> Process {
        self.spawn("direct", &["serve"])
    }

    /// Waits until an executor pulls results.
    pub(super) fn wait_for_executor(&self) {
        until("an executor pulls", || {
            self.nats.answer("CONSUMER.INFO.CREW.planner", &json!({}))["num_waiting"]
                .as_u64()
                .filter(|pulls| *pulls > 0)
        });
    }

    /// Admits an operation without waiting for it, and returns its id.
    pub(super) fn start(&self, name: &str, key: &str) -> String {
        let (client, invocation) =
            (self.client(), Invocation::new(name, key, serde_json::from_str(INPUT).unwrap()));
        self.runtime.block_on(client.start(&invocation)).unwrap()
    }

    /// Polls the operation until it meets the condition, and returns it. Each change is printed.
    pub(super) fn wait_for(
        &self,
        id: &str,
        condition: &str,
        holds: impl Fn(&Value) -> bool,
    ) -> Value {
        let (client, mut last) = (self.client(), Value::Null);
        until(condition, || {
            let operation = json!(self.runtime.block_on(client.show(id)).ok()??);
            if operation != last {
                println!("{operation}");
                last = operation.clone();
            }
            Some(operation).filter(&holds)
        })
    }

    /// Waits until the operation is settled, and checks that it succeeded.
    pub(super) fn wait_for_success(&self, id: &str) -> Value {
        let operation =
            self.wait_for(id, "the operation is settled", |operation| operation["settled"] == true);
        assert_eq!(operation["state"], "SUCCEEDED", "{operation}");
        operation
    }

    /// Runs a worker that approves everything, until the handle is aborted or the harness is
    /// dropped.
    pub(super) fn worker(&self, peer: &str) -> tokio::task::AbortHandle {
        let worker = Worker {
            connection: self.connect(),
            stream: "CREW".to_owned(),
            consumer: format!("worker-{peer}"),
            result_subject: format!("crew.{peer}.answer"),
        };

        let answering = self.answering.subscribe();
        let handler = move |ask: Value| {
            let mut answering = answering.clone();
            async move { answering.wait_for(|open| *open).await.map(|_| approval(ask)) }
        };
        self.runtime.spawn(async move { worker.run(handler).await }).abort_handle()
    }

    pub(super) fn start_workers(&self) {
        for peer in PEERS {
            self.worker(peer);
        }
    }

    /// An approval of the latest request that the stream has for the peer.
    pub(super) fn approval(&self, peer: &str) -> Value {
        until("the stream has a request", || {
            let found = self.nats.answer(
                "STREAM.MSG.GET.CREW",
                &json!({"last_by_subj": format!("crew.{peer}.ask")}),
            );
            let payload = STANDARD.decode(found["message"]["data"].as_str()?).unwrap();
            Some(approval(serde_json::from_slice(&payload).unwrap()))
        })
    }

    /// Stores a message on the peer's answer subject, at least once.
    pub(super) fn answer(&self, peer: &str, payload: &Value) {
        until("the stream stores the answer", || {
            let ack = self.nats.request(&format!("crew.{peer}.answer"), &payload.to_string())?;
            serde_json::from_slice::<Value>(&ack.payload).ok()?["seq"]
                .as_u64()
                .filter(|seq| *seq > 0)
        });
    }

    /// The number of stored messages whose subject ends with `kind`.
    pub(super) fn stored_count(&self, kind: &str) -> u64 {
        let filter = json!({"subjects_filter": format!("crew.*.{kind}")});
        let state = until("the stream reports its state", || {
            self.nats.answer("STREAM.INFO.CREW", &filter).get("state").cloned()
        });
        state["subjects"]
            .as_object()
            .into_iter()
            .flatten()
            .filter_map(|(_, count)| count.as_u64())
            .sum()
    }

    /// On a cluster, kills the stream's leader for good.
    pub(super) fn lose_leader(&mut self) {
        if self.nats.urls().len() > 1 {
            self.nats.kill_leader("STREAM.INFO.CREW");
        }
    }

    /// Like [`Self::lose_leader`], and waits for the elections, for tests whose deadlines or leases
    /// are short.
    pub(super) fn replace_leader(&mut self) {
        self.lose_leader();
        let consumers = ["planner", "worker-east", "worker-north", "worker-south"];
        let infos = consumers.map(|name| format!("CONSUMER.INFO.CREW.{name}"));
        for info in infos.iter().map(String::as_str).chain(["STREAM.INFO.CREW"]) {
            until("there is a new leader", || {
                self.nats.answer(info, &json!({})).get("config").cloned()
            });
        }
    }

    pub(super) fn execute(&self, url: &str, sql: &str) -> sqlx::Result<()> {
        self.runtime.block_on(async {
            let mut connection = PgConnection::connect(url).await?;
            sqlx::raw_sql(AssertSqlSafe(sql)).execute(&mut connection).await.map(drop)
        })
    }

    fn path(&self, name: &str) -> PathBuf {
        self.plant.folder().with_file_name(name)
    }
}

impl Drop for PlantHarness {
    fn drop(&mut self) {
        self.runtime.block_on(async { drop(self.client.take()) });
        if std::thread::panicking() {
            eprintln!("{}", std::fs::read_to_string(self.path("log")).unwrap_or_default());
        }
        if let Some((_, name)) = self.database.as_ref().and_then(|url| url.rsplit_once('/')) {
            // A database that is left over does no harm.
            let _ = self.execute(&postgres(), &format!("DROP DATABASE {name} WITH (FORCE)"));
        }
    }
}

impl Process {
    pub(super) fn signal(&self, signal: Signal) {
        kill_process(Pid::from_child(&self.0), signal).unwrap();
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        // Both fail only if the process has already ended.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// The approving answer to a request. It repeats the fields that identify the request.
fn approval(mut ask: Value) -> Value {
    ask.as_object_mut().unwrap().remove("site");
    ask["approved"] = true.into();
    ask
}

fn postgres() -> String {
    testkit::postgres::server()
}
