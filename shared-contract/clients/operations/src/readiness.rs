//! Checks that the streams and consumers that the operations need exist, and that the streams
//! capture the operations' subjects.
//!
//! An operation sends requests to *peers* over NATS, and reads their results. Each peer reads its
//! requests through a JetStream consumer of its own, and the executor has result consumers.
//!
//! The `Contract` describes this traffic. Its *interactions* are the kinds of operation, its
//! *senders* publish, and its *receivers* read. An `Address` is a channel's subject template, such
//! as `crew.{peer}.ask`, in which each parameter has a *domain* of allowed values.

use application_core::Cause;
use application_core::store::StoreError;
use nats_core::definition::{Address, Consumer, Contract, Receiver, Token};
use nats_core::subject::Pattern;
use outbound_messaging_nats::{Connection, Presence};
use std::collections::{BTreeMap, BTreeSet};
use tokio::sync::Mutex;

/// The peers' consumers that one check looks up. A large group takes several checks.
const PEERS_PER_CHECK: usize = 16;

/// Why an executor is not ready.
#[doc(hidden)]
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum NotReady {
    #[error("not connected to NATS")]
    Disconnected,
    #[error(
        "the operation store is unreadable; run `countersign migrate`, and grant countersign_executor to the \
         store's user"
    )]
    Store(#[source] StoreError),
    #[error("{0}")]
    ServerVersion(String),
    #[error("{0}")]
    JetStream(Cause),
    #[error("stream {0} does not exist; run `countersign bundle provision --apply`")]
    NoStream(String),
    #[error(
        "consumer {} of stream {} does not exist; run `countersign bundle provision --apply`",
        .0.name,
        .0.stream
    )]
    NoConsumer(Consumer),
    #[error(
        "stream {stream} does not capture {subject}; add {filter} to its subjects. \
         `countersign bundle provision --plan` shows the expected ones"
    )]
    NoSubject { stream: String, subject: String, filter: String },
}

/// Checks the JetStream resources, and remembers what earlier checks found.
#[derive(Default)]
pub(crate) struct Resources(Mutex<State>);

#[derive(Default)]
struct State {
    /// Whether each peer's consumer still exists, once it has been seen.
    /// A peer may be listed before it is provisioned.
    known_consumers: BTreeMap<Consumer, bool>,
    /// The position of the next peer's consumer to look up.
    position: usize,
    /// The problem that the last check found, so that it is not logged again.
    logged: Option<String>,
}

/// The channels that one stream must hold.
#[derive(Default)]
struct Channels<'c> {
    /// The stream must acknowledge these publications itself.
    acknowledged: Vec<&'c Address>,
    /// A consumer reads these, so the stream may also copy them from another one.
    consumed: Vec<&'c Address>,
}

impl Resources {
    /// Checks that the server is recent enough and nothing is missing. Each new problem is logged.
    pub(crate) async fn check(
        &self,
        connection: &Connection,
        contract: &Contract,
        peers: &BTreeSet<String>,
    ) -> Result<(), NotReady> {
        let mut state = self.0.lock().await;
        let checked = state.check(connection, contract, peers).await;

        let problem = checked.as_ref().err().map(ToString::to_string);
        if let Some(problem) = problem.as_ref().filter(|_| problem != state.logged) {
            tracing::warn!(problem, "the NATS executor is not ready");
        }
        state.logged = problem;
        checked
    }
}

impl State {
    async fn check(
        &mut self,
        connection: &Connection,
        contract: &Contract,
        peers: &BTreeSet<String>,
    ) -> Result<(), NotReady> {
        connection.check_version().map_err(NotReady::ServerVersion)?;
        let result_consumers: BTreeSet<_> =
            result_receivers(contract).flat_map(|receiver| &receiver.consumer).collect();
        check_result_consumers(connection, &result_consumers).await?;
        check_sender_streams(connection, contract, &result_consumers).await?;
        check_subjects(connection, contract).await?;
        self.check_peer_consumers(connection, &peer_consumers(contract, peers)).await
    }

    /// Looks up the next few consumers in rotation. Fails if one that existed has disappeared.
    async fn check_peer_consumers(
        &mut self,
        connection: &Connection,
        consumers: &BTreeSet<Consumer>,
    ) -> Result<(), NotReady> {
        self.known_consumers.retain(|consumer, _| consumers.contains(consumer));
        let start = self.position % consumers.len().max(1);
        let next = consumers.iter().cycle().skip(start);
        for consumer in next.take(PEERS_PER_CHECK.min(consumers.len())) {
            self.position += 1;
            // A failed lookup proves nothing, so the earlier results stand.
            let Ok(presence) = connection.presence(consumer).await else {
                break;
            };
            let exists = presence == Presence::Present;
            if exists || self.known_consumers.contains_key(consumer) {
                self.known_consumers.insert(consumer.clone(), exists);
            }
        }

        match self.known_consumers.iter().find(|(_, exists)| !**exists) {
            Some((consumer, _)) => Err(NotReady::NoConsumer(consumer.clone())),
            None => Ok(()),
        }
    }
}

/// Fails unless every result consumer is confirmed to exist.
async fn check_result_consumers(
    connection: &Connection,
    result_consumers: &BTreeSet<&Consumer>,
) -> Result<(), NotReady> {
    for consumer in result_consumers {
        let presence = connection.presence(consumer).await;
        match presence.map_err(NotReady::JetStream)? {
            Presence::Present => {}
            Presence::NoConsumer => return Err(NotReady::NoConsumer((*consumer).clone())),
            Presence::NoStream => return Err(NotReady::NoStream(consumer.stream.clone())),
        }
    }
    Ok(())
}

/// Fails if a stream that the executor publishes to is known to be missing. The user may lack the
/// permission for this lookup, so only a definite answer counts.
async fn check_sender_streams(
    connection: &Connection,
    contract: &Contract,
    result_consumers: &BTreeSet<&Consumer>,
) -> Result<(), NotReady> {
    let streams: BTreeSet<_> = contract
        .senders
        .values()
        .flat_map(|sender| &sender.stream)
        .map(|stream| &stream.name)
        .collect();

    for stream in streams {
        let is_confirmed = result_consumers.iter().any(|consumer| consumer.stream == *stream);
        // The answer for any consumer name tells whether the stream exists.
        let probe = Consumer { stream: stream.clone(), name: "countersign".to_owned() };
        if !is_confirmed && matches!(connection.presence(&probe).await, Ok(Presence::NoStream)) {
            return Err(NotReady::NoStream(stream.clone()));
        }
    }
    Ok(())
}

/// Fails if a stream is known not to capture a subject that an operation can use.
async fn check_subjects(connection: &Connection, contract: &Contract) -> Result<(), NotReady> {
    for (stream, channels) in channels_by_stream(contract) {
        let Some(capture) = connection.capture(stream).await else {
            continue;
        };

        // A stream that copies from other streams need not list the consumed subjects itself.
        let consumed = channels.consumed.iter().filter(|_| !capture.copies);
        for address in channels.acknowledged.iter().chain(consumed) {
            if let Some(subject) = missed_subject(address, &capture.subjects) {
                let stream = stream.to_owned();
                return Err(NotReady::NoSubject { stream, subject, filter: address.filter() });
            }
        }
    }
    Ok(())
}

fn channels_by_stream(contract: &Contract) -> BTreeMap<&str, Channels<'_>> {
    let mut streams: BTreeMap<&str, Channels<'_>> = BTreeMap::new();
    for sender in contract.senders.values() {
        if let Some(stream) = &sender.stream {
            streams.entry(&stream.name).or_default().acknowledged.push(&sender.address);
        }
    }

    for receiver in result_receivers(contract) {
        if let Some(consumer) = &receiver.consumer {
            streams.entry(&consumer.stream).or_default().consumed.push(&receiver.address);
        }
    }

    // Peers may read from a stream even if the request is published with Core NATS.
    for interaction in contract.interactions.values() {
        if let (Some(request), Some(consumer)) = (&interaction.request, &interaction.peer_consumer)
        {
            streams.entry(&consumer.stream).or_default().consumed.push(&request.address);
        }
    }
    streams
}

/// A subject of the channel that matches none of a stream's subjects.
fn missed_subject(address: &Address, subjects: &[String]) -> Option<String> {
    let mut domains = BTreeMap::new();
    let mut template = Vec::new();
    for token in &address.0 {
        match token {
            Token::Literal(text) => template.push(text.clone()),
            Token::Parameter(name, domain) => {
                template.push(format!("{{{name}}}"));
                domains.insert(name.as_str(), domain);
            }
        }
    }

    let pattern = Pattern::parse(&template.join("."), |name| domains.get(name).copied().cloned());
    pattern.ok()?.missed_by(subjects)
}

/// The receivers of the results and cancellation results of durable interactions.
fn result_receivers(contract: &Contract) -> impl Iterator<Item = &Receiver> {
    let interactions = contract.interactions.values();
    interactions
        .filter(|interaction| interaction.delivery.durable)
        .flat_map(|interaction| &interaction.results)
        .flat_map(|results| {
            let cancellation =
                results.cancellation.as_ref().map(|cancellation| &cancellation.result);
            cancellation.into_iter().chain([&results.receiver])
        })
}

/// The request consumers of the configured `peers`, and of the peers that the contract lists as
/// the values of a subject parameter.
fn peer_consumers(contract: &Contract, peers: &BTreeSet<String>) -> BTreeSet<Consumer> {
    let mut consumers = BTreeSet::new();
    for interaction in contract.interactions.values() {
        let (Some(request), Some(consumer)) = (&interaction.request, &interaction.peer_consumer)
        else {
            continue;
        };

        let listed = request.address.0.iter().filter_map(|token| match token {
            Token::Parameter(_, domain) => domain.listed(),
            Token::Literal(_) => None,
        });
        let filter = request.address.filter();
        let peers = listed.flatten().chain(peers).filter(|peer| nats_core::subject::is_token(peer));
        // The filter has `*` for each parameter. `of` names the consumer of one peer's subject.
        consumers.extend(peers.map(|peer| consumer.of(&filter.replace('*', peer))));
    }
    consumers
}
