//! Three brokers that can hang, die and come back, each with a plain listener, one whose connections are
//! cut, and one with TLS, SCRAM users and access rules.
//!
//! Invariant: they end with the process, whose pipes their shells read. One case at a time has them, since
//! most cases take something away.

use crate::authority::Authority;
use crate::kafka_process::{self, KafkaProcess};
use crate::severing::{self, Shears};
use rdkafka::ClientConfig;
use rdkafka::admin::{
    AdminClient, AdminOptions, AlterConfig, NewPartitions, NewTopic, ResourceSpecifier,
    TopicReplication,
};
use rdkafka::client::DefaultClientContext;
use rdkafka::consumer::{BaseConsumer, Consumer as _};
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::Command;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, LazyLock, Mutex, PoisonError};
use std::time::{Duration, Instant};

/// How long brokers may take to come, to go, and to follow each other again.
pub(crate) const SOON: Duration = Duration::from_secs(120);

/// Users of the safe listener; no other text of a run holds their passwords.
pub(crate) const USERS: [(&str, &str); 2] = [
    ("relay-4af1", "pa55-of-the-relay-c0de"),
    ("stranger-4af1", "pa55-of-the-stranger-c0de"),
];

/// The doors of a broker.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Door {
    Plain,
    /// Every connection is cut at some byte.
    Cut,
    /// TLS and SCRAM.
    Safe,
}

pub(crate) struct Brokers {
    doors: BTreeMap<(Door, i32), SocketAddr>,
    shears: Arc<Shears>,
    _proxies: tokio::runtime::Runtime,
    folder: PathBuf,
    /// Whom the safe listener's certificates come from.
    pub(crate) authority: Authority,
    running: Mutex<BTreeMap<i32, KafkaProcess>>,
    turn: Arc<tokio::sync::Mutex<()>>,
}

static BROKERS: LazyLock<Brokers> = LazyLock::new(|| {
    crate::log::capture();
    // A thread of its own, since the cases run inside a runtime already.
    let starting = std::thread::spawn(Brokers::start);
    starting.join().expect("the brokers start")
});

impl Brokers {
    /// The brokers, all of them well, until the guard is dropped.
    pub(crate) async fn exclusive() -> (&'static Self, tokio::sync::OwnedMutexGuard<()>) {
        let brokers = tokio::task::spawn_blocking(|| &*BROKERS)
            .await
            .expect("brokers");
        let turn = Arc::clone(&brokers.turn).lock_owned().await;
        for broker in [1, 2, 3] {
            brokers.resume(broker);
        }
        brokers
            .wait("three brokers", |consumer| {
                let metadata = consumer.fetch_metadata(None, Duration::from_secs(5)).ok()?;
                (metadata.brokers().len() == 3).then_some(())
            })
            .await;
        (brokers, turn)
    }

    fn start() -> Self {
        let folder = tempfile::tempdir().expect("folder").keep();
        let [controller, ports @ ..] = kafka_process::free_ports::<10>();
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(1)
            .enable_all()
            .build()
            .expect("runtime");
        let shears = Shears::new();
        let authority = Authority::create("the authority");
        let mut doors = BTreeMap::new();
        let local = |port| SocketAddr::from(([127, 0, 0, 1], port));
        let users = USERS
            .map(|(name, password)| format!("SCRAM-SHA-512=[name={name},password={password}]"));
        let users: Vec<&str> = users
            .iter()
            .flat_map(|user| ["--add-scram", user])
            .collect();
        for (id, ports) in (1..).zip(ports.chunks(3)) {
            let [plain, cut, safe] = [ports[0], ports[1], ports[2]];
            let proxy = runtime.block_on(severing::start(Arc::clone(&shears), local(cut)));
            doors.insert((Door::Plain, id), local(plain));
            doors.insert((Door::Cut, id), proxy);
            doors.insert((Door::Safe, id), local(safe));
            let folder = folder.join(id.to_string());
            std::fs::create_dir(&folder).expect("folder");
            let keys = folder.join("keys.pem");
            std::fs::write(&keys, authority.broker()).expect("keys");
            // The first is the controller too.
            let (roles, listener) = match id {
                1 => (
                    "broker,controller",
                    format!(",CONTROLLER://127.0.0.1:{controller}"),
                ),
                _ => ("broker", String::new()),
            };
            let properties = format!(
                "process.roles={roles}\nnode.id={id}\n\
                 controller.quorum.voters=1@127.0.0.1:{controller}\n\
                 listeners=PLAIN://127.0.0.1:{plain},CUT://127.0.0.1:{cut},SAFE://127.0.0.1:{safe}{listener}\n\
                 advertised.listeners=PLAIN://127.0.0.1:{plain},CUT://{proxy},SAFE://localhost:{safe}\n\
                 controller.listener.names=CONTROLLER\ninter.broker.listener.name=PLAIN\n\
                 listener.security.protocol.map=PLAIN:PLAINTEXT,CUT:PLAINTEXT,SAFE:SASL_SSL,\
                 CONTROLLER:PLAINTEXT\n\
                 sasl.enabled.mechanisms=SCRAM-SHA-512\n\
                 listener.name.safe.ssl.keystore.type=PEM\n\
                 listener.name.safe.ssl.keystore.location={keys}\n\
                 listener.name.safe.scram-sha-512.sasl.jaas.config=\
                 org.apache.kafka.common.security.scram.ScramLoginModule required;\n\
                 authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer\n\
                 super.users=User:ANONYMOUS\nallow.everyone.if.no.acl.found=false\n\
                 log.dirs={data}\nauto.create.topics.enable=false\n\
                 default.replication.factor=3\nmin.insync.replicas=2\n\
                 unclean.leader.election.enable=false\nauto.leader.rebalance.enable=false\n\
                 broker.session.timeout.ms=6000\nbroker.heartbeat.interval.ms=500\n\
                 replica.lag.time.max.ms=5000\nreplica.fetch.wait.max.ms=200\n\
                 offsets.topic.replication.factor=1\noffsets.topic.num.partitions=1\n",
                keys = keys.display(),
                data = folder.join("data").display(),
            );
            kafka_process::format(&folder, &properties, &users);
        }
        let this = Self {
            doors,
            shears,
            _proxies: runtime,
            folder,
            authority,
            running: Mutex::default(),
            turn: Arc::default(),
        };
        for id in [1, 2, 3] {
            this.run(id);
        }
        this
    }

    /// First brokers to ask.
    pub(crate) fn addresses(&self, door: Door) -> Vec<String> {
        let addresses = self.doors.iter().filter(|((one, _), _)| *one == door);
        addresses
            .map(|(_, address)| match door {
                Door::Safe => format!("localhost:{}", address.port()),
                _ => address.to_string(),
            })
            .collect()
    }

    /// The controller's plain listener.
    pub(crate) fn controller(&self) -> SocketAddr {
        self.doors[&(Door::Plain, 1)]
    }

    /// Waits until so many more connections were cut.
    pub(crate) async fn cut_more(&self, connections: usize) {
        let enough = self.shears.cuts() + connections;
        self.wait("connections are cut", |_| {
            (self.shears.cuts() >= enough).then_some(())
        })
        .await;
    }

    fn client(&self) -> ClientConfig {
        let mut config = ClientConfig::new();
        config.set("bootstrap.servers", self.addresses(Door::Plain).join(","));
        config
    }

    fn admin(&self) -> (AdminClient<DefaultClientContext>, AdminOptions) {
        let options = AdminOptions::new()
            .request_timeout(Some(SOON))
            .operation_timeout(Some(SOON));
        (self.client().create().expect("admin client"), options)
    }

    /// A new topic whose partition `n` has its replicas on `replicas(n)`, the first one leading.
    pub(crate) async fn topic(
        &self,
        partitions: i32,
        replicas: impl Fn(i32) -> Vec<i32>,
    ) -> String {
        static NEXT: AtomicU32 = AtomicU32::new(1);
        let name = format!("test.{}.v1", NEXT.fetch_add(1, Ordering::Relaxed));
        self.create(&name, partitions, replicas).await;
        name
    }

    /// The same by name.
    pub(crate) async fn create(
        &self,
        name: &str,
        partitions: i32,
        replicas: impl Fn(i32) -> Vec<i32>,
    ) {
        let replicas: Vec<Vec<i32>> = (0..partitions).map(replicas).collect();
        let slices: Vec<&[i32]> = replicas.iter().map(Vec::as_slice).collect();
        let in_sync = if replicas[0].len() > 1 { "2" } else { "1" };
        let new = NewTopic::new(name, partitions, TopicReplication::Variable(&slices))
            .set("min.insync.replicas", in_sync);
        let (admin, options) = self.admin();
        let made = admin.create_topics([&new], &options).await.expect("asked");
        assert_eq!(made, [Ok(name.to_owned())]);
        self.until(name, "every partition is led", |(_, leader)| leader > 0)
            .await;
    }

    pub(crate) async fn delete(&self, topic: &str) {
        let (admin, options) = self.admin();
        let deleted = admin
            .delete_topics(&[topic], &options)
            .await
            .expect("asked");
        assert_eq!(deleted, [Ok(topic.to_owned())]);
    }

    pub(crate) async fn grow(&self, topic: &str, partitions: usize) {
        let (admin, options) = self.admin();
        let new = NewPartitions::new(topic, partitions);
        let grown = admin
            .create_partitions(&[new], &options)
            .await
            .expect("asked");
        assert_eq!(grown, [Ok(topic.to_owned())]);
    }

    /// Gives a topic these settings, and no others.
    pub(crate) async fn set(&self, topic: &str, settings: &[(&str, &str)]) {
        let change = AlterConfig::new(ResourceSpecifier::Topic(topic));
        let change = settings
            .iter()
            .fold(change, |change, (name, value)| change.set(name, value));
        self.alter(change).await;
    }

    async fn alter(&self, change: AlterConfig<'_>) {
        let (admin, options) = self.admin();
        let altered = admin
            .alter_configs(&[change], &options)
            .await
            .expect("asked");
        assert!(altered.iter().all(Result::is_ok), "{altered:?}");
    }

    /// Gives the safe listeners certificates of another authority, which new connections meet.
    pub(crate) async fn reissue(&self, name: &str, authority: &Authority) {
        self.install(name, &authority.broker()).await;
    }

    /// Gives the TLS listeners this PEM key and certificate chain.
    pub(crate) async fn install(&self, name: &str, pem: &str) {
        for id in [1, 2, 3] {
            let keys = self.folder.join(id.to_string()).join(name);
            std::fs::write(&keys, pem).expect("keys");
            let location = keys.to_str().expect("UTF-8 path");
            let change = AlterConfig::new(ResourceSpecifier::Broker(id))
                .set("listener.name.safe.ssl.keystore.type", "PEM")
                .set("listener.name.safe.ssl.keystore.location", location);
            self.alter(change).await;
        }
    }

    /// Gives a user another password.
    pub(crate) async fn set_password(&self, user: &str, password: &str) {
        let server = self.controller().to_string();
        let scram = format!("SCRAM-SHA-512=[password={password}]");
        let user = user.to_owned();
        let change = move || {
            let to = [
                "--bootstrap-server",
                &server,
                "--alter",
                "--add-config",
                &scram,
            ];
            let of = ["--entity-type", "users", "--entity-name", &user];
            kafka_process::tool("kafka.admin.ConfigCommand", &[&to[..], &of[..]].concat())
        };
        tokio::task::spawn_blocking(change).await.expect("a change");
    }

    /// Waits until this holds for every partition and its leader's number.
    pub(crate) async fn until(&self, topic: &str, what: &str, wanted: impl Fn((i32, i32)) -> bool) {
        self.wait(what, |consumer| {
            let metadata = consumer
                .fetch_metadata(Some(topic), Duration::from_secs(5))
                .ok()?;
            let partitions = metadata.topics().first()?.partitions();
            let all = partitions
                .iter()
                .all(|one| wanted((one.id(), one.leader())));
            (all && !partitions.is_empty()).then_some(())
        })
        .await;
    }

    async fn wait<T>(&self, what: &str, look: impl Fn(&BaseConsumer) -> Option<T>) -> T {
        let consumer: BaseConsumer = self.client().create().expect("client");
        let until = Instant::now() + SOON;
        while Instant::now() < until {
            if let Some(found) = tokio::task::block_in_place(|| look(&consumer)) {
                return found;
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        panic!("never: {what}");
    }

    /// Stops a broker in its tracks; its connections stay open, as at a machine that hangs.
    pub(crate) fn freeze(&self, broker: i32) {
        self.signal(broker, "-STOP");
    }

    /// Ends a broker at once.
    pub(crate) fn kill(&self, broker: i32) {
        let running = self.running().remove(&broker).expect("it runs");
        running.kill_and_keep();
    }

    /// Whatever was done to it, it runs again.
    pub(crate) fn resume(&self, broker: i32) {
        if self.running().contains_key(&broker) {
            self.signal(broker, "-CONT");
        } else {
            self.run(broker);
        }
    }

    fn running(&self) -> std::sync::MutexGuard<'_, BTreeMap<i32, KafkaProcess>> {
        self.running.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn signal(&self, broker: i32, signal: &str) {
        let pid = self.running()[&broker].pid().to_string();
        let sent = Command::new("kill").args([signal, &pid]).status();
        assert!(sent.expect("kill").success(), "{signal} to broker {broker}");
    }

    fn run(&self, id: i32) {
        let folder = self.folder.join(id.to_string());
        let running = KafkaProcess::start(&folder, Some(&self.folder));
        self.running().insert(id, running);
    }
}
