//! Finds out which cluster a list of brokers leads to, independently of the clients that use it.
//!
//! A running client follows whichever brokers answer it, so only a fresh one can tell. One thread
//! per list asks through such a client: rarely while all is well, and every two seconds while any
//! client fails. *Listed* addresses are the configured bootstrap servers, and *advertised* ones
//! come from the cluster's metadata. A *login* is one client's `Connection`, whose credentials the
//! thread borrows.
//!
//! Invariant: only the listed addresses establish or change the cluster id, and they change it only
//! if no advertised address still answers with the old one.

use crate::connection::Connection;
use crate::ffi::cluster_id;
use crate::probe::Diagnostics;
use rdkafka::consumer::{BaseConsumer, Consumer as _};
use rdkafka::error::{KafkaError, KafkaResult};
use rdkafka::types::RDKafkaErrorCode as Code;
use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError, Weak};
use std::time::{Duration, Instant};

const HEALTHY_INTERVAL: Duration = Duration::from_mins(1);
const FAILING_INTERVAL: Duration = Duration::from_secs(2);
/// The interval while a connected client waits for the first answer.
const AWAITED_INTERVAL: Duration = Duration::from_millis(250);
/// How long a client counts as failing after it has reported a failure.
/// It may be blocked in a request meanwhile.
const ALERT_DURATION: Duration = Duration::from_secs(15);
/// How long another cluster is assumed to be at a broker's address after a client has found it.
const FOREIGN_PRESENCE: Duration = Duration::from_secs(30);
/// How long a watch outlives its last client, so that a replacement finds it.
const LINGER: Duration = Duration::from_mins(2);
/// How long the fresh client waits for metadata before its errors are read.
const POLL: Duration = Duration::from_millis(100);

/// The watch of each bootstrap list.
static WATCHES: Mutex<BTreeMap<Vec<String>, Arc<ClusterWatch>>> = Mutex::new(BTreeMap::new());

#[derive(Debug)]
pub(crate) struct ClusterWatch {
    listed: Vec<String>,
    state: Mutex<State>,
    changed: Condvar,
}

/// A cluster's id; `None` for a service that reports none.
pub(crate) type ClusterId = Option<String>;

/// An unbroken series of answers from the cluster.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Reachable {
    pub(crate) since: Instant,
    /// When the latest answer was asked for.
    pub(crate) asked_at: Instant,
}

#[derive(Debug, Default)]
struct State {
    /// `None` until the listed addresses have answered once.
    id: Option<ClusterId>,
    /// `None` unless the latest probe got an answer.
    reachable: Option<Reachable>,
    /// The addresses through which the cluster answered last.
    verified: Vec<String>,
    /// The brokers that the cluster has named to a client. The first is tried next.
    advertised: VecDeque<String>,
    /// The clients' logins. The first is used next.
    logins: VecDeque<Weak<Connection>>,
    /// When a client last reported a failure.
    alerted_at: Option<Instant>,
    /// Whether a caller is blocked until the first answer.
    is_awaited: bool,
    /// When a client last reached another cluster.
    foreign_at: Option<Instant>,
}

/// The result of a successful probe.
struct Answer {
    id: ClusterId,
    /// The addresses that the answering client started from.
    through: Vec<String>,
    /// Closed only after the answer is published.
    _client: Arc<BaseConsumer<Diagnostics>>,
}

impl State {
    fn is_failing(&self) -> bool {
        self.reachable.is_none() || self.alerted_at.is_some_and(|at| at.elapsed() < ALERT_DURATION)
    }

    fn interval(&self) -> Duration {
        if self.is_awaited && self.id.is_none() {
            AWAITED_INTERVAL
        } else if self.is_failing() {
            FAILING_INTERVAL
        } else {
            HEALTHY_INTERVAL
        }
    }
}

impl ClusterWatch {
    /// The watch of these brokers, which may use the login until it is dropped.
    pub(crate) fn of(login: &Arc<Connection>) -> KafkaResult<Arc<Self>> {
        let mut watches = lock(&WATCHES);
        if !watches.contains_key(&login.brokers) {
            let watch = Arc::new(Self {
                listed: login.brokers.clone(),
                state: Mutex::new(State { verified: login.brokers.clone(), ..State::default() }),
                changed: Condvar::new(),
            });
            let running = Arc::clone(&watch);
            std::thread::Builder::new()
                .name("kafka-cluster".to_owned())
                .spawn(move || running.run())
                .map_err(|error| KafkaError::ClientCreation(error.to_string()))?;
            watches.insert(login.brokers.clone(), watch);
        }

        let watch = Arc::clone(&watches[&login.brokers]);
        lock(&watch.state).logins.push_back(Arc::downgrade(login));
        Ok(watch)
    }

    /// The addresses that a new client starts from. Advertised ones may be stale after a failure.
    pub(crate) fn bootstrap(listed: &[String]) -> Vec<String> {
        let Some(watch) = lock(&WATCHES).get(listed).cloned() else {
            return listed.to_vec();
        };
        let state = lock(&watch.state);
        let advertised = state
            .advertised
            .iter()
            .filter(|address| !state.is_failing() && !state.verified.contains(address));
        state.verified.iter().chain(advertised).cloned().collect()
    }

    /// Waits for the first answer of the listed addresses.
    pub(crate) fn id(&self, within: Duration) -> Option<ClusterId> {
        let mut state = lock(&self.state);
        if state.id.is_none() && !within.is_zero() {
            state.is_awaited = true;
            self.changed.notify_all();
            let answered =
                self.changed.wait_timeout_while(state, within, |state| state.id.is_none());
            state = answered.unwrap_or_else(PoisonError::into_inner).0;
        }
        state.id.clone()
    }

    pub(crate) fn reachable(&self) -> Option<Reachable> {
        lock(&self.state).reachable
    }

    /// Records that a client is failing, which shortens the probe interval.
    pub(crate) fn alert(&self) {
        lock(&self.state).alerted_at = Some(Instant::now());
        self.changed.notify_all();
    }

    /// Records that a client has reached another cluster at a broker's address.
    pub(crate) fn report_foreign(&self) {
        lock(&self.state).foreign_at = Some(Instant::now());
    }

    /// Whether any client has recently reached another cluster.
    pub(crate) fn has_foreign_address(&self) -> bool {
        lock(&self.state).foreign_at.is_some_and(|at| at.elapsed() < FOREIGN_PRESENCE)
    }

    /// Makes the next probe use this login, because the brokers have just accepted it.
    pub(crate) fn prefer(&self, login: &Arc<Connection>) {
        let (logins, login) = (&mut lock(&self.state).logins, Arc::downgrade(login));
        logins.retain(|other| !other.ptr_eq(&login));
        logins.push_front(login);
    }

    /// Replaces the advertised addresses. Those that remain keep their order in the rotation.
    pub(crate) fn advertise(&self, mut addresses: Vec<String>) {
        let known = &mut lock(&self.state).advertised;
        known.retain(|address| addresses.contains(address));
        addresses.retain(|address| !known.contains(address));
        known.extend(addresses);
    }

    /// Probes the cluster until no client has used this watch for two minutes.
    fn run(&self) {
        let mut used_at = Instant::now();
        loop {
            let asked_at = Instant::now();
            // The lock keeps a new client from joining a watch that is about to end.
            let mut watches = lock(&WATCHES);
            let login = self.login();
            if login.is_none() && used_at.elapsed() > LINGER {
                watches.remove(&self.listed);
                return;
            }
            drop(watches);

            if let Some(login) = login {
                used_at = asked_at;
                self.publish(self.find_cluster(&login).as_ref(), &login, asked_at);
            }

            // Wait for the next round. A notification can shorten the interval.
            let mut state = lock(&self.state);
            while let Some(left) = state.interval().checked_sub(asked_at.elapsed()) {
                state = self
                    .changed
                    .wait_timeout(state, left)
                    .unwrap_or_else(PoisonError::into_inner)
                    .0;
            }
            state.is_awaited = false;
        }
    }

    /// Forgets the logins of dropped clients, and returns the first that remains.
    fn login(&self) -> Option<Arc<Connection>> {
        let logins = &mut lock(&self.state).logins;
        logins.retain(|login| login.strong_count() > 0);
        logins.iter().find_map(Weak::upgrade)
    }

    /// Asks the listed addresses. If they do not lead to the known cluster, asks advertised ones.
    fn find_cluster(&self, login: &Connection) -> Option<Answer> {
        let listed = probe_addresses(login, &self.listed);
        let (known, advertised) = {
            let state = lock(&self.state);
            (state.id.clone(), state.advertised.clone())
        };
        let is_same_cluster = |answer: &Answer| known.as_ref() == Some(&answer.id);
        if known.is_none() || listed.as_ref().is_some_and(is_same_cluster) {
            return listed;
        }

        // During an outage, try one address per round.
        // Before accepting another cluster's id, try them all.
        let tries = if listed.is_some() { advertised.len() } else { 1 };
        let mut addresses = advertised.into_iter().take(tries);
        addresses
            .find_map(|address| probe_addresses(login, &[address]).filter(is_same_cluster))
            .or(listed)
    }

    /// Stores the result of a probe, and wakes the callers that wait for an answer.
    fn publish(&self, answer: Option<&Answer>, login: &Arc<Connection>, asked_at: Instant) {
        let mut state = lock(&self.state);
        let Some(Answer { id, through, .. }) = answer else {
            state.reachable = None;
            // The address or the login may be at fault, so rotate both for the next round.
            let tried = state.advertised.pop_front();
            state.advertised.extend(tried);
            let tried = state.logins.pop_front_if(|first| first.as_ptr() == Arc::as_ptr(login));
            state.logins.extend(tried);
            return;
        };

        let previous_id = state.id.replace(id.clone());
        if previous_id.is_some_and(|previous| previous != *id) {
            // These addresses belong to the previous cluster.
            state.advertised.clear();
        }
        if state.verified == self.listed && *through != self.listed {
            tracing::info!(
                cluster = id,
                broker = through.concat(),
                "the listed Kafka brokers do not lead to the cluster; connecting through an advertised broker"
            );
        }

        state.verified.clone_from(through);
        let since = state.reachable.map_or_else(Instant::now, |series| series.since);
        state.reachable = Some(Reachable { since, asked_at });
        self.changed.notify_all();
    }
}

/// The cluster that a fresh client finds at an address; `None` if none is named in time.
pub(crate) fn id_at(login: &Connection, address: &str, within: Duration) -> Option<String> {
    probe_within(login, &[address.to_owned()], within)?.id
}

fn probe_addresses(login: &Connection, addresses: &[String]) -> Option<Answer> {
    probe_within(login, addresses, login.timeout)
}

/// Connects to each address about once, and returns the first answer. It only waits for the
/// metadata that a new client fetches by itself, because an explicit request could go to an
/// advertised address instead of one of `addresses`.
fn probe_within(login: &Connection, addresses: &[String], limit: Duration) -> Option<Answer> {
    let mut config = crate::client_config(login);
    config.set("reconnect.backoff.ms", "500");

    let client =
        login.create_at(addresses, &config, Diagnostics::default(), BaseConsumer::client).ok()?;

    let start = Instant::now();
    while start.elapsed() < limit {
        let asked_at = Instant::now();
        let id = cluster_id(client.client(), POLL);
        // `cluster_id` waits for all of `POLL` unless metadata has arrived, so an early return
        // without an id means that the service reports none.
        let has_metadata = id.is_some() || asked_at.elapsed() < POLL / 2;
        if has_metadata {
            return Some(Answer { id, through: addresses.to_vec(), _client: client });
        }

        let mut errors = std::iter::from_fn(|| client.poll(Duration::from_millis(1))?.err());
        if errors.any(|error| {
            matches!(error.rdkafka_error_code(), Some(Code::AllBrokersDown | Code::Authentication))
        }) {
            break;
        }
    }
    None
}

pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
