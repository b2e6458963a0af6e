//! `countersign serve` delivers appended events with only the relay's role, takes over a killed
//! relay's lanes, and reports its state in its descriptor, the output of `describe`.
//!
//! The topic has six partitions. `app.described()` returns the descriptor of each running process.

use crate::app::{PARTITIONS, TestApp, eventually};
use sqlx::{AssertSqlSafe, PgConnection, Row as _};
use std::time::{Duration, Instant};

#[tokio::test(flavor = "multi_thread")]
async fn delivers_an_event_appended_with_plain_sql() {
    let app = TestApp::ready().await;
    let relay = app.serve();
    // The file that `init` wrote, as psql would run it.
    let example = std::fs::read_to_string(app.path().join("append.sql")).unwrap();
    let mut connection = app.connect().await;
    sqlx::raw_sql(AssertSqlSafe(example)).execute(&mut connection).await.unwrap();

    let records = app.records(1).await;
    assert_eq!(records[0]["contractId"], "shop.order.placed");
    assert_eq!(records[0]["aggregate"]["id"], "order-1");
    assert_eq!(records[0]["payload"]["lines"][0]["sku"], "tea");

    let described = eventually("the relay is ready", async || {
        app.described().into_iter().find(|one| one["recorded"] == 1 && one["ready"] == true)
    });
    let described = described.await;
    assert_eq!(described["runtimeState"], "ACTIVE_READY");
    assert_eq!(described["lanes"].as_array().map(Vec::len), usize::try_from(PARTITIONS).ok());

    let ages = eventually("the acknowledgement ages", async || {
        let ages = app.described().pop()?["secondsSinceSuccess"].take();
        (ages["acknowledgement"].as_u64()? > 0).then_some(ages)
    })
    .await;
    assert!(ages["metadata"].is_u64() && ages["connectorProgress"].is_null(), "{ages}");

    let event = app.run(&["events", "show", records[0]["eventId"].as_str().unwrap()]);
    assert!(event.contains("DELIVERY_RECORDED"), "{event}");

    assert_eq!(relay.warnings(), "");
    assert_eq!(relay.stop().await, Some(0));
    let owned = "SELECT count(*) FROM countersign.outbox_lane WHERE owner IS NOT NULL";
    let owned: i64 = sqlx::query(owned).fetch_one(&mut connection).await.unwrap().get(0);
    assert_eq!(owned, 0, "the leases were released");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_killed_relay_is_replaced_within_seconds() {
    let app = TestApp::ready().await;
    let (mut one, _other) = (app.serve(), app.serve());
    eventually("both hold partitions", async || {
        let described = app.described();
        let held = described.iter().map(|one| one["lanes"].as_array().map_or(0, Vec::len));
        (held.collect::<Vec<_>>() == [3, 3]).then_some(())
    })
    .await;

    one.kill();
    let killed = Instant::now();
    app.append(0..60).await;
    let records = app.records(60).await;
    assert_eq!(records.len(), 60);
    assert!(killed.elapsed() < Duration::from_secs(30), "{:?}", killed.elapsed());
}

/// Whether the target of a link in `/proc/PID/fd` is a TCP or UDP socket. The runtime also has a
/// pair of unnamed sockets for signals, which none of these tables lists.
fn is_network_socket(pid: u32, target: &str) -> bool {
    let Some(inode) = target.strip_prefix("socket:[").and_then(|name| name.strip_suffix(']'))
    else {
        return false;
    };
    ["tcp", "tcp6", "udp", "udp6"].iter().any(|table| {
        let table = std::fs::read_to_string(format!("/proc/{pid}/net/{table}")).unwrap_or_default();
        table.split_whitespace().any(|word| word == inode)
    })
}

#[tokio::test(flavor = "multi_thread")]
async fn a_disabled_profile_opens_nothing() {
    let app = TestApp::new().await;
    app.edit(
        "environment = \"development\"",
        "environment = \"development\"\nexpected-state = \"DISABLED\"",
    );

    let relay = app.serve();
    relay.logged("idles without connecting").await;

    // None of the process's open files may be a network socket.
    let files = std::fs::read_dir(format!("/proc/{}/fd", relay.id())).unwrap();
    let open = files.filter_map(|file| std::fs::read_link(file.unwrap().path()).ok());
    let network: Vec<_> =
        open.filter(|target| is_network_socket(relay.id(), &target.to_string_lossy())).collect();
    assert!(network.is_empty(), "{network:?}");
    assert!(app.described().is_empty());
    assert_eq!(relay.stop().await, Some(0));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_failed_event_is_reported_and_blocks_only_its_aggregate() {
    let app = TestApp::ready().await;
    let relay = app.serve();
    // The payload is invalid and not prevalidated, so the relay holds the event.
    let mut connection = app.connect().await;
    let invalid =
        "SELECT countersign.append('shop.order.placed', 'order-1', '{\"nonsense\": \"x\"}')";
    let id: String = sqlx::query(invalid).fetch_one(&mut connection).await.unwrap().get(0);

    // One event for each of `order-1` to `order-20`. That of `order-1` is blocked.
    app.append(1..21).await;
    let records = app.records(19).await;
    assert!(records.iter().all(|record| record["aggregate"]["id"] != "order-1"));

    relay.logged(&format!("event {id} failed (HOLD)")).await;
    let log = relay.log();
    assert_eq!(log.matches("ERROR").count(), 1, "{log}");
    assert!(
        log.contains("nonsense")
            && log.contains(&format!("`countersign events show {id} --profile ")),
        "{log}"
    );

    let event = app.run(&["events", "show", &id]);
    assert!(event.contains("HOLD") && event.contains("INVALID_PAYLOAD"), "{event}");
    assert!(app.run(&["events", "list"]).starts_with(&id));

    // A relay that starts later reports the failed event too, with the code `TROUBLE`.
    drop(relay);
    let relay = app.serve();
    relay.logged("TROUBLE").await;
    eventually("the relay is ready despite the failed event", async || {
        let described = &app.described()[0];
        (described["ready"] == true && described["inTrouble"] == 1).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn runs_with_only_the_relay_role_and_reloads_its_password() {
    let app = TestApp::ready().await;
    let mut owner = app.connect().await;
    let user = format!("relay_of_{}", app.topic);
    // Creates or alters the user, and writes its URL to the secret file `url`.
    let set_password = async |owner: &mut PgConnection, change: &str, password: &str| {
        let change = AssertSqlSafe(format!("{change} ROLE {user} LOGIN PASSWORD '{password}'"));
        sqlx::raw_sql(change).execute(owner).await.unwrap();
        let (_, host_and_database) = app.url.split_once('@').unwrap();
        testkit::replace_file(
            app.path().join("url"),
            format!("postgres://{user}:{password}@{host_and_database}\n"),
        );
    };
    set_password(&mut owner, "CREATE", "first").await;

    let grant = AssertSqlSafe(format!("GRANT countersign_relay TO {user}"));
    sqlx::raw_sql(grant).execute(&mut owner).await.unwrap();
    let file = format!("secret://file{}", app.path().join("url").display());
    app.edit("secret://env/DATABASE_URL", &file);
    let relay = app.serve_fast();
    app.append(0..5).await;
    app.records(5).await;

    // A wrong password is rejected on reload, and the old one stays in use.
    let correct = std::fs::read_to_string(app.path().join("url")).unwrap();
    testkit::replace_file(app.path().join("url"), correct.replace(":first@", ":wrong@"));
    relay.logged("SECRETS_REFUSED").await;
    assert!(!relay.log().contains("secrets reloaded"));
    assert!(!relay.log().contains(":wrong@"));

    set_password(&mut owner, "ALTER", "second").await;
    relay.logged("secrets reloaded").await;

    // End the relay's sessions, so that it must connect with the new password.
    let end = "SELECT count(pg_terminate_backend(pid)) FROM pg_stat_activity WHERE usename = $1";
    sqlx::query(end).bind(&user).execute(&mut owner).await.unwrap();
    app.append(5..10).await;
    app.records(10).await;
    let log = relay.log();
    assert!(!log.contains("permission denied"), "{log}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_topic_that_was_not_published_is_refused_before_anything_is_sent() {
    let app = TestApp::ready().await;
    let relay = app.serve();
    eventually("it holds partitions", async || {
        (app.described().first()?["lanes"].as_array()?.len() == 6).then_some(())
    })
    .await;

    let published = app.topic.clone();
    app.create_topic("another", PARTITIONS).await;
    app.edit(&format!("\"{published}\""), "\"another\"");

    let refused = |arguments: &[&str], expected: &str| {
        let output = app.output(arguments);
        let printed = String::from_utf8(output.stderr).unwrap();
        assert_eq!(output.status.code(), Some(1));
        assert!(printed.contains(expected), "{printed}");
    };
    refused(&["serve"], "destinations.shop-events.topic is another");

    // The running relay would keep sending to the old topic.
    refused(&["contracts", "publish"], "relays are running");
    assert_eq!(relay.stop().await, Some(0));

    app.run(&["contracts", "publish"]);
}

/// The epoch counts the changes of the system that publishes, and the producer generation rises
/// when a reload replaces the Kafka client.
#[tokio::test(flavor = "multi_thread")]
async fn descriptor_reports_the_build_and_follows_the_database() {
    let app = TestApp::ready().await;
    let relay = app.serve_fast();

    let at_epoch = async |epoch: i64| {
        let current = async || {
            let described = app.described().pop()?;
            (described["publicationEpoch"] == epoch && described["producerGeneration"] != 0)
                .then_some(described)
        };
        eventually("the descriptor shows the epoch", current).await
    };
    let first = at_epoch(1).await;

    // The relay itself (`POLLING_V2`) publishes, and the destination has its first settings. The
    // build has a record of passed tests, but no release stamp.
    assert_eq!(first["dispatchAuthority"], "POLLING_V2");
    assert_eq!(first["destinationBindingRevisions"]["shop-events"], 1);
    assert_eq!(first["evidenceStatus"], "PASS");
    assert_eq!(first["stamped"], false);
    assert_eq!(first["readinessLevel"], "R1");
    assert_eq!(first["clientVersions"]["librdkafka"], rdkafka::util::get_rdkafka_version().1);
    assert!(first["runbookIds"].as_array().unwrap().contains(&"STORE_AWAY".into()));
    assert!(!first.to_string().contains("postgres://"), "{first}");

    let text = String::from_utf8(app.output(&["describe"]).stdout).unwrap();
    assert!(text.contains("build: not stamped"), "{text}");

    // Start a new epoch, and reload. The descriptor identifies the database by its store id.
    let advance = "UPDATE countersign.outbox_gate SET epoch = 2 RETURNING left(store_id::text, 8)";
    let store_id: String =
        sqlx::query_scalar(advance).fetch_one(&mut app.connect().await).await.unwrap();
    relay.signal("-HUP");
    eventually("the descriptor shows the new producer", async || {
        let generation = app.described().pop()?["producerGeneration"].as_u64();
        (generation > first["producerGeneration"].as_u64()).then_some(())
    })
    .await;

    let second = at_epoch(2).await;
    assert_eq!(second["transactionResourceId"], store_id);
    for hash in ["contractCatalogHash", "schemaSetHash", "evidenceFingerprint"] {
        assert!(first[hash].as_str().unwrap().starts_with("sha256:"));
        assert_eq!(first[hash], second[hash]);
    }
}
