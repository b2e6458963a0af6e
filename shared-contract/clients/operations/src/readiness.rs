//! Checks that the streams and consumers that the operations need exist.

use application_core::nats::definition::{Consumer, Contract, Token};
use outbound_messaging_nats::{Connection, Presence};
use std::collections::{BTreeMap, BTreeSet};
use tokio::sync::Mutex;

/// The peers' consumers that one check looks up. A large group takes several checks.
const PEERS_PER_CHECK: usize = 16;

#[derive(Default)]
pub(crate) struct Resources(Mutex<State>);

#[derive(Default)]
struct State {
    /// Whether each peer's consumer still exists, once it has been seen.
    /// A peer may be listed before it is provisioned.
    seen: BTreeMap<Consumer, bool>,
    /// The position of the next peer's consumer to look up.
    position: usize,
    logged: Option<String>,
}

impl Resources {
    /// Whether the server is recent enough and nothing is missing. Each new problem is logged.
    pub(crate) async fn are_ready(
        &self,
        connection: &Connection,
        contract: &Contract,
        peers: &BTreeSet<String>,
    ) -> bool {
        let mut state = self.0.lock().await;
        let problem = state.check(connection, contract, peers).await.err();
        if let Some(problem) = problem.as_ref().filter(|_| problem != state.logged) {
            tracing::warn!(problem, "the NATS executor is not ready");
        }
        state.logged = problem;
        state.logged.is_none()
    }
}

impl State {
    async fn check(
        &mut self,
        connection: &Connection,
        contract: &Contract,
        peers: &BTreeSet<String>,
    ) -> Result<(), String> {
        connection.check_version()?;
        let results = result_consumers(contract);
        for consumer in &results {
            let presence = connection.presence(consumer).await;
            match presence.map_err(|cause| cause.to_string())? {
                Presence::Present => {}
                Presence::NoConsumer => return Err(missing_consumer(consumer)),
                Presence::NoStream => return Err(missing_stream(&consumer.stream)),
            }
        }

        // The user may lack the permission for the other lookups, so only a definite answer counts.
        let streams: BTreeSet<_> = contract
            .senders
            .values()
            .flat_map(|it| &it.stream)
            .map(|stream| &stream.name)
            .collect();

        for stream in streams {
            // The answer for any consumer name tells whether the stream exists.
            let any = Consumer { stream: stream.clone(), name: "countersign".to_owned() };
            if !results.iter().any(|consumer| consumer.stream == *stream)
                && matches!(connection.presence(&any).await, Ok(Presence::NoStream))
            {
                return Err(missing_stream(stream));
            }
        }

        let consumers = peer_consumers(contract, peers);
        self.seen.retain(|consumer, _| consumers.contains(consumer));
        let start = self.position % consumers.len().max(1);
        let next = consumers.iter().cycle().skip(start);
        for consumer in next.take(PEERS_PER_CHECK.min(consumers.len())) {
            self.position += 1;
            let Ok(presence) = connection.presence(consumer).await else {
                break;
            };
            let exists = presence == Presence::Present;
            if exists || self.seen.contains_key(consumer) {
                self.seen.insert(consumer.clone(), exists);
            }
        }

        match self.seen.iter().find(|(_, exists)| !**exists) {
            Some((consumer, _)) => Err(missing_consumer(consumer)),
            None => Ok(()),
        }
    }
}

fn result_consumers(contract: &Contract) -> BTreeSet<&Consumer> {
    let interactions = contract.interactions.values();
    interactions
        .filter(|interaction| interaction.delivery.durable)
        .flat_map(|interaction| &interaction.results)
        .flat_map(|results| {
            let cancellation = results.cancellation.as_ref().map(|it| &it.result);
            cancellation.into_iter().chain([&results.receiver])
        })
        .flat_map(|receiver| &receiver.consumer)
        .collect()
}

/// The request consumers of the groups' members, and of the peers that a token type lists.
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
        let peers =
            listed.flatten().chain(peers).filter(|peer| domain_core::subject::is_token(peer));
        consumers.extend(peers.map(|peer| consumer.of(&filter.replace('*', peer))));
    }
    consumers
}

fn missing_stream(stream: &str) -> String {
    format!("stream {stream} does not exist; run `countersign bundle provision --apply`")
}

fn missing_consumer(Consumer { stream, name }: &Consumer) -> String {
    format!(
        "consumer {name} of stream {stream} does not exist; run `countersign bundle provision --apply`"
    )
}
