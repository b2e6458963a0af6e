//! The relay delivers to a NATS JetStream stream in key order, without Kafka. Verification,
//! republishing and failed events work as they do for a topic.
//!
//! `JetStreamApp::ready(n)` has a NATS cluster of `n` servers. `shop.append(1..=9, k)` appends the
//! events `e-1` to `e-9`, spread over `k` aggregates. `shop.query` returns a command's JSON output.

use crate::EXIT_UNHEALTHY;
use crate::app::eventually;
use serde_json::json;
use std::process::Command;
use testkit::nats::Nats;
use testkit::postgres::execute;
use testkit::service::jetstream::{JetStreamApp, guide_block};
use testkit::stream::Stream;

const VERIFY: &str = "outbox verify --destination shop-events";

#[tokio::test(flavor = "multi_thread")]
async fn delivers_verifies_and_republishes() {
    let shop = JetStreamApp::ready(1).await;
    assert!(shop.app.run(&["preflight"]).contains("stream SHOP/shop.events"));
    shop.append(1..=300, 7).await;
    let relay = shop.app.serve_fast();
    shop.wait_until_delivered().await;
    assert_eq!(shop.assert_ordered(), 300);

    // The inbox helpers parse the body as an envelope, and the history has the stream sequence.
    let first = shop.stream().messages().swap_remove(0);
    let mut connection = shop.app.connect().await;
    let envelope = "SELECT envelope_bytes FROM countersign.outbox_event WHERE event_id = 'e-1'";
    let envelope = sqlx::query_scalar::<_, Vec<u8>>(envelope).fetch_one(&mut connection);
    assert_eq!(first.body, envelope.await.unwrap());
    assert_eq!(first.headers["contract-id"], "shop.order.placed");

    let history = shop.query("events show e-1").to_string();
    assert!(history.contains("\"offset\":1"), "{history}");

    // Purge the first 100 messages. The stream remembers their ids, but must not drop the
    // republished ones as duplicates.
    shop.stream().call("PURGE", json!({"seq": 101}));
    let report = shop.query(VERIFY);
    assert_eq!([&report["found"], &report["missing"]], [200, 100], "{report}");

    let id = report["reportId"].as_str().unwrap();
    shop.run_audited(&format!("events republish --report {id} --no-input"));
    eventually("the events are back", async || (shop.query(VERIFY)["found"] == 300).then_some(()))
        .await;
    assert_eq!(relay.stop().await, Some(0));
}

/// The stream keeps 40 of the 50 messages, so ten count as expired. A purge leaves it far below its
/// limits, so the other 40 count as missing.
#[tokio::test(flavor = "multi_thread")]
async fn a_size_limit_explains_lost_messages_only_in_a_full_stream() {
    let shop = JetStreamApp::ready(1).await;
    shop.stream().update(json!({"max_bytes": 1_u64 << 31, "max_msgs": 40}));
    shop.append(1..=50, 7).await;
    let _relay = shop.app.serve_fast();
    shop.wait_until_delivered().await;

    // Wait until the relay has recorded the stream's size limit.
    shop.wait_for("EXISTS (SELECT FROM countersign.outbox_cleanup_rule WHERE kind = 'SIZE')").await;
    assert_eq!(shop.query(VERIFY)["expired"], 10);

    shop.stream().call("PURGE", json!({}));
    shop.wait_for("(SELECT count(*) = 40 FROM countersign.outbox_discrepancy)").await;
    shop.stream().update(json!({"max_msgs": -1}));
    let report = shop.query(VERIFY);
    assert_eq!(report["missing"], 40);

    let id = report["reportId"].as_str().unwrap();
    shop.run_audited(&format!("events republish --report {id} --no-input"));
    crate::status::await_status_problems(&shop.app, &[]).await;
    assert_eq!(shop.query(VERIFY)["found"], 40);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_oversized_event_fails_alone_and_can_be_requeued() {
    let shop = JetStreamApp::ready(1).await;
    shop.append(1..=4, 2).await;

    // The odd events belong to `order-1`, so the oversized e-5 blocks e-7 and e-9.
    let large = "SELECT countersign.append('shop.order.placed', 'order-1', \
                 '{\"customer\": \"Ada\", ' || repeat(' ', 20000) || '\"total\": \"1\", \"lines\": []}', event_id => 'e-5')";
    execute(&shop.app.url, large).await;
    shop.append(6..=9, 2).await;
    shop.stream().update(json!({"max_msg_size": 10_000}));
    shop.app.edit("stream = ", "record-bytes = 10000\nstream = ");

    let _relay = shop.app.serve_fast();
    shop.wait_until_delivered().await;
    let failed = "(SELECT failure_class = 'RECORD_TOO_LARGE' FROM countersign.outbox_delivery WHERE state = 'EXHAUSTED')";
    shop.wait_for(failed).await;
    let mut delivered = shop.stream().event_ids();
    delivered.sort();
    assert_eq!(delivered, ["e-1", "e-2", "e-3", "e-4", "e-6", "e-8"]);

    shop.stream().update(json!({"max_msg_size": -1}));
    shop.run_audited("events requeue e-5");
    eventually("the aggregate continues in order", async || {
        (shop.stream().event_ids()[6..] == ["e-5", "e-7", "e-9"]).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn reports_a_missing_stream_and_resumes() {
    let shop = JetStreamApp::new(1).await;
    let fails_with = |command: &str, expected: &str| {
        let output = shop.app.output(&Vec::from_iter(command.split(' ')));
        let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        assert!(!output.status.success() && text.contains(expected), "{command}: {text}");
    };
    fails_with("contracts publish", "stream SHOP does not exist");
    fails_with("adopt status", "adoption needs Kafka");
    fails_with("cdc verify", "CDC needs Kafka");
    shop.app.run(&["contracts", "publish", "--offline"]);
    fails_with("preflight", "DESTINATION_MISSING");

    shop.append(1..=3, 1).await;
    let _relay = shop.app.serve_fast();
    eventually("status says how to create the stream", async || {
        let status = shop.query("status").to_string();
        (status.contains("nats stream add SHOP --subjects shop.events")).then_some(())
    })
    .await;

    shop.create_stream();
    shop.wait_until_delivered().await;
    assert_eq!(shop.assert_ordered(), 3);
}

#[tokio::test(flavor = "multi_thread")]
async fn names_a_missing_publish_permission_and_logs_it_once() {
    let mut shop = JetStreamApp::ready(1).await;
    // Restart the server with settings that deny the relay's subject.
    shop.nats.restart("no_auth_user: u\nauthorization { users: [{ user: u, password: p, permissions { publish { deny: 'shop.events' } } }] }");
    let denied = "the NATS user may not publish to shop.events. Add the subject";
    let preflight = shop.app.output(&["preflight"]);
    assert!(
        preflight.status.code() == Some(EXIT_UNHEALTHY)
            && String::from_utf8_lossy(&preflight.stdout).contains(denied),
        "{preflight:?}"
    );

    shop.append(1..=50, 50).await;
    let relay = shop.app.serve_fast();
    let problems = eventually("status names the permission", async || {
        Some(shop.query("status")["problems"].to_string()).filter(|text| text.contains(denied))
    })
    .await;
    assert!(!problems.contains("Kafka") && !problems.contains("partition"), "{problems}");
    assert_eq!(relay.log().matches("Permissions Violation").count(), 1);

    shop.nats.restart("");
    shop.wait_until_delivered().await;
}

/// NATS 2.14.5 gives a stream a new creation time if it is edited between two restarts.
#[tokio::test(flavor = "multi_thread")]
async fn expired_events_are_not_missing_after_the_creation_time_changes() {
    let mut shop = JetStreamApp::new(1).await;
    let version_and_checksum =
        ("2.14.5", "56bc40754c3f0c8ff2cde75d0742ee2a2fc765ec19242993b8f6166b9e47b1fa");
    let nats = Nats::start(version_and_checksum, 1);
    shop.app.edit(&shop.nats.url(), &nats.url());
    shop.nats = nats;
    let second_in_nanos = 1_000_000_000;
    shop.stream().create("shop.events", json!({"max_age": second_in_nanos}));
    shop.app.run(&["contracts", "publish"]);

    let relay = shop.app.serve_fast();
    shop.wait_for("EXISTS (SELECT FROM countersign.outbox_topic)").await;
    shop.append(1..=5, 5).await;
    shop.wait_until_delivered().await;
    relay.stop().await;
    eventually("the messages expire", async || {
        (shop.stream().info()["state"]["messages"] == 0).then_some(())
    })
    .await;

    shop.nats.restart("");
    shop.stream().update(json!({"description": "edited"}));
    shop.nats.restart("");

    let _relay = shop.app.serve_fast();
    // The creation time is the topic id, so the relay records a second topic.
    shop.wait_for("(SELECT count(*) = 2 FROM countersign.outbox_topic)").await;
    let report = shop.query(VERIFY);
    assert_eq!([&report["expired"], &report["missing"]], [5, 0], "{report}");
    assert!(!shop.query("status").to_string().contains("EVENTS_MISSING"));
}

/// The `nats` CLI is not installed, so its two commands are replaced by API requests for the same
/// stream and subject.
#[tokio::test(flavor = "multi_thread")]
async fn the_guides_five_commands_deliver_an_event() {
    let (shop, commands) = (JetStreamApp::new(1).await, guide_block("sh"));
    assert_eq!(commands.lines().count(), 5);

    let (mut relay, mut received) = (None, None);
    for line in commands.lines() {
        match Vec::from_iter(line.split(' '))[..] {
            ["nats", "stream", "add", name, "--subjects", subject, "--defaults"] => {
                Stream(&shop.nats, name).create(subject, json!({}));
            }
            ["nats", "subscribe", subject, "--all", "--count", "1"] => {
                let request = json!({"seq": 1, "next_by_subj": subject});
                eventually("the subject has a message", async || {
                    let response = shop.nats.answer("STREAM.MSG.GET.SHOP", &request);
                    response.get("message").map(drop)
                })
                .await;
                received = shop.stream().messages().pop();
            }
            ["countersign", "serve", "&"] => relay = Some(shop.app.serve()),
            ["countersign", ref arguments @ ..] => drop(shop.app.run(arguments)),
            _ => {
                let mut shell = Command::new("sh");
                shell.args(["-c", line]).current_dir(shop.app.path());
                let status = shell.env("DATABASE_URL", &shop.app.url).status();
                assert!(status.unwrap().success(), "{line}");
            }
        }
    }

    let envelope: serde_json::Value = serde_json::from_slice(&received.unwrap().body).unwrap();
    assert_eq!(envelope["payload"]["customer"], "Ada");
    assert_eq!(relay.unwrap().stop().await, Some(0));
}

mod soak {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn loses_and_reorders_nothing_when_the_leader_is_killed() {
        const EVENTS: u32 = 10_000;
        let mut shop = JetStreamApp::ready(3).await;
        shop.append(1..=EVENTS, 20).await;
        let relay = shop.app.serve_fast();
        let stored = |shop: &JetStreamApp| shop.stream().info()["state"]["messages"].as_u64();
        eventually("delivery has begun", async || stored(&shop).filter(|count| *count > 500)).await;
        shop.nats.kill_leader("STREAM.INFO.SHOP");

        // The fault hit a batch in flight.
        shop.wait_for(
            "EXISTS (SELECT FROM countersign.outbox_window WHERE failure_class IS NOT NULL)",
        )
        .await;

        shop.append(EVENTS + 1..=EVENTS + 500, 20).await;
        shop.wait_until_delivered().await;
        assert_eq!(shop.assert_ordered(), EVENTS as usize + 500);
        assert_eq!(shop.query(VERIFY)["found"], EVENTS + 500);

        // A new leader is not a new stream.
        shop.wait_for("(SELECT count(*) = 1 FROM countersign.outbox_topic)").await;
        assert_eq!(relay.stop().await, Some(0));
    }
}
