//! An operator can diagnose and resolve failed events through the local CLI, the remote CLI or the
//! HTTP API, and each writes the same audit row. `developer` is the operator whose token a
//! development relay prints.
//!
//! `TROUBLE` is the code that reports failed events.

use crate::EXIT_REJECTED;
use crate::app::{PARTITIONS, Serving, TestApp, eventually};
use serde_json::{Value, json};
use sqlx::Row as _;
use std::io::{Read as _, Write as _};
use std::net::TcpStream;

/// A test application with the operator API enabled.
pub(crate) async fn app() -> TestApp {
    let app = TestApp::ready().await;
    app.edit("[kafka]", "[operators]\nlisten = \"127.0.0.1:0\"\n\n[kafka]");
    app
}

/// The environment variables with the URL and token of a relay's operator API.
pub(crate) async fn operator_api(relay: &Serving) -> [(String, String); 2] {
    let line = eventually("it prints a token", async || {
        let log = relay.log();
        log.lines().find(|line| line.starts_with("COUNTERSIGN_SERVER=")).map(str::to_owned)
    });
    let line = line.await;
    let pairs: Vec<_> = line.split(' ').map(|pair| pair.split_once('=').unwrap()).collect();
    [pairs[0], pairs[1]].map(|(name, value)| (name.to_owned(), value.to_owned()))
}

/// Runs a command through the operator API, and returns its output.
fn run_remote(app: &TestApp, api: &[(String, String)], arguments: &[&str]) -> String {
    let output = app.command(arguments).envs(api.iter().cloned()).output().unwrap();
    let printed = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{arguments:?}: {printed}");
    String::from_utf8(output.stdout).unwrap()
}

/// Kafka's default `max.message.bytes`.
const DEFAULT_SIZE_LIMIT: u32 = 1_048_588;

/// Limits the topic's records to 8,192 bytes. A second destination keeps the client's own limit
/// high, so that the rejection comes from the broker.
async fn use_small_topic(app: &TestApp) {
    app.create_topic(&format!("{}-large", app.topic), PARTITIONS).await;

    let limited = format!("topic = \"{}\"", app.topic);
    let large = format!(
        "{limited}\nrecord-bytes = 8192\n[destinations.large]\ntopic = \"{}-large\"",
        app.topic
    );
    app.edit(&limited, &large);
    set_size_limit(app, 8_192).await;
}

async fn set_size_limit(app: &TestApp, bytes: u32) {
    let limit = ("max.message.bytes", &*bytes.to_string());
    app.kafka().configure(&[limit]).await;
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Size {
    Small,
    /// Exceeds the topic's size limit.
    TooLarge,
}

/// Appends one event and returns its id.
async fn append(app: &TestApp, aggregate: &str, size: Size) -> String {
    let append = "SELECT countersign.append('shop.order.placed', $1, json_build_object('customer', \
                  (SELECT string_agg(md5(number::text), '') FROM generate_series(1, $2) number), \
                  'total', '1', 'lines', '[]'::json)::text)";
    // The customer's name is made of hashes, each with 32 hex digits that compress poorly.
    let hashes = if size == Size::TooLarge { 1_500 } else { 1 };
    let row =
        sqlx::query(append).bind(aggregate).bind(hashes).fetch_one(&mut app.connect().await).await;
    row.unwrap().get(0)
}

#[tokio::test(flavor = "multi_thread")]
async fn diagnoses_and_resolves_oversized_events() {
    let app = app().await;
    use_small_topic(&app).await;

    let relay = app.serve();
    let api = operator_api(&relay).await;
    let mut event_ids = Vec::new();
    for size in [Size::Small, Size::TooLarge, Size::Small, Size::TooLarge, Size::Small] {
        event_ids.push(append(&app, "order-1", size).await);
    }

    // These are the two oversized events. Eight other aggregates get one event each.
    let (first, second) = (event_ids[1].clone(), event_ids[3].clone());
    app.append(2..10).await;
    assert_eq!(app.records(9).await.len(), 9, "other aggregates are delivered");

    // The log, `describe` and the lists report the failed event and those parked behind it.
    relay.logged(&format!("event {first} failed (EXHAUSTED)")).await;
    eventually("the process reports the failed event", async || {
        let described = &app.described()[0];
        let reported = described["reasons"].to_string().contains("TROUBLE");
        (described["inTrouble"] == 1 && reported).then_some(())
    })
    .await;

    let listed = eventually("three events are parked", async || {
        let listed = run_remote(&app, &api, &["events", "list"]);
        listed.contains("  3 parked").then_some(listed)
    });
    let listed = listed.await;
    assert!(listed.starts_with(&first) && listed.contains("RECORD_TOO_LARGE"), "{listed}");

    let aggregates = run_remote(&app, &api, &["aggregates", "list"]);
    assert!(
        aggregates
            .starts_with("order order-1  blocked behind a failed event (EXHAUSTED)  3 parked"),
        "{aggregates}"
    );

    let details = run_remote(&app, &api, &["events", "show", &first]);
    assert!(details.contains(&format!("countersign events requeue {first}")), "{details}");
    assert!(details.contains("Message size too large"), "{details}");

    let behind = run_remote(&app, &api, &["events", "show", &event_ids[2]]);
    assert!(behind.contains(&format!("countersign events show {first} --server http")), "{behind}");
    let audit_flags = ["--reference", "INC-1", "--reason", "who is it about"];
    let payload =
        run_remote(&app, &api, &[&["events", "payload", &first][..], &audit_flags].concat());
    assert!(payload.starts_with("{\"customer\""), "{payload}");

    let details = run_remote(&app, &api, &["events", "show", &first]);
    assert!(
        details.contains("Read payload (read_payload) by developer: who is it about (INC-1)"),
        "{details}"
    );

    // Skip the first with an approval, and requeue the second after raising the topic's limit.
    let skip_flags = ["--reference", "INC-1", "--reason", "nobody needs it"];
    let skip = [&["events", "skip", &first, "--approval", "CHG-1"][..], &skip_flags].concat();
    let refused = app.output(&[&["events", "skip", &first][..], &skip_flags].concat());
    assert_eq!(refused.status.code(), Some(EXIT_REJECTED));
    assert!(String::from_utf8_lossy(&refused.stderr).contains("NO_APPROVAL"));

    run_remote(&app, &api, &skip);
    relay.logged(&format!("event {second} failed (EXHAUSTED)")).await;
    set_size_limit(&app, DEFAULT_SIZE_LIMIT).await;
    run_remote(&app, &api, &[&["events", "requeue", &second][..], &skip_flags].concat());

    // The nine records so far, and the three that were blocked.
    let records = app.records(12).await;
    let sent = records.iter().filter(|record| record["aggregate"]["id"] == "order-1");
    let sent: Vec<_> = sent.map(|record| record["eventId"].as_str().unwrap()).collect();
    assert_eq!(sent, [&event_ids[0], &event_ids[2], &event_ids[3], &event_ids[4]]);

    let history = eventually("the event is delivered", async || {
        let details = app.run(&["events", "show", &second]);
        details.contains("DELIVERY_RECORDED").then_some(details)
    });
    let history = history.await;
    let login: String = sqlx::query_scalar("SELECT session_user::text")
        .fetch_one(&mut app.connect().await)
        .await
        .unwrap();

    for part in [
        &format!("by {login} as shop.order.placed"),
        "INC-1",
        "nobody needs it",
        "developer",
        "partition",
        "offset",
        "not acknowledged",
    ] {
        assert!(history.contains(part), "{part}\n{history}");
    }
    assert!(app.run(&["events", "list"]).is_empty());
}

/// A paused aggregate is listed as paused, and its events are delivered in order once it is
/// resumed.
#[tokio::test(flavor = "multi_thread")]
async fn pauses_and_resumes_an_aggregate() {
    let app = app().await;
    let relay = app.serve();
    let api = operator_api(&relay).await;
    let event = append(&app, "order-1", Size::Small).await;
    app.records(1).await;

    let details: Value =
        serde_json::from_str(&app.run(&["--json", "events", "show", &event])).unwrap();
    let key = details["recordKey"].as_str().unwrap();
    let audit_flags = ["--reference", "INC-1", "--reason", "wrong prices"];
    run_remote(&app, &api, &[&["aggregates", "pause", key][..], &audit_flags].concat());

    // It has no waiting event yet.
    let idle = run_remote(&app, &api, &["aggregates", "list"]);
    assert!(idle.starts_with("order order-1  paused by an operator\n"), "{idle}");
    let filter = ["audit", "list", "--subject", "order-1", "--action", "Pause publishing"];
    let audited = run_remote(&app, &api, &filter);
    assert!(audited.contains("(raise_fence)  order order-1  wrong prices"), "{audited}");

    let mut event_ids = vec![event];
    for _ in 0..2 {
        event_ids.push(append(&app, "order-1", Size::Small).await);
    }

    append(&app, "order-2", Size::Small).await;
    app.records(2).await;
    let held = eventually("both events are pending", async || {
        let held = run_remote(&app, &api, &["aggregates", "list"]);
        held.contains("  2 pending").then_some(held)
    });
    let held = held.await;
    assert!(held.starts_with("order order-1  paused by an operator"), "{held}");
    assert!(held.contains(&format!("countersign aggregates unpause {key}")), "{held}");

    run_remote(&app, &api, &[&["aggregates", "unpause", key][..], &audit_flags].concat());
    let records = app.records(4).await;
    let sent = records.iter().filter(|record| record["aggregate"]["id"] == "order-1");
    let sent: Vec<_> = sent.map(|record| record["eventId"].as_str().unwrap()).collect();
    assert_eq!(sent, event_ids);
    assert!(run_remote(&app, &api, &["aggregates", "list"]).is_empty());
}

#[tokio::test(flavor = "multi_thread")]
async fn every_interface_writes_the_same_audit_row() {
    let app = app().await;
    let relay = app.serve();
    let api = operator_api(&relay).await;

    // The payloads are invalid and not prevalidated, so the relay holds the events.
    let mut events: Vec<String> = Vec::new();
    for number in 0..4 {
        let invalid = "SELECT countersign.append('shop.order.placed', $1, '{\"nonsense\": \"x\"}')";
        let invalid = sqlx::query(invalid).bind(format!("order-{number}"));
        events.push(invalid.fetch_one(&mut app.connect().await).await.unwrap().get(0));
    }

    eventually("all four events have failed", async || {
        (app.run(&["events", "list"]).lines().count() == 4).then_some(())
    })
    .await;

    let audit_flags = [
        "--reference",
        "INC-1",
        "--reason",
        "a test",
        "--reason-code",
        "TEST",
        "--approval",
        "CHG-1",
    ];
    run_remote(&app, &api, &[&["events", "skip", &events[0]][..], &audit_flags].concat());
    app.run(&[&["events", "skip", &events[1]][..], &audit_flags].concat());

    // The first was skipped through the remote CLI, and the second locally. The third uses HTTP.
    let body = json!({
        "disposition": "SKIP_WITH_GAP", "deliveryGeneration": 1, "rowVersion": 1,
        "reference": "INC-1", "reason": "a test", "reasonCode": "TEST", "approval": "CHG-1",
    });
    assert!(post(&api, &events[2], &body).starts_with("HTTP/1.1 200"));

    // One operator cannot skip several events.
    // The last is skipped by a bulk action that a second operator approves.
    let several = ["events", "skip", &events[2], &events[3]];
    let several = app.output(&[&several[..], &audit_flags].concat());
    assert_eq!(several.status.code(), Some(EXIT_REJECTED), "{several:?}");

    let all = ["events", "skip", "--all", "--key", "many", "--no-input"];
    let selected = app.output(&[&all[..], &audit_flags].concat());
    assert_eq!(selected.status.code(), Some(EXIT_REJECTED), "{selected:?}");

    let listed = run_remote(&app, &api, &["bulk", "list"]);
    assert!(listed.starts_with("many  PREVIEWED"), "{listed}");
    let early = app.output(&[&["bulk", "apply", "many"][..], &audit_flags].concat());
    let printed = String::from_utf8_lossy(&early.stderr);
    assert!(printed.contains("countersign bulk approve many --reference"), "{printed}");

    let approved =
        run_remote(&app, &api, &[&["bulk", "approve", "many"][..], &audit_flags].concat());
    assert!(
        approved.contains("approved by developer at ")
            && approved.contains(": a test (INC-1); a different operator must start it"),
        "{approved}"
    );

    let applied = app.run(&[&["bulk", "apply", "many"][..], &audit_flags].concat());
    assert!(applied.contains("1 skipped, 0 changed since the preview, 0 rejected"), "{applied}");

    // Compare the four audit rows without the columns and ids that must differ.
    let rows = "SELECT subject, (to_jsonb(a) - '{number,acted_at,seal,command_id,subject,operator}'::text[])::text, \
                       (SELECT partition_key_text FROM countersign.outbox_event WHERE event_id = subject) \
                  FROM countersign.outbox_audit a WHERE subject = ANY ($1) ORDER BY number";
    let rows = sqlx::query(rows).bind(&events).fetch_all(&mut app.connect().await).await.unwrap();
    let rows: Vec<String> = rows
        .iter()
        .map(|row| {
            let (event_id, entry, key): (&str, &str, &str) = (row.get(0), row.get(1), row.get(2));
            entry.replace(event_id, "EVENT").replace(key, "KEY")
        })
        .collect();
    assert_eq!(rows.len(), 4);
    assert!(rows.iter().all(|row| *row == rows[0]), "{rows:#?}");
}

/// One bulk requeue releases all events with the same cause.
/// Comparing two audit exports detects a deleted row.
#[tokio::test(flavor = "multi_thread")]
async fn bulk_requeue_is_audited_and_tampering_is_detected() {
    let app = app().await;
    use_small_topic(&app).await;

    let relay = app.serve();
    let api = operator_api(&relay).await;
    for number in 0..20 {
        let aggregate = format!("order-{number}");
        append(&app, &aggregate, Size::TooLarge).await;
        append(&app, &aggregate, Size::Small).await;
    }

    eventually("one cause is named for all", async || {
        let causes = run_remote(&app, &api, &["events", "causes"]);
        causes.starts_with("RECORD_TOO_LARGE  20 failed  20 parked").then_some(())
    })
    .await;
    set_size_limit(&app, DEFAULT_SIZE_LIMIT).await;

    let audit_flags = ["--reference", "INC-1", "--reason", "the topic takes them now"];
    let all = ["events", "requeue", "--all", "--failure", "RECORD_TOO_LARGE"];
    let shown = run_remote(&app, &api, &[&all[..], &["--dry-run"], &audit_flags].concat());
    assert!(
        shown.contains("PREVIEWED")
            && shown.contains("20 events of 20 aggregates, with 20 more parked"),
        "{shown}"
    );

    let unconfirmed = app.output(&[&all[..], &audit_flags].concat());
    assert_eq!(unconfirmed.status.code(), Some(EXIT_REJECTED), "confirmation needs a terminal");
    let done = run_remote(&app, &api, &[&all[..], &["--no-input"], &audit_flags].concat());
    assert!(
        done.contains("20 queued for the relay, 0 changed since the preview, 0 rejected"),
        "{done}"
    );
    app.records(40).await;

    let export = |name: &str| {
        let file = app.path().join(name);
        std::fs::write(&file, app.run(&["audit", "export"])).unwrap();
    };
    export("old.jsonl");
    run_remote(&app, &api, &[&["outbox", "pause", "--all"][..], &audit_flags].concat());
    export("new.jsonl");

    // A failed export leaves an empty file, which must not verify.
    std::fs::write(app.path().join("none.jsonl"), "").unwrap();
    let nothing = app.output(&["audit", "verify", "none.jsonl", "new.jsonl"]);
    assert_eq!(nothing.status.code(), Some(1));

    // Windows PowerShell redirects output in UTF-16, and an editor may add a blank line.
    let saved = format!("\u{feff}{}\n", app.run(&["audit", "export"])).replace('\n', "\r\n");
    let saved = Vec::from_iter(saved.encode_utf16().flat_map(u16::to_le_bytes));
    std::fs::write(app.path().join("windows.jsonl"), saved).unwrap();
    assert!(app.run(&["audit", "verify", "new.jsonl", "windows.jsonl"]).contains("is intact"));

    let verify = ["audit", "verify", "old.jsonl", "new.jsonl"];
    assert!(app.run(&verify).contains("is intact"));
    let settings = app.run(&["audit", "list", "--subject", "profile"]);
    assert!(settings.contains("use_profile"), "{settings}");

    let latest = run_remote(&app, &api, &["audit", "list", "--limit", "1"]);
    assert!(latest.contains("developer  Pause publishing (raise_fence)"), "{latest}");
    let first = app.output(&["audit", "list", "--limit", "1"]);
    assert!(String::from_utf8_lossy(&first.stderr).contains("there may be more"));

    // Tamper with the audit log by deleting an arbitrary row.
    let delete = "ALTER TABLE countersign.outbox_audit DISABLE TRIGGER only_grows;
                  DELETE FROM countersign.outbox_audit WHERE number = 7";
    sqlx::raw_sql(delete).execute(&mut app.connect().await).await.unwrap();
    export("new.jsonl");
    let broken = app.output(&verify);
    assert_eq!(broken.status.code(), Some(1));
    assert!(String::from_utf8_lossy(&broken.stderr).contains("row 7 is missing"));
}

/// An unreachable webhook and a changed topic head the status, although no event has failed.
#[tokio::test(flavor = "multi_thread")]
async fn status_lists_outages_first() {
    let app = app().await;
    let subscription = format!(
        "[subscriptions.{}]\ndestination = \"shop-events\"\ncontracts = [\"shop.order.placed\"]\n\
         url = \"http://127.0.0.1:1/events\"\nsecret = \"MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSw\"\n\n[destinations.shop-events]",
        app.topic.replace('_', "-"),
    );
    app.edit("[destinations.shop-events]", &subscription);

    let relay = app.serve();
    app.append(0..1).await;
    app.records(1).await;

    // A relay checks topic settings at startup and then only once a minute, so restart it.
    assert_eq!(relay.stop().await, Some(0));
    set_size_limit(&app, 8_192).await;

    let relay = app.serve();
    let api = operator_api(&relay).await;
    let outages = ["CONSUMER_WAITS", "DESTINATION_CHANGED"];
    let status = eventually("both outages are reported", async || {
        let status = run_remote(&app, &api, &["outbox", "status"]);
        let reported = outages.iter().all(|code| status.contains(code));
        reported.then_some(status)
    });
    let status = status.await;
    assert!(status.starts_with("! "), "{status}");
    assert!(status.contains("runbooks/CONSUMER_WAITS.md"), "{status}");

    let audit_flags = ["--reference", "INC-1", "--reason", "a test"];
    let frozen = run_remote(&app, &api, &[&["outbox", "freeze"][..], &audit_flags].concat());
    assert!(frozen.starts_with("appends are rejected"), "{frozen}");

    // Shutting down must not log the topic's warning as cleared.
    let log = relay.log.clone();
    assert_eq!(relay.stop().await, Some(0));

    let log = std::fs::read_to_string(log).unwrap();
    let (_, end) = log.split_once("stopping; ").expect("the shutdown is logged");
    assert!(end.contains("stopped") && !end.contains("cleared after"), "{log}");
}

/// Posts an operator action (a disposition) on an event as raw HTTP, and returns the response.
fn post(api: &[(String, String)], event: &str, body: &Value) -> String {
    let ((_, url), (_, token)) = (&api[0], &api[1]);
    let address = url.strip_prefix("http://").unwrap();
    let body = body.to_string();
    let mut stream = TcpStream::connect(address).unwrap();
    write!(
        stream,
        "POST /internal/operations/messaging/outbox/{event}/dispositions HTTP/1.1\r\nHost: {address}\r\n\
         Authorization: Bearer {token}\r\nIdempotency-Key: by-hand\r\nContent-Type: application/json\r\n\
         Content-Length: {}\r\nConnection: close\r\n\r\n{body}",
        body.len()
    )
    .unwrap();

    let mut response = String::new();
    stream.read_to_string(&mut response).unwrap();
    response
}
