//! The transport and the worker on real NATS servers.
#![expect(clippy::unwrap_used, reason = "a test fails by panicking")]

mod credentials;
mod jetstream;
mod transport;
mod worker;

use nats_core::definition::Consumer;
use nats_core::ports::{Incoming, Outgoing, Subscription};
use outbound_messaging_nats::{Connection, Settings};
use serde_json::json;
use server::Nats;
use std::time::{Duration, Instant};
use testkit::nats as server;

const TIMEOUT: Duration = Duration::from_secs(60);

/// Creates stream `S` for `s.*` with room for `limit` messages, and a consumer for each of `s.ask`
/// and `s.answer`.
async fn prepare(nats: &Nats, replicas: usize, limit: u64) -> Connection {
    let stream = json!({"name": "S", "subjects": ["s.*"], "max_msgs": limit, "discard": "new", "num_replicas": replicas});
    assert!(nats.answer("STREAM.CREATE.S", &stream)["error"].is_null());
    for name in ["ask", "answer"] {
        let config = json!({"durable_name": name, "filter_subject": format!("s.{name}"), "ack_policy": "explicit",
            "ack_wait": 2_000_000_000_u64});
        let created = nats.answer(
            &format!("CONSUMER.DURABLE.CREATE.S.{name}"),
            &json!({"stream_name": "S", "config": config}),
        );
        assert!(created["error"].is_null(), "{created}");
    }
    Connection::open(&Settings { servers: vec![nats.url()], ..Settings::default() }).await.unwrap()
}

fn consumer(name: &str) -> Consumer {
    Consumer { stream: "S".to_owned(), name: name.to_owned() }
}

/// A message for stream `S` whose id is its payload.
/// Two connected servers, with the JetStream domains `hub` and `leaf`.
fn hub_and_leaf(version: (&str, &str)) -> (Nats, Nats) {
    let [port] = testkit::ports::reserve::<1>();
    let listen = format!("leafnodes {{ listen: '127.0.0.1:{port}' }}");
    let hub = Nats::configured(version, &format!("jetstream {{ domain: hub }}\n{listen}"));
    let connect = format!("leafnodes {{ remotes: [{{ url: 'nats://127.0.0.1:{port}' }}] }}");
    let leaf = Nats::configured(version, &format!("jetstream {{ domain: leaf }}\n{connect}"));
    (hub, leaf)
}

/// Waits until the leaf knows of the hub's streams.
fn await_hub(leaf: &Nats, stream: &str) {
    // Until then, the response is a "no responders" status, which has headers.
    testkit::nats::until("the leaf reaches the hub", || {
        leaf.request(&format!("$JS.hub.API.STREAM.INFO.{stream}"), "")
            .filter(|response| response.headers.is_empty())
    });
}

fn message(subject: &str, payload: &str) -> Outgoing {
    Outgoing {
        subject: subject.to_owned(),
        payload: payload.to_owned(),
        message_id: payload.to_owned(),
        stream: Some("S".to_owned()),
    }
}

async fn receive_one(subscription: &mut dyn Subscription) -> Incoming {
    let deadline = Instant::now() + TIMEOUT;
    loop {
        if let Some(message) = subscription.next(1).await.unwrap_or_default().pop() {
            return message;
        }
        assert!(Instant::now() < deadline, "no message arrived");
    }
}

async fn eventually(condition: &str, mut holds: impl AsyncFnMut() -> bool) {
    testkit::wait::eventually(condition, async || holds().await.then_some(())).await;
}
