//! The transport of NATS operations must report each publish and request accurately, as successful,
//! refused or unknown. A consumer is drained up to a time once every message stored by then is
//! acknowledged.
//!
//! JetStream's error codes: 10077 is a message that was not stored, here by a full stream; 10060
//! another stream than the expected one; 10158 a message id that is still in progress.
//!
//! `prepare(nats, replicas, limit)` creates stream `S` for `s.*` with room for `limit` messages,
//! and the consumers `ask` and `answer`. A `message` has its payload as its id.

use crate::server::{Message, Nats, VERSIONS};
use crate::{
    TIMEOUT, await_hub, consumer, eventually, hub_and_leaf, message, prepare, receive_one,
};
use nats_core::ports::{Disposition, Outgoing, Published, Response, Source, Transport as _};
use outbound_messaging_nats::{Connection, Settings};
use serde_json::json;
use std::io::{BufReader, Write as _};
use std::net::TcpStream;
use std::time::Duration;
use testkit::stream::Stream;

/// The oldest supported server and the newest tested one, each as its version and its checksums.
const OLDEST: (&str, &str) = VERSIONS[0];
const NEWEST: (&str, &str) = VERSIONS[1];

async fn publish(connection: &Connection, message: Outgoing) -> Published {
    connection.publish(&[message]).await.remove(0)
}

#[track_caller]
fn assert_refused(outcome: &Published, reason: &str) {
    assert!(matches!(outcome, Published::Refused(text) if text.contains(reason)), "{outcome:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn stores_each_id_once_and_reports_refusals() {
    for (version, nodes) in [(OLDEST, 1), (NEWEST, 1), (OLDEST, 3), (NEWEST, 3)] {
        let nats = Nats::start(version, nodes);
        let connection = prepare(&nats, nodes, 1).await;
        let stored = async |payload| {
            publish(&connection, message("s.ask", payload)).await == Published::Acknowledged
        };
        // The first message fills the stream.
        eventually("the message is stored", async || stored("1").await).await;
        assert_refused(&publish(&connection, message("s.ask", "2")).await, "10077");
        assert!(stored("1").await, "a full stream recognizes a stored id");
        assert!(!stored("2").await, "{} on {nodes} nodes acknowledged a refused id", version.0);

        // These are refused too: a subject without a stream, and a message that is too large.
        assert_refused(&publish(&connection, message("other", "3")).await, "no stream captures");

        // Twice the server's default `max_payload`.
        let large = Outgoing { payload: "5".repeat(2 << 20), ..message("s.ask", "5") };
        assert_refused(&publish(&connection, large).await, "max payload");

        // Once there is room again, the refused id must not count as a duplicate.
        nats.answer("STREAM.PURGE.S", &json!({}));
        if (version, nodes) == (OLDEST, 3) {
            // This version blocks a refused id for the whole duplicate window.
            let blocked = publish(&connection, message("s.ask", "2")).await;
            assert!(
                matches!(&blocked, Published::Unknown(text) if text.contains("10158")),
                "{blocked:?}"
            );
            continue;
        }

        eventually("the refused message is stored", async || stored("2").await).await;
        assert_eq!(nats.answer("STREAM.INFO.S", &json!({}))["state"]["messages"], 1);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn another_streams_rejection_counts_only_if_no_acknowledgement_follows() {
    let (hub, leaf) = hub_and_leaf(NEWEST);
    Stream(&hub, "S").create("s.ask", json!({}));
    // This stream is nearer, so it usually responds first. It rejects what is meant for another.
    Stream(&leaf, "LOCAL").create("s.*", json!({}));
    await_hub(&leaf, "S");

    let domain = Some("hub".to_owned());
    let settings = Settings { servers: vec![leaf.url()], domain, ..Settings::default() };
    let connection = Connection::open(&settings).await.unwrap();

    let mut outcomes = Vec::new();
    for id in 1..=20 {
        outcomes.push(publish(&connection, message("s.ask", &id.to_string())).await);
    }

    // The first response from the leaf's stream leaves one outcome open.
    outcomes.retain(|outcome| *outcome != Published::Acknowledged);
    assert!(matches!(outcomes[..], [] | [Published::Unknown(_)]), "{outcomes:?}");
    assert_eq!(Stream(&hub, "S").info()["state"]["messages"], 20);

    // Only the leaf's stream captures this subject. The first attempt may again be left open.
    let elsewhere = || publish(&connection, message("s.answer", "21"));
    let outcome = match elsewhere().await {
        Published::Unknown(_) => elsewhere().await,
        outcome => outcome,
    };
    assert_refused(&outcome, "10060");
}

#[tokio::test(flavor = "multi_thread")]
async fn is_drained_only_when_earlier_messages_are_acknowledged() {
    for version in VERSIONS {
        let nats = Nats::start(version, 1);
        let (connection, answers) = (prepare(&nats, 1, 100).await, consumer("answer"));
        let drained = async |time_ms| connection.is_drained(&answers, time_ms).await.unwrap();
        connection.publish(&[message("s.ask", "0")]).await;
        assert!(drained(u64::MAX).await, "other subjects do not count");

        // An unacknowledged message counts from the millisecond in which it was stored.
        connection.publish(&[message("s.answer", "1")]).await;
        let mut subscription =
            connection.subscribe(&Source::Consumer(answers.clone())).await.unwrap();
        let first = receive_one(&mut *subscription).await;
        let stored_ms = first.stored_ms.unwrap();
        assert_eq!((first.subject.as_str(), &first.payload[..]), ("s.answer", &b"1"[..]));
        assert_eq!((drained(stored_ms - 1).await, drained(stored_ms).await), (true, false));

        // After a redelivery and an acknowledgement, only the later message is outstanding.
        subscription.settle(&[Disposition::Redeliver(Duration::from_millis(10))]).await.unwrap();
        assert_eq!(receive_one(&mut *subscription).await, first);
        connection.publish(&[message("s.answer", "2")]).await;
        subscription.settle(&[Disposition::Acknowledge]).await.unwrap();
        eventually("the first message is acknowledged", async || drained(stored_ms).await).await;
        assert!(!drained(u64::MAX).await);

        // Subscribing to a missing consumer fails with the command that creates it.
        let missing =
            connection.subscribe(&Source::Consumer(consumer("absent"))).await.err().unwrap();
        assert!(missing.to_string().contains("bundle provision --apply"), "{missing}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn delivers_core_messages_and_refuses_while_disconnected() {
    let nats = Nats::start(OLDEST, 1);
    let connection = prepare(&nats, 1, 100).await;
    let mut subscription = connection.subscribe(&Source::Core("core.*".to_owned())).await.unwrap();
    let core = Outgoing { stream: None, ..message("core.a", "1") };
    assert_eq!(publish(&connection, core.clone()).await, Published::Acknowledged);

    let received = receive_one(&mut *subscription).await;
    assert_eq!((received.subject.as_str(), received.stored_ms), ("core.a", None));
    drop(nats);
    eventually("the client notices", async || !connection.is_connected()).await;
    assert_refused(&publish(&connection, core).await, "not connected");
    assert!(connection.are_pulling(&[consumer("ask")]).await.is_err());
}

#[tokio::test(flavor = "multi_thread")]
async fn distinguishes_replies_from_silence_and_from_a_capturing_stream() {
    for version in VERSIONS {
        let nats = Nats::start(version, 1);
        let connection = prepare(&nats, 1, 100).await;
        let ask = async |subject, limit| connection.request(subject, b"1", limit).await;
        // Nothing subscribes to the subject yet.
        assert!(matches!(ask("rpc", TIMEOUT).await, Response::Refused(_)));

        // The stream's acknowledgement must not be taken for a reply.
        let captured = ask("s.rpc", TIMEOUT).await;
        assert!(
            matches!(&captured, Response::Unknown(text) if text.starts_with("stream S captures s.rpc")),
            "{captured:?}"
        );

        // A subscriber that does not reply may still have acted on the request.
        let _silent = connection.subscribe(&Source::Core("silent".to_owned())).await.unwrap();
        assert!(matches!(ask("silent", Duration::from_millis(100)).await, Response::Unknown(_)));

        // A real responder, whose reply resembles a stream's acknowledgement but has another field.
        let mut responder = BufReader::new(TcpStream::connect(("127.0.0.1", nats.port())).unwrap());
        responder.get_mut().write_all(b"CONNECT {\"verbose\":false}\r\nSUB rpc 1\r\n").unwrap();
        let reply = r#"{"stream":"video","seq":1,"codec":"av1"}"#;
        std::thread::spawn(move || {
            let inbox = Message::read(&mut responder).unwrap().reply.unwrap();
            write!(responder.get_mut(), "PUB {inbox} {}\r\n{reply}\r\n", reply.len()).unwrap();
            // Keep the connection open while the reply is delivered.
            Message::read(&mut responder)
        });

        eventually("the responder replies", async || {
            ask("rpc", TIMEOUT).await == Response::Received(reply.into())
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn connects_in_the_background_and_hides_credentials() {
    let nats = Nats::configured(NEWEST, "authorization { user: ops, password: hunter2 }");
    let settings = Settings {
        servers: vec![nats.url().replace("//", "//ops:hunter2@")],
        ..Settings::default()
    };
    let connection = Connection::open_in_background(&settings).await.unwrap();
    let subscribed = connection.subscribe(&Source::Core("core.*".to_owned())).await;
    assert!(subscribed.is_ok(), "a call waits for the first connection");
    eventually("the client connects", async || connection.is_connected()).await;
    assert!(!format!("{settings:?}{connection:?}").contains("hunter2"));
}

/// The user may not even use an inbox, as a publisher with the least privileges may not.
#[tokio::test(flavor = "multi_thread")]
async fn a_denied_core_publication_is_refused() {
    for (version, subscribe) in [(OLDEST, json!({"deny": [">"]})), (NEWEST, json!({}))] {
        let permissions = json!({"publish": {"allow": ["open"]}, "subscribe": subscribe});
        let users = json!([{"user": "ada", "password": "ada", "permissions": permissions}]);
        let nats = Nats::configured(version, &format!("authorization {{ users: {users} }}"));
        let servers = vec![nats.url().replace("//", "//ada:ada@")];
        let connection =
            Connection::open(&Settings { servers, ..Settings::default() }).await.unwrap();

        let core = |subject| Outgoing { stream: None, ..message(subject, "1") };
        // A denial arrives asynchronously, so repetition exposes a race with its neighbours.
        for _ in 0..50 {
            let outcomes = connection.publish(&[core("open"), core("closed"), core("open")]).await;
            assert_refused(&outcomes[1], "may not publish to closed");
            assert_eq!([&outcomes[0], &outcomes[2]], [&Published::Acknowledged; 2]);
        }

        let response = connection.request("closed", b"1", TIMEOUT).await;
        assert!(matches!(&response, Response::Refused(text) if text.contains("may not publish")));
    }
}
