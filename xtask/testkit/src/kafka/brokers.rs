//! Three brokers that can be suspended, killed and restarted. Each has a plaintext listener, one
//! behind a proxy that cuts connections, and one with TLS, SCRAM and ACLs.
//!
//! Invariant: one test at a time has the cluster, and gets it with every broker running and the
//! original certificates and passwords.

use super::kafka_process;
use super::severing::{self, ConnectionCutter};
use crate::authority::Authority;
use crate::server::signal;
use crate::shared::Shared;
use crate::wait::within;
use rdkafka::ClientConfig;
use rdkafka::admin::{
    AdminClient, AdminOptions, AlterConfig, NewPartitions, NewTopic, ResourceSpecifier,
    TopicReplication,
};
use rdkafka::client::DefaultClientContext;
use rdkafka::consumer::{BaseConsumer, Consumer as _};
use std::collections::BTreeMap;
use std::fs::File;
use std::net::SocketAddr;
use std::sync::{Arc, LazyLock, OnceLock};
use std::time::Duration;

/// The deadline for brokers to start, stop or get back in sync.
pub const BROKER_TIMEOUT: Duration = Duration::from_secs(120);

/// The SCRAM users. Their passwords are distinctive, so that tests can search logs for them.
pub const USERS: [(&str, &str); 2] =
    [("relay-4af1", "pa55-of-the-relay-c0de"), ("stranger-4af1", "pa55-of-the-stranger-c0de")];

/// A broker's listeners.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Listener {
    Plain,
    /// Every connection is cut at some byte.
    Cut,
    /// TLS and SCRAM.
    Safe,
}

pub struct Brokers {
    listeners: BTreeMap<(Listener, i32), SocketAddr>,
    cutter: Arc<ConnectionCutter>,
    /// Started when this process first has the cluster, because the brokers advertise fixed proxy
    /// ports.
    proxies: OnceLock<tokio::runtime::Runtime>,
    shared: Shared,
    /// The CA of the TLS listeners' certificates.
    pub authority: Authority,
}

/// A test's exclusive use of the cluster.
pub type ClusterLock = File;

const IDS: [i32; 3] = [1, 2, 3];
/// Marker files for changes that the next test must undo.
const NEW_CERTIFICATES: &str = "new-certificates";
const NEW_PASSWORD: &str = "new-password";

static BROKERS: LazyLock<Brokers> = LazyLock::new(|| {
    crate::log::capture();
    let shared = Shared::open("cluster", Brokers::start);
    let mut listeners = BTreeMap::new();
    for id in IDS {
        let Ports { plain, safe, proxy, .. } = ports(&shared, id);
        for (listener, port) in
            [(Listener::Plain, plain), (Listener::Cut, proxy), (Listener::Safe, safe)]
        {
            listeners.insert((listener, id), local(port));
        }
    }

    Brokers {
        listeners,
        cutter: ConnectionCutter::new(),
        proxies: OnceLock::new(),
        authority: Authority::shared(&shared),
        shared,
    }
});

/// The controller's port, and then four for each broker.
const CLUSTER_PORTS: usize = 1 + 4 * IDS.len();

/// The ports of one broker.
struct Ports {
    plain: u16,
    /// The listener behind the proxy.
    cut: u16,
    safe: u16,
    /// The proxy that cuts connections, which clients of [`Listener::Cut`] connect to.
    proxy: u16,
}

fn ports(shared: &Shared, id: i32) -> Ports {
    let [_controller, of_brokers @ ..] = shared.ports::<CLUSTER_PORTS>();
    let (by_broker, _) = of_brokers.as_chunks::<4>();
    let [plain, cut, safe, proxy] = by_broker[usize::try_from(id - 1).expect("a broker")];
    Ports { plain, cut, safe, proxy }
}

fn local(port: u16) -> SocketAddr {
    SocketAddr::from(([127, 0, 0, 1], port))
}

impl Brokers {
    /// Exclusive use of the healthy cluster, until the guard is dropped.
    pub async fn exclusive() -> (&'static Self, ClusterLock) {
        let take = || {
            let brokers = &*BROKERS;
            let lock = crate::lock(&brokers.shared.path("turn"));
            brokers.proxies.get_or_init(|| brokers.start_proxies());
            (brokers, lock)
        };
        let (brokers, lock) = tokio::task::spawn_blocking(take).await.expect("brokers");
        for broker in IDS {
            brokers.resume(broker);
        }

        // `url` waits until the broker answers.
        tokio::task::block_in_place(|| IDS.map(|id| brokers.shared.url(&id.to_string())));
        brokers
            .wait("three brokers", |consumer| {
                let metadata = consumer.fetch_metadata(None, Duration::from_secs(5)).ok()?;
                (metadata.brokers().len() == 3).then_some(())
            })
            .await;
        brokers.undo_changes().await;
        (brokers, lock)
    }

    async fn undo_changes(&self) {
        if self.shared.path(NEW_CERTIFICATES).exists() {
            self.reissue("keys.pem", &self.authority).await;
            std::fs::remove_file(self.shared.path(NEW_CERTIFICATES)).expect("a marker");
        }

        for (user, password) in USERS {
            let marker = self.shared.path(&format!("{NEW_PASSWORD}-{user}"));
            if marker.exists() {
                self.set_password(user, password).await;
                std::fs::remove_file(marker).expect("a marker");
            }
        }
    }

    fn start_proxies(&self) -> tokio::runtime::Runtime {
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(1)
            .enable_all()
            .build()
            .expect("runtime");
        for id in IDS {
            let Ports { cut, proxy, .. } = ports(&self.shared, id);
            runtime.block_on(severing::start(Arc::clone(&self.cutter), local(proxy), local(cut)));
        }
        runtime
    }

    fn start(shared: &Shared) {
        let [controller, ..] = shared.ports::<CLUSTER_PORTS>();
        let authority = Authority::shared(shared);
        let users = USERS
            .map(|(name, password)| format!("SCRAM-SHA-512=[name={name},password={password}]"));

        for id in IDS {
            let Ports { plain, cut, safe, proxy } = ports(shared, id);
            let (proxy, folder) = (local(proxy), shared.path(&id.to_string()));
            let keys = folder.join("keys.pem");
            shared.write(&format!("{id}/keys.pem"), &authority.broker());

            // The first is the controller too.
            let (roles, listener) = match id {
                1 => ("broker,controller", format!(",CONTROLLER://127.0.0.1:{controller}")),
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
                 log.cleaner.dedupe.buffer.size=2097152\nlog.dirs={data}\nauto.create.topics.enable=false\n\
                 default.replication.factor=3\nmin.insync.replicas=2\n\
                 unclean.leader.election.enable=false\nauto.leader.rebalance.enable=false\n\
                 broker.session.timeout.ms=6000\nbroker.heartbeat.interval.ms=500\n\
                 replica.lag.time.max.ms=5000\nreplica.fetch.wait.max.ms=200\n\
                 offsets.topic.replication.factor=1\noffsets.topic.num.partitions=1\n",
                keys = keys.display(),
                data = folder.join("data").display(),
            );
            kafka_process::start(shared, &id.to_string(), plain, &properties, &users);
        }
    }

    /// The bootstrap addresses of a listener.
    pub fn addresses(&self, listener: Listener) -> Vec<String> {
        let addresses = self.listeners.iter().filter(|((kind, _), _)| *kind == listener);
        addresses
            .map(|(_, address)| match listener {
                Listener::Safe => format!("localhost:{}", address.port()),
                _ => address.to_string(),
            })
            .collect()
    }

    /// The controller's plain listener.
    pub fn controller(&self) -> SocketAddr {
        self.listeners[&(Listener::Plain, 1)]
    }

    /// Waits until this many more connections have been cut.
    pub async fn cut_more(&self, connections: usize) {
        let enough = self.cutter.cuts() + connections;
        self.wait("connections are cut", |_| (self.cutter.cuts() >= enough).then_some(())).await;
    }

    fn client(&self) -> ClientConfig {
        super::client_config(&self.addresses(Listener::Plain).join(","))
    }

    fn admin(&self) -> (AdminClient<DefaultClientContext>, AdminOptions) {
        let options = AdminOptions::new()
            .request_timeout(Some(BROKER_TIMEOUT))
            .operation_timeout(Some(BROKER_TIMEOUT));
        (self.client().create().expect("admin client"), options)
    }

    /// A new topic whose partition `n` has its replicas on `replicas(n)`, the first one leading.
    pub async fn topic(&self, partitions: i32, replicas: impl Fn(i32) -> Vec<i32>) -> String {
        let name = crate::unique_name("test").replace('_', ".") + ".v1";
        self.create(&name, partitions, replicas).await;
        name
    }

    /// Like [`Self::topic`], with a given name.
    pub async fn create(&self, name: &str, partitions: i32, replicas: impl Fn(i32) -> Vec<i32>) {
        let replicas: Vec<Vec<i32>> = (0..partitions).map(replicas).collect();
        let slices: Vec<&[i32]> = replicas.iter().map(Vec::as_slice).collect();
        let in_sync = if replicas[0].len() > 1 { "2" } else { "1" };
        let new = NewTopic::new(name, partitions, TopicReplication::Variable(&slices))
            .set("min.insync.replicas", in_sync);
        let (admin, options) = self.admin();
        let made = admin.create_topics([&new], &options).await.expect("a response");
        assert_eq!(made, [Ok(name.to_owned())]);
        self.until(name, "every partition has a leader", |(_, leader)| leader > 0).await;
    }

    pub async fn delete(&self, topic: &str) {
        let (admin, options) = self.admin();
        let deleted = admin.delete_topics(&[topic], &options).await.expect("a response");
        assert_eq!(deleted, [Ok(topic.to_owned())]);
    }

    pub async fn grow(&self, topic: &str, partitions: usize) {
        let (admin, options) = self.admin();
        let new = NewPartitions::new(topic, partitions);
        let grown = admin.create_partitions(&[new], &options).await.expect("a response");
        assert_eq!(grown, [Ok(topic.to_owned())]);
    }

    /// Gives a topic these settings, and no others.
    pub async fn set(&self, topic: &str, settings: &[(&str, &str)]) {
        let change = AlterConfig::new(ResourceSpecifier::Topic(topic));
        let change = settings.iter().fold(change, |change, (name, value)| change.set(name, value));
        self.alter(change).await;
    }

    async fn alter(&self, change: AlterConfig<'_>) {
        let (admin, options) = self.admin();
        let altered = admin.alter_configs(&[change], &options).await.expect("a response");
        assert!(altered.iter().all(Result::is_ok), "{altered:?}");
    }

    /// Gives the TLS listeners certificates from this CA. Only new connections see them.
    pub async fn reissue(&self, name: &str, authority: &Authority) {
        self.install(name, &authority.broker()).await;
    }

    /// Gives the TLS listeners this PEM key and certificate chain, in a file called `name`.
    pub async fn install(&self, name: &str, pem: &str) {
        self.shared.write(NEW_CERTIFICATES, "");
        for id in IDS {
            let keys = self.shared.path(&id.to_string()).join(name);
            std::fs::write(&keys, pem).expect("keys");
            let location = keys.to_str().expect("UTF-8 path");
            let change = AlterConfig::new(ResourceSpecifier::Broker(id))
                .set("listener.name.safe.ssl.keystore.type", "PEM")
                .set("listener.name.safe.ssl.keystore.location", location);
            self.alter(change).await;
        }
    }

    /// Gives a user another password.
    pub async fn set_password(&self, user: &str, password: &str) {
        self.shared.write(&format!("{NEW_PASSWORD}-{user}"), "");
        let server = self.controller().to_string();
        let scram = format!("SCRAM-SHA-512=[password={password}]");
        let user = user.to_owned();
        let change = move || {
            let alteration = ["--bootstrap-server", &server, "--alter", "--add-config", &scram];
            let entity = ["--entity-type", "users", "--entity-name", &user];
            kafka_process::configs(&[&alteration[..], &entity[..]].concat())
        };
        tokio::task::spawn_blocking(change).await.expect("a change");
    }

    /// Waits until the condition holds for every (partition, leader id).
    pub async fn until(&self, topic: &str, description: &str, wanted: impl Fn((i32, i32)) -> bool) {
        self.wait(description, |consumer| {
            let metadata = consumer.fetch_metadata(Some(topic), Duration::from_secs(5)).ok()?;
            let partitions = metadata.topics().first()?.partitions();
            let all =
                partitions.iter().all(|partition| wanted((partition.id(), partition.leader())));
            (all && !partitions.is_empty()).then_some(())
        })
        .await;
    }

    /// Waits until exactly these replicas of every partition are in sync.
    pub async fn until_in_sync(&self, topic: &str, replicas: &[i32]) {
        self.wait("the in-sync replicas change", |consumer| {
            let metadata = consumer.fetch_metadata(Some(topic), Duration::from_secs(1)).ok()?;
            let partitions = metadata.topics().first()?.partitions();
            let all = partitions.iter().all(|partition| partition.isr() == replicas);
            (all && !partitions.is_empty()).then_some(())
        })
        .await;
    }

    async fn wait<T>(&self, description: &str, check: impl Fn(&BaseConsumer) -> Option<T>) -> T {
        let consumer: BaseConsumer = self.client().create().expect("client");
        let probe = async || tokio::task::block_in_place(|| check(&consumer));
        within(BROKER_TIMEOUT, description, probe).await
    }

    /// Suspends a broker. Its connections stay open, as on a hung machine.
    pub fn freeze(&self, broker: i32) {
        signal(self.shared.pid(&broker.to_string()).expect("a running process"), "-STOP");
    }

    /// Sends SIGKILL to a broker.
    pub fn kill(&self, broker: i32) {
        self.shared.kill(&broker.to_string());
    }

    /// Resumes a suspended broker, or restarts a killed one.
    pub fn resume(&self, broker: i32) {
        let (name, port) = (broker.to_string(), self.listeners[&(Listener::Plain, broker)].port());
        match self.shared.pid(&name) {
            Some(pid) => signal(pid, "-CONT"),
            None => self.shared.spawn(&name, "kafka", port, &[]),
        }
    }
}
