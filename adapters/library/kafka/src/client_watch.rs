//! Tells the owner of a Kafka client when to distrust it, and when to replace it.
//!
//! Replacing a client is the only recovery that works after every outage. A running one can lose
//! all of its brokers, keeps dialling its coordinator's old address, and follows another cluster
//! that takes a broker's address.
//!
//! # States
//!
//! A client is checked with a Metadata request every five seconds, and every second while it is not
//! healthy. If several states apply, the last one in this table wins.
//!
//! | State | Entered when | Left when | Replaced |
//! |---|---|---|---|
//! | healthy | it is created, or a check succeeds | another state is entered | never |
//! | failing | a check finds no broker | a check succeeds, or only times out | after failing for `RECONNECT_GRACE`, or `STARTUP_GRACE` if no check has succeeded yet, while the cluster is reachable |
//! | moved | a broker has another address than at first | never | once the cluster is reachable |
//! | foreign | it has, or may have, reached another cluster | never | once the cluster is reachable |
//!
//! A foreign client must not send, and its results do not count.
//! Every replacement is delayed by up to a second of jitter.
//!
//! Separately, each partition is *unconfirmed* until its leader has reported its cluster id, or has
//! not answered in time. Any new connection makes all partitions unconfirmed again.
//!
//! *Listed* brokers are the configured bootstrap servers. The [`ClusterWatch`] asks them for their
//! cluster id through clients of its own.
//!
//! Invariant: a client is replaced only after the [`ClusterWatch`] has reached the cluster, so an
//! outage creates no clients.

use crate::cluster_watch::{ClusterWatch, id_at, lock};
use crate::connection::Connection;
use crate::connection_log::ConnectionLog;
use crate::ffi::cluster_id;
use crate::probe::Diagnostics;
use crate::thread::on_thread;
use domain_core::failure::{Certainty, Failure, FailureClass};
use rdkafka::client::{Client, ClientContext};
use rdkafka::config::{ClientConfig, RDKafkaLogLevel};
use rdkafka::consumer::{BaseConsumer, Consumer as _};
use rdkafka::error::{KafkaError, KafkaResult};
use rdkafka::metadata::{Metadata, MetadataBroker};
use rdkafka::types::RDKafkaErrorCode as Code;
use std::collections::{BTreeMap, BTreeSet};
use std::hash::{BuildHasher as _, RandomState};
use std::sync::{Arc, Mutex, Weak};
use std::time::{Duration, Instant};

/// The pause after a check that succeeded.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);
const CHECK_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a client may fail while the cluster is reachable.
/// After a plain outage, it reconnects in less.
const RECONNECT_GRACE: Duration = Duration::from_secs(5);
/// How long a client may fail before its first answer. It logs in to a listed broker, an advertised
/// one and its coordinator in turn, for up to five seconds each. So would its replacement.
const STARTUP_GRACE: Duration = Duration::from_secs(15);
/// The limits for hearing from a leader. librdkafka sends each Metadata request to a random
/// recently used broker.
const LEADER_TIMEOUT: Duration = Duration::from_secs(3);
const LEADER_REQUESTS: usize = 20;

/// The health of one client. The client's context must pass its log lines to [`Self::log`].
#[derive(Debug)]
pub struct ClientWatch {
    cluster: Arc<ClusterWatch>,
    /// The client's brokers and credentials.
    login: Arc<Connection>,
    /// Why the client cannot connect.
    pub connections: Arc<ConnectionLog>,
    /// Keeps the clients of many processes from being replaced at once.
    jitter: Duration,
    state: Mutex<State>,
    /// Lets concurrent batches share the requests of one confirmation.
    confirming: tokio::sync::Mutex<()>,
}

#[derive(Debug, Default)]
struct State {
    /// The cluster id that the owner requires; see [`ClientWatch::pin`].
    pinned: Option<String>,
    /// When a check last succeeded.
    answered_at: Option<Instant>,
    /// The first and the latest of a series of failed checks.
    failing: Option<(Instant, Instant)>,
    /// The first address at which the client saw each broker.
    /// A different one later sets `moved_at`.
    addresses: BTreeMap<i32, String>,
    moved_at: Option<Instant>,
    foreign_at: Option<Instant>,
    log_lines: u64,
    /// How many connections the client has opened so far.
    connections: u64,
    /// When it last lost a connection to an advertised broker.
    disconnected_at: Option<Instant>,
    /// By topic, the partitions whose leader has named its cluster since the client's latest
    /// connection.
    confirmed: BTreeMap<String, BTreeSet<i32>>,
    /// The partition leaders in each topic's latest metadata.
    leaders: BTreeMap<String, Leaders>,
}

/// Each broker's address, and the partitions that it leads.
type Leaders = Vec<(String, Vec<i32>)>;

impl ClientWatch {
    /// Prepares the watch of a client that is about to be created from `config`.
    ///
    /// # Errors
    /// The thread that watches the cluster could not be started.
    pub fn new(connection: &Connection, config: &mut ClientConfig) -> KafkaResult<Arc<Self>> {
        // Only its log shows that a client has opened a connection.
        let connections = Arc::new(ConnectionLog::new(connection, config));
        let login = Arc::new(connection.clone());
        Ok(Arc::new(Self {
            cluster: ClusterWatch::of(&login)?,
            login,
            connections,
            jitter: Duration::from_millis(RandomState::new().hash_one(()) % 1_000),
            state: Mutex::default(),
            confirming: tokio::sync::Mutex::default(),
        }))
    }

    /// Handles a log line of the client.
    /// Debug lines are not passed on, because they can quote a login's messages.
    pub fn log(&self, level: RDKafkaLogLevel, facility: &str, line: &str) {
        self.connections.record(level, facility, line);

        let mut state = lock(&self.state);
        state.log_lines += 1;
        match (level, facility) {
            (_, "CONNECTED") => {
                state.connections += 1;
                state.confirmed.clear();
            }
            (_, "STATE") if line.ends_with("UP -> DOWN") && !line.contains("/bootstrap") => {
                state.disconnected_at = Some(Instant::now());
            }
            // librdkafka has seen the cluster id change.
            // The client is foreign even if it has changed back since.
            (RDKafkaLogLevel::Warning, "CLUSTERID") => self.mark_foreign(&mut state),
            (RDKafkaLogLevel::Debug, _) => {}
            _ => tracing::debug!(facility, line, "kafka client"),
        }
    }

    pub(crate) fn log_lines(&self) -> u64 {
        lock(&self.state).log_lines
    }

    /// Ties the client to one cluster, even if the listed brokers lead to another one later.
    pub fn pin(&self, cluster_id: Option<&str>) {
        lock(&self.state).pinned = cluster_id.map(str::to_owned);
    }

    /// Whether the client has ever reached another cluster.
    /// It may then send nothing, and its results do not count.
    pub fn is_foreign<C: ClientContext>(&self, client: &Client<C>) -> bool {
        let listed = self.cluster.id(Duration::ZERO).flatten();
        let actual = cluster_id(client, Duration::ZERO);
        let mut state = lock(&self.state);
        if actual.is_some_and(|actual| {
            listed.iter().chain(&state.pinned).any(|expected| *expected != actual)
        }) {
            self.mark_foreign(&mut state);
        }
        state.foreign_at.is_some()
    }

    fn mark_foreign(&self, state: &mut State) {
        if state.foreign_at.is_none() {
            state.foreign_at = Some(Instant::now());
            self.cluster.report_foreign();
        }
    }

    /// Whether the client has reached another cluster, or has failed its latest check.
    pub fn is_lost(&self) -> bool {
        let state = lock(&self.state);
        state.foreign_at.is_some() || state.failing.is_some()
    }

    /// The address of a partition's leader in the latest metadata.
    pub fn leader(&self, topic: &str, partition: i32) -> Option<String> {
        let state = lock(&self.state);
        let mut leaders = state.leaders.get(topic)?.iter();
        let (address, _) = leaders.find(|(_, partitions)| partitions.contains(&partition))?;
        Some(address.clone())
    }

    /// The cluster's id, for a client that has just had an answer.
    /// Blocks until the listed brokers have answered once.
    ///
    /// # Errors
    /// They have not, or the client has reached another cluster.
    pub fn verify<C: ClientContext>(&self, client: &Client<C>) -> Result<Option<String>, Failure> {
        let id = self.cluster.id(Duration::ZERO).or_else(|| {
            self.cluster.prefer(&self.login);
            self.cluster.id(self.login.timeout)
        });

        let reason = match id {
            Some(id) if !self.is_foreign(client) => return Ok(id),
            Some(id) => {
                self.cluster.alert();
                format!(
                    "a broker's address has led to another Kafka cluster than {}; reconnecting through the listed brokers",
                    id.unwrap_or_default()
                )
            }
            None => "no listed Kafka broker has named its cluster yet".to_owned(),
        };
        Err(Failure::new(Certainty::NotAccepted, FailureClass::BrokerUnavailable, reason))
    }

    /// Completes when the client must be replaced, or has been closed. The checks ask for `topic`,
    /// which need not exist. Each holds the client for a second or two, and so may be the one that
    /// closes it.
    pub async fn outdated<T: Send + Sync + 'static, C: ClientContext + 'static>(
        self: &Arc<Self>,
        owner: Weak<T>,
        client: fn(&T) -> &Client<C>,
        topic: &str,
    ) {
        let mut ticks = tokio::time::interval(CHECK_TIMEOUT);
        ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        loop {
            ticks.tick().await;
            let watch = Arc::clone(self);
            let owner = owner.clone();
            let topic = topic.to_owned();
            let check = move || {
                owner.upgrade().is_none_or(|owner| watch.is_outdated(client(&owner), &topic))
            };
            if self.is_due() && on_thread(check).await.unwrap_or(false) {
                return;
            }
        }
    }

    fn is_due(&self) -> bool {
        let state = lock(&self.state);
        state.foreign_at.or(state.moved_at).is_some()
            || state.failing.is_some()
            || state.answered_at.is_none_or(|at| at.elapsed() >= CHECK_INTERVAL)
    }

    /// Checks the client, which blocks for a second or two, and returns whether it must be
    /// replaced.
    pub(crate) fn is_outdated<C: ClientContext>(&self, client: &Client<C>, topic: &str) -> bool {
        self.check(client, topic);
        let state = lock(&self.state);
        let (since, reason) = match (state.foreign_at, state.moved_at, state.failing) {
            (Some(at), ..) => (at, "it has reached another cluster"),
            (_, Some(at), _) => (at, "a broker has changed its address"),
            (.., Some((at, _))) => (at, "it cannot fetch metadata, although the cluster answers"),
            _ => return false,
        };
        let only_failing = state.failing.filter(|_| state.foreign_at.or(state.moved_at).is_none());
        let grace = if state.answered_at.is_some() { RECONNECT_GRACE } else { STARTUP_GRACE };
        drop(state);
        self.cluster.alert();

        // Only an answer that was requested after the problem began shows that a new client could
        // work. A client that is only failing also gets its grace period, counted while the
        // cluster answers.
        let reachable = self.cluster.reachable().filter(|series| series.asked_at >= since);
        let is_outdated = reachable.is_some_and(|series| match only_failing {
            Some((_, latest)) => latest >= since.max(series.since) + grace + self.jitter,
            None => since.elapsed() >= self.jitter,
        });
        if is_outdated {
            tracing::info!(topic, reason, "replacing a Kafka client");
        }
        is_outdated
    }

    fn check<C: ClientContext>(&self, client: &Client<C>, topic: &str) {
        let start = Instant::now();
        let metadata = self.metadata(client, topic, CHECK_TIMEOUT);
        let is_foreign = self.is_foreign(client);
        let now = Instant::now();
        let brokers = metadata.as_ref().map_or(&[][..], |found| found.brokers());

        let mut state = lock(&self.state);
        if brokers.is_empty() {
            // The request was sent, and may wait behind a fetch or a quota. librdkafka closes a
            // connection that stays silent.
            let is_slow =
                matches!(metadata, Err(KafkaError::MetadataFetch(Code::OperationTimedOut)));
            let first = state.failing.map_or(start, |(first, _)| first);
            state.failing = (!is_slow).then_some((first, now));
            return;
        }

        state.failing = None;
        for broker in brokers {
            let first_address =
                state.addresses.entry(broker.id()).or_insert_with(|| address(broker));
            if *first_address != address(broker) {
                state.moved_at.get_or_insert(now);
            }
        }

        let is_first = state.answered_at.replace(now).is_none();
        drop(state);
        if !is_foreign {
            self.cluster.advertise(brokers.iter().map(address).collect());
            if is_first {
                self.cluster.prefer(&self.login);
            }
        }
    }

    /// Asks a partition's leader for its cluster if the connection may be new, so that
    /// [`Self::is_foreign`] covers the acknowledgements so far. librdkafka writes to a new
    /// connection without asking.
    pub async fn confirm_leader<T: Send + Sync + 'static, C: ClientContext + 'static>(
        self: &Arc<Self>,
        owner: &Arc<T>,
        client: fn(&T) -> &Client<C>,
        topic: &str,
        partition: i32,
    ) {
        if self.is_confirmed(topic, &[partition]) {
            return;
        }
        let start = Instant::now();
        let _turn = self.confirming.lock().await;
        let watch = Arc::clone(self);
        let owner = Arc::clone(owner);
        let topic = topic.to_owned();
        let confirm = move || watch.confirm_leaders(client(&owner), &topic, &[partition], start);
        on_thread(confirm).await;
    }

    /// Asks the partitions' leaders for their cluster id, and blocks meanwhile. A leader that does
    /// not answer in time is trusted, because a quota can delay it indefinitely.
    pub fn confirm_leaders<C: ClientContext>(
        &self,
        client: &Client<C>,
        topic: &str,
        partitions: &[i32],
        start: Instant,
    ) {
        if self.is_confirmed(topic, partitions) {
            return;
        }

        let connections = || lock(&self.state).connections;
        let mut connections_before = connections();
        for _ in 0..LEADER_REQUESTS {
            let left = LEADER_TIMEOUT.saturating_sub(start.elapsed());
            if self.is_foreign(client) || self.is_confirmed(topic, partitions) || left.is_zero() {
                break;
            }
            connections_before = connections();
            if let Ok(found) = self.metadata(client, topic, left)
                && !self.is_foreign(client)
            {
                self.mark_confirmed(
                    topic,
                    led_by(&found, found.orig_broker_id()),
                    connections_before,
                    start,
                );
            }
        }

        if !self.is_confirmed(topic, partitions) {
            self.confirm_addresses(client, topic, partitions, start);
        }

        // Trust the leaders that have not answered.
        self.mark_confirmed(topic, partitions.iter().copied(), connections_before, start);
    }

    /// Asks each unconfirmed leader through a fresh client. The client's own Metadata requests
    /// never go to a broker that has been idle for a second longer than another, as it is after a
    /// slow acknowledgement.
    fn confirm_addresses<C: ClientContext>(
        &self,
        client: &Client<C>,
        topic: &str,
        partitions: &[i32],
        answered_at: Instant,
    ) {
        if self.is_foreign(client) {
            return;
        }

        let start = Instant::now();
        for (address, led) in self.leaders(topic).unwrap_or_default() {
            let wanted = Vec::from_iter(
                partitions.iter().copied().filter(|partition| led.contains(partition)),
            );
            let left = LEADER_TIMEOUT.saturating_sub(start.elapsed());
            if self.is_confirmed(topic, &wanted) || self.is_foreign(client) || left.is_zero() {
                continue;
            }

            let connections_before = lock(&self.state).connections;
            let ids = id_at(&self.login, &address, left).zip(cluster_id(client, Duration::ZERO));
            if ids.is_some_and(|(found, own)| found != own) {
                self.mark_foreign(&mut lock(&self.state));
            }
            self.mark_confirmed(topic, led.into_iter(), connections_before, answered_at);
        }
    }

    /// A topic's last known leaders. If the client has not fetched any yet, a fresh client does.
    fn leaders(&self, topic: &str) -> Option<Leaders> {
        let known = || lock(&self.state).leaders.get(topic).cloned();
        known().or_else(|| {
            let config = crate::client_config(&self.login);
            let context = Diagnostics::default();
            let fresh = self.login.create(&config, context, BaseConsumer::client).ok()?;
            self.metadata(fresh.client(), topic, LEADER_TIMEOUT).ok()?;
            let is_foreign = self.is_foreign(fresh.client());
            known().filter(|_| !is_foreign)
        })
    }

    fn metadata<C: ClientContext>(
        &self,
        client: &Client<C>,
        topic: &str,
        timeout: Duration,
    ) -> KafkaResult<Metadata> {
        let found = client.fetch_metadata(Some(topic), timeout)?;
        let leader =
            |broker| (address(broker), led_by(&found, MetadataBroker::id(broker)).collect());
        let leaders = found.brokers().iter().map(leader).collect();
        lock(&self.state).leaders.insert(topic.to_owned(), leaders);
        Ok(found)
    }

    /// Records a confirmation, unless the client has connected again since it counted
    /// `connections`.
    fn mark_confirmed(
        &self,
        topic: &str,
        partitions: impl Iterator<Item = i32>,
        connections: u64,
        answered_at: Instant,
    ) {
        let mut state = lock(&self.state);
        // A broker that has answered and then disconnected cannot be asked, and its address may
        // have changed hands since. That counts only while another cluster is known to be present,
        // or every unstable network would cause duplicates.
        let was_lost = state.disconnected_at.is_some_and(|at| at + LEADER_TIMEOUT >= answered_at);
        if was_lost && self.cluster.has_foreign_address() {
            state.foreign_at.get_or_insert_with(Instant::now);
        }
        if state.connections == connections {
            state.confirmed.entry(topic.to_owned()).or_default().extend(partitions);
        }
    }

    fn is_confirmed(&self, topic: &str, partitions: &[i32]) -> bool {
        let state = lock(&self.state);
        let confirmed = state.confirmed.get(topic);
        partitions.iter().all(|partition| confirmed.is_some_and(|all| all.contains(partition)))
    }
}

fn led_by(metadata: &Metadata, broker: i32) -> impl Iterator<Item = i32> {
    let all = metadata.topics().iter().flat_map(|topic| topic.partitions());
    all.filter(move |partition| partition.leader() == broker).map(|partition| partition.id())
}

/// Host names are case-insensitive.
fn address(broker: &MetadataBroker) -> String {
    match broker.host().trim_matches(['[', ']']).to_ascii_lowercase() {
        host if host.contains(':') => format!("[{host}]:{}", broker.port()),
        host => format!("{host}:{}", broker.port()),
    }
}
