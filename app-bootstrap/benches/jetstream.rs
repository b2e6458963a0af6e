//! Compares the relay's drain of a backlog into JetStream with a bare publisher.
//!
//! `cargo xtask bench jetstream` runs it and writes `target/bench/jetstream.json`. The bare
//! publisher sends the relay's own messages from memory, with the same limit on publishes in flight
//! and without keeping any order. Both rates come from the server's timestamps of the first and the
//! last message.
#![expect(clippy::unwrap_used, reason = "a failed step ends the benchmark")]

use async_nats::HeaderMap;
use futures_util::StreamExt as _;
use outbound_messaging_nats::jetstream::MAX_IN_FLIGHT;
use serde_json::json;
use testkit::service::jetstream::JetStreamApp;
use testkit::stream::StoredMessage;
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

const AGGREGATES: u32 = 1_000;
/// The distinct messages that the bare publisher cycles through, each time with a new id.
const SAMPLES: u32 = 1_000;

#[tokio::main]
async fn main() {
    let is_quick = std::env::args().any(|argument| argument == "--quick");
    let events = if is_quick { 20_000 } else { 200_000 };
    println!("| Replicas | Relay, events/s | Bare, messages/s | Ratio |\n|---|---|---|---|");

    let mut rows = Vec::new();
    for replicas in [1, 3] {
        let shop = JetStreamApp::ready(replicas).await;
        shop.append(1..=events, AGGREGATES).await;
        let relay = shop.app.serve();
        shop.wait_until_delivered().await;
        relay.stop().await;
        let drain = rate(&shop, events);

        shop.stream().call("PURGE", json!({"keep": SAMPLES}));
        let samples = shop.stream().messages();
        shop.stream().delete();
        shop.create_stream();
        publish(&shop, &samples, events).await;
        let bare = rate(&shop, events);

        let ratio = drain / bare;
        println!("| {replicas} | {drain:.0} | {bare:.0} | {ratio:.2} |");
        rows.push(json!({"replicas": replicas, "relay": drain, "bare": bare, "ratio": ratio}));
    }

    let folder = testkit::root().join("target/bench");
    std::fs::create_dir_all(&folder).unwrap();
    let report = json!({"optimized": !cfg!(debug_assertions), "events": events, "inFlight": MAX_IN_FLIGHT, "rows": rows});
    std::fs::write(folder.join("jetstream.json"), format!("{report:#}\n")).unwrap();
}

async fn publish(shop: &JetStreamApp, samples: &[StoredMessage], count: u32) {
    let client = async_nats::connect(shop.nats.urls()).await.unwrap();
    let requests = samples.iter().cycle().zip(0..count).map(|(sample, number)| {
        let mut headers = HeaderMap::new();
        for (name, value) in &sample.headers {
            headers.insert(name.as_str(), value.as_str());
        }
        headers.insert("Nats-Msg-Id", format!("{number:032}"));
        client.request_with_headers("shop.events", headers, sample.body.clone().into())
    });
    let mut responses = futures_util::stream::iter(requests).buffer_unordered(MAX_IN_FLIGHT);
    while let Some(response) = responses.next().await {
        response.unwrap();
    }
}

/// Messages per second. The stream must have stored exactly `expected`.
fn rate(shop: &JetStreamApp, expected: u32) -> f64 {
    let state = shop.stream().info()["state"].take();
    assert_eq!(state["messages"], expected);
    let time = |name: &str| OffsetDateTime::parse(state[name].as_str().unwrap(), &Rfc3339).unwrap();
    f64::from(expected) / (time("last_ts") - time("first_ts")).as_seconds_f64()
}
