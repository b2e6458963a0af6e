//! What an operator does at night, on real processes: the whole way from a refused record to an aggregate that
//! goes on, and the same act on every way.

use crate::app::{PARTITIONS, Serving, TestApp, eventually};
use serde_json::{Value, json};
use sqlx::Row as _;
use std::io::{Read as _, Write as _};
use std::net::TcpStream;

/// The app with operators who are answered over HTTP.
pub(crate) async fn app() -> TestApp {
    let app = TestApp::ready().await;
    app.edit(
        "[kafka]",
        "[operators]\nlisten = \"127.0.0.1:0\"\n\n[kafka]",
    );
    app
}

/// Where a relay answers operators, and its token.
pub(crate) async fn door(relay: &Serving) -> [(String, String); 2] {
    let line = eventually("it prints a token", async || {
        let log = relay.log();
        log.lines()
            .find(|line| line.starts_with("COUNTERSIGN_SERVER="))
            .map(str::to_owned)
    });
    let line = line.await;
    let pairs: Vec<_> = line
        .split(' ')
        .map(|pair| pair.split_once('=').unwrap())
        .collect();
    [pairs[0], pairs[1]].map(|(name, value)| (name.to_owned(), value.to_owned()))
}

/// Runs a command on a running service.
fn ask(app: &TestApp, door: &[(String, String)], arguments: &[&str]) -> String {
    let output = app
        .command(arguments)
        .envs(door.iter().cloned())
        .output()
        .unwrap();
    let said = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{arguments:?}: {said}");
    String::from_utf8(output.stdout).unwrap()
}

async fn limit(app: &TestApp, bytes: u32) {
    let limit = ("max.message.bytes", &*bytes.to_string());
    app.kafka().configure(&[limit]).await;
}

/// Appends to one aggregate; a long one is larger than the topic takes.
async fn append(app: &TestApp, aggregate: &str, long: bool) -> String {
    let append = "SELECT countersign.append('shop.order.placed', $1, json_build_object('customer', \
                  (SELECT string_agg(md5(number::text), '') FROM generate_series(1, $2) number), \
                  'total', '1', 'lines', '[]'::json)::text)";
    let row = sqlx::query(append)
        .bind(aggregate)
        .bind(if long { 1_500 } else { 1 })
        .fetch_one(&mut app.connect().await)
        .await;
    row.unwrap().get(0)
}

#[tokio::test(flavor = "multi_thread")]
async fn the_night_call() {
    let app = app().await;
    // The client would take the record, the topic does not.
    app.create_topic(&format!("{}-large", app.topic), PARTITIONS)
        .await;
    let limited = format!("topic = \"{}\"", app.topic);
    let large = format!(
        "{limited}\nrecord-bytes = 8192\n[destinations.large]\ntopic = \"{}-large\"",
        app.topic
    );
    app.edit(&limited, &large);
    limit(&app, 8_192).await;
    let relay = app.serve();
    let door = door(&relay).await;
    let mut order = Vec::new();
    for long in [false, true, false, true, false] {
        order.push(append(&app, "order-1", long).await);
    }
    let (first, second) = (order[1].clone(), order[3].clone());
    app.append(2..10).await;
    assert_eq!(
        app.records(9).await.len(),
        9,
        "every other aggregate goes on"
    );

    // The log, the process and the list name it, and what waits behind it.
    relay
        .logged(&format!("event {first} failed (EXHAUSTED)"))
        .await;
    eventually("the process tells of it", async || {
        let described = &app.described()[0];
        let told = described["reasons"].to_string().contains("TROUBLE");
        (described["inTrouble"] == 1 && told).then_some(())
    })
    .await;
    let listed = eventually("three events wait behind it", async || {
        let listed = ask(&app, &door, &["events", "list"]);
        listed.contains("  3 parked").then_some(listed)
    });
    let listed = listed.await;
    assert!(
        listed.starts_with(&first) && listed.contains("RECORD_TOO_LARGE"),
        "{listed}"
    );
    let scopes = ask(&app, &door, &["scopes", "list"]);
    assert!(
        scopes.starts_with("order order-1  blocked behind a failed event (EXHAUSTED)  3 parked"),
        "{scopes}"
    );
    let story = ask(&app, &door, &["events", "show", &first]);
    assert!(
        story.contains(&format!("countersign events requeue {first}")),
        "{story}"
    );
    assert!(story.contains("Message size too large"), "{story}");
    let behind = ask(&app, &door, &["events", "show", &order[2]]);
    assert!(
        behind.ends_with(&format!("countersign events show {first}\n")),
        "{behind}"
    );
    let look = ["--reference", "INC-1", "--reason", "who is it about"];
    let payload = ask(
        &app,
        &door,
        &[&["events", "payload", &first][..], &look].concat(),
    );
    assert!(payload.starts_with("{\"customer\""), "{payload}");
    let story = ask(&app, &door, &["events", "show", &first]);
    assert!(
        story.contains("read_payload by developer: who is it about (INC-1)"),
        "{story}"
    );

    // One is skipped with an approval, the other goes once the topic takes it.
    let why = ["--reference", "INC-1", "--reason", "nobody needs it"];
    let skip = [&["events", "skip", &first, "--approval", "CHG-1"][..], &why].concat();
    let refused = app.output(&[&["events", "skip", &first][..], &why].concat());
    assert_eq!(refused.status.code(), Some(10));
    assert!(String::from_utf8_lossy(&refused.stderr).contains("NO_APPROVAL"));
    ask(&app, &door, &skip);
    relay
        .logged(&format!("event {second} failed (EXHAUSTED)"))
        .await;
    limit(&app, 1_048_588).await;
    ask(
        &app,
        &door,
        &[&["events", "requeue", &second][..], &why].concat(),
    );
    let records = app.records(12).await;
    let sent = records
        .iter()
        .filter(|record| record["aggregate"]["id"] == "order-1");
    let sent: Vec<_> = sent
        .map(|record| record["eventId"].as_str().unwrap())
        .collect();
    assert_eq!(sent, [&order[0], &order[2], &order[3], &order[4]]);

    let told = eventually("the story ends", async || {
        let story = app.run(&["events", "show", &second]);
        story.contains("DELIVERY_RECORDED").then_some(story)
    });
    let told = told.await;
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
        assert!(told.contains(part), "{part}\n{told}");
    }
    assert!(app.run(&["events", "list"]).is_empty());
}

/// What an operator holds back is not sent, is told as such, and goes first and in order afterwards.
#[tokio::test(flavor = "multi_thread")]
async fn an_aggregate_is_held_and_released() {
    let app = app().await;
    let relay = app.serve();
    let door = door(&relay).await;
    let event = append(&app, "order-1", false).await;
    app.records(1).await;
    let story: Value =
        serde_json::from_str(&app.run(&["--json", "events", "show", &event])).unwrap();
    let key = story["recordKey"].as_str().unwrap();
    let why = ["--reference", "INC-1", "--reason", "wrong prices"];
    ask(&app, &door, &[&["scopes", "hold", key][..], &why].concat());
    let mut order = vec![event];
    for _ in 0..2 {
        order.push(append(&app, "order-1", false).await);
    }
    append(&app, "order-2", false).await;
    app.records(2).await;
    let held = eventually("both wait", async || {
        let held = ask(&app, &door, &["scopes", "list"]);
        held.contains("  2 pending").then_some(held)
    });
    let held = held.await;
    assert!(
        held.starts_with("order order-1  paused by an operator"),
        "{held}"
    );
    assert!(
        held.contains(&format!("countersign aggregates unpause {key}")),
        "{held}"
    );
    ask(
        &app,
        &door,
        &[&["scopes", "release", key][..], &why].concat(),
    );
    let records = app.records(4).await;
    let sent = records
        .iter()
        .filter(|record| record["aggregate"]["id"] == "order-1");
    let sent: Vec<_> = sent
        .map(|record| record["eventId"].as_str().unwrap())
        .collect();
    assert_eq!(sent, order);
    assert!(ask(&app, &door, &["scopes", "list"]).is_empty());
}

#[tokio::test(flavor = "multi_thread")]
async fn every_way_leaves_the_same_audit_trail() {
    let app = app().await;
    let relay = app.serve();
    let door = door(&relay).await;
    // Nobody vouched for them, and they do not satisfy their schema.
    let mut events: Vec<String> = Vec::new();
    for number in 0..4 {
        let nonsense =
            "SELECT countersign.append('shop.order.placed', $1, '{\"nonsense\": \"x\"}')";
        let nonsense = sqlx::query(nonsense).bind(format!("order-{number}"));
        events.push(
            nonsense
                .fetch_one(&mut app.connect().await)
                .await
                .unwrap()
                .get(0),
        );
    }
    eventually("they are in trouble", async || {
        (app.run(&["events", "list"]).lines().count() == 4).then_some(())
    })
    .await;
    let why = [
        "--reference",
        "INC-1",
        "--reason",
        "a test",
        "--reason-code",
        "TEST",
        "--approval",
        "CHG-1",
    ];
    ask(
        &app,
        &door,
        &[&["events", "skip", &events[0]][..], &why].concat(),
    );
    app.run(&[&["events", "skip", &events[1]][..], &why].concat());
    let order = json!({
        "disposition": "SKIP_WITH_GAP", "deliveryGeneration": 1, "rowVersion": 1,
        "reference": "INC-1", "reason": "a test", "reasonCode": "TEST", "approval": "CHG-1",
    });
    assert!(post(&door, &events[2], &order).starts_with("HTTP/1.1 200"));

    // Nobody gives up several alone: the last one in bulk, which another person approves.
    let several = ["events", "skip", &events[2], &events[3]];
    let several = app.output(&[&several[..], &why].concat());
    assert_eq!(several.status.code(), Some(10), "{several:?}");
    let all = ["events", "skip", "--all", "--key", "many", "--no-input"];
    let selected = app.output(&[&all[..], &why].concat());
    assert_eq!(selected.status.code(), Some(10), "{selected:?}");
    let listed = ask(&app, &door, &["bulk", "list"]);
    assert!(listed.starts_with("many  PREVIEWED"), "{listed}");
    let early = app.output(&[&["bulk", "apply", "many"][..], &why].concat());
    let said = String::from_utf8_lossy(&early.stderr);
    assert!(
        said.contains("countersign bulk approve many --reference"),
        "{said}"
    );
    let approved = ask(
        &app,
        &door,
        &[&["bulk", "approve", "many"][..], &why].concat(),
    );
    assert!(
        approved.contains("approved by developer; a different operator must start it"),
        "{approved}"
    );
    let applied = app.run(&[&["bulk", "apply", "many"][..], &why].concat());
    assert!(
        applied.contains("1 skipped, 0 changed since the preview, 0 rejected"),
        "{applied}"
    );

    let rows = "SELECT subject, (to_jsonb(a) - '{number,acted_at,seal,command_id,subject,operator}'::text[])::text, \
                       (SELECT partition_key_text FROM countersign.outbox_event WHERE event_id = subject) \
                  FROM countersign.outbox_audit a WHERE subject = ANY ($1) ORDER BY number";
    let rows = sqlx::query(rows)
        .bind(&events)
        .fetch_all(&mut app.connect().await)
        .await
        .unwrap();
    let rows: Vec<String> = rows
        .iter()
        .map(|row| {
            row.get::<String, _>(1)
                .replace(row.get::<&str, _>(0), "EVENT")
                .replace(row.get::<&str, _>(2), "KEY")
        })
        .collect();
    assert_eq!(rows.len(), 4);
    assert!(rows.iter().all(|row| *row == rows[0]), "{rows:#?}");
}

/// What many events have in common is mended once, and one command releases them all. Whoever kept an export of the
/// audit sees that somebody took a row of it away.
#[tokio::test(flavor = "multi_thread")]
async fn one_command_releases_many_and_the_audit_proves_it() {
    let app = app().await;
    let limited = format!("topic = \"{}\"", app.topic);
    app.create_topic(&format!("{}-large", app.topic), PARTITIONS)
        .await;
    let large = format!(
        "{limited}\nrecord-bytes = 8192\n[destinations.large]\ntopic = \"{}-large\"",
        app.topic
    );
    app.edit(&limited, &large);
    limit(&app, 8_192).await;
    let relay = app.serve();
    let door = door(&relay).await;
    for number in 0..20 {
        let aggregate = format!("order-{number}");
        append(&app, &aggregate, true).await;
        append(&app, &aggregate, false).await;
    }
    eventually("one cause is named for all", async || {
        let causes = ask(&app, &door, &["events", "causes"]);
        causes
            .starts_with("RECORD_TOO_LARGE  20 failed  20 parked")
            .then_some(())
    })
    .await;
    limit(&app, 1_048_588).await;
    let why = [
        "--reference",
        "INC-1",
        "--reason",
        "the topic takes them now",
    ];
    let all = [
        "events",
        "requeue",
        "--all",
        "--failure",
        "RECORD_TOO_LARGE",
    ];
    let shown = ask(&app, &door, &[&all[..], &["--dry-run"], &why].concat());
    assert!(
        shown.contains("PREVIEWED")
            && shown.contains("20 events of 20 aggregates, with 20 more parked"),
        "{shown}"
    );
    let unasked = app.output(&[&all[..], &why].concat());
    assert_eq!(unasked.status.code(), Some(10), "nobody could be asked");
    let done = ask(&app, &door, &[&all[..], &["--no-input"], &why].concat());
    assert!(
        done.contains("20 requeued, 0 changed since the preview, 0 rejected"),
        "{done}"
    );
    app.records(40).await;

    let export = |name: &str| {
        let file = app.path().join(name);
        std::fs::write(&file, app.run(&["audit", "export"])).unwrap();
    };
    export("old.jsonl");
    ask(
        &app,
        &door,
        &[&["outbox", "fence", "--everything"][..], &why].concat(),
    );
    export("new.jsonl");
    // What an export leaves that was refused.
    std::fs::write(app.path().join("none.jsonl"), "").unwrap();
    let nothing = app.output(&["audit", "verify", "none.jsonl", "new.jsonl"]);
    assert_eq!(nothing.status.code(), Some(1));
    let verify = ["audit", "verify", "old.jsonl", "new.jsonl"];
    assert!(app.run(&verify).contains("is intact"));
    let settings = app.run(&["audit", "list", "--subject", "profile"]);
    assert!(settings.contains("use_profile"), "{settings}");
    let latest = ask(&app, &door, &["audit", "list", "--limit", "1"]);
    assert!(latest.contains("developer  raise_fence"), "{latest}");
    let first = app.output(&["audit", "list", "--limit", "1"]);
    assert!(String::from_utf8_lossy(&first.stderr).contains("there may be more"));
    let delete = "ALTER TABLE countersign.outbox_audit DISABLE TRIGGER only_grows;
                  DELETE FROM countersign.outbox_audit WHERE number = 7";
    sqlx::raw_sql(delete)
        .execute(&mut app.connect().await)
        .await
        .unwrap();
    export("new.jsonl");
    let broken = app.output(&verify);
    assert_eq!(broken.status.code(), Some(1));
    assert!(String::from_utf8_lossy(&broken.stderr).contains("row 7 is missing"));
}

/// A service that is down and a topic that was changed are told before any figure, though no event is in trouble.
#[tokio::test(flavor = "multi_thread")]
async fn outages_are_the_first_that_operators_see() {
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
    // A relay that runs looks at its topics' settings once a minute; one that begins does at once.
    assert_eq!(relay.stop().await, Some(0));
    limit(&app, 8_192).await;
    let relay = app.serve();
    let door = door(&relay).await;
    let outages = ["CONSUMER_WAITS", "DESTINATION_CHANGED"];
    let status = eventually("both are told", async || {
        let status = ask(&app, &door, &["outbox", "status"]);
        let told = outages.iter().all(|code| status.contains(code));
        told.then_some(status)
    });
    let status = status.await;
    assert!(status.starts_with("! "), "{status}");
    assert!(status.contains("runbooks/CONSUMER_WAITS.md"), "{status}");

    let why = ["--reference", "INC-1", "--reason", "a test"];
    let frozen = ask(&app, &door, &[&["outbox", "freeze"][..], &why].concat());
    assert!(frozen.starts_with("appends are rejected"), "{frozen}");
    // The topic is as wrong as before when the relay ends.
    let log = relay.log.clone();
    assert_eq!(relay.stop().await, Some(0));
    let log = std::fs::read_to_string(log).unwrap();
    let (_, end) = log.split_once("stopping; ").expect("it says that it stops");
    assert!(
        end.contains("stopped") && !end.contains("cleared after"),
        "{log}"
    );
}

/// The request itself, as any client sends it.
fn post(door: &[(String, String)], event: &str, order: &Value) -> String {
    let address = door[0].1.strip_prefix("http://").unwrap();
    let (token, order) = (&door[1].1, order.to_string());
    let mut stream = TcpStream::connect(address).unwrap();
    write!(
        stream,
        "POST /internal/operations/messaging/outbox/{event}/dispositions HTTP/1.1\r\nHost: {address}\r\n\
         Authorization: Bearer {token}\r\nIdempotency-Key: by-hand\r\nContent-Type: application/json\r\n\
         Content-Length: {}\r\nConnection: close\r\n\r\n{order}",
        order.len()
    )
    .unwrap();
    let mut answer = String::new();
    stream.read_to_string(&mut answer).unwrap();
    answer
}
