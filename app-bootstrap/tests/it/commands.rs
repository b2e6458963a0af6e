//! The setup commands report every problem that they find, with the documented exit code.
//! `preflight` marks a failed check with `!`.
//!
//! Each `TestApp` is a project folder from `countersign init`, with its own database and topic.
//! `app.edit(from, to)` replaces text in its profile, `countersign.toml`.

use crate::app::TestApp;
use crate::{EXIT_NO_PROCESS, EXIT_REJECTED, EXIT_UNHEALTHY};
use serde_json::Value;
use std::io::Read as _;
use std::process::Stdio;

#[tokio::test(flavor = "multi_thread")]
async fn config_check_reports_every_error_at_once() {
    let app = TestApp::new().await;
    // A misspelt key in line 8, which also leaves a key missing, and an invalid value in line 2.
    app.edit("brokers = [", "broker = [");
    app.edit("development", "test");
    let output = app.output(&["config", "check"]);
    let printed = String::from_utf8(output.stderr).unwrap();
    assert_eq!(output.status.code(), Some(1));

    for part in [
        "countersign.toml:2: environment: must be one of \"production\", \"development\"",
        "countersign.toml:8: kafka.broker: unknown key; did you mean kafka.brokers?",
        "countersign.toml: kafka.brokers: missing",
    ] {
        assert!(printed.contains(part), "{part}\n{printed}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn production_refuses_plaintext() {
    let app = TestApp::new().await;
    app.edit("\"development\"", "\"production\"");
    let output = app.output(&["serve"]);
    let error = String::from_utf8(output.stderr).unwrap();
    assert!(!output.status.success());
    assert!(error.contains("production requires TLS and a login"), "{error}");
}

/// A card is a capability with its required tests, and its evidence is the record that they passed.
#[tokio::test(flavor = "multi_thread")]
async fn production_admits_a_build_whose_cards_have_evidence() {
    let app = TestApp::new().await;
    app.edit("\"development\"", "\"production\"");
    // Uncomment the login and TLS settings, whose secret files do not exist.
    for key in ["username", "password", "ca"] {
        app.edit(&format!("# {key} ="), &format!("{key} ="));
    }

    let output = app.output(&["serve"]);
    let printed = String::from_utf8(output.stderr).unwrap();
    assert_eq!(output.status.code(), Some(1));

    let cards: Value = serde_json::from_str(&app.run(&["cards", "--json"])).unwrap();
    assert_eq!(cards["evidenceStatus"], "PASS");
    assert_eq!(cards["evidence"], cards["evidenceFingerprint"]);
    assert_eq!(cards["stamped"], false);

    // A build without a release stamp passes the check of its cards, so `serve` fails only later,
    // at a missing secret.
    let stops_at = "kafka.password: cannot read the secret file /etc/shop/kafka.password";
    assert!(printed.contains(stops_at), "{printed}");
}

/// Appends need the topic's partition count, so nothing is published if that count cannot be read.
#[tokio::test(flavor = "multi_thread")]
async fn publish_fails_if_the_topic_is_missing_or_unreachable() {
    let app = TestApp::new().await;
    app.run(&["migrate"]);
    let assert_publish_fails = |part: &str| {
        let output = app.output(&["contracts", "publish"]);
        let printed = String::from_utf8(output.stderr).unwrap();
        assert!(!output.status.success() && printed.contains(part), "{printed}");
    };

    let topic = format!("topic = \"{}\"", app.topic);
    app.edit(&topic, "topic = \"not.there\"");
    assert_publish_fails("not.there");

    app.edit("topic = \"not.there\"", &topic);
    app.edit(&app.brokers, "127.0.0.1:1");
    assert_publish_fails("BROKER_UNAVAILABLE");

    let published = "SELECT count(*) FROM countersign.outbox_contract";
    let published: i64 =
        sqlx::query_scalar(published).fetch_one(&mut app.connect().await).await.unwrap();
    assert_eq!(published, 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn preflight_reports_every_setup_problem() {
    let app = TestApp::new().await;
    assert_missing_schema_and_topic_are_reported(&app);
    assert_unpublished_changes_are_reported(&app);
    assert_tenant_mode_must_be_published(&app).await;
    assert_missing_roles_and_secrets_are_reported(&app).await;
}

/// Needs an empty database, and leaves it migrated, with its contracts published.
fn assert_missing_schema_and_topic_are_reported(app: &TestApp) {
    let missing = format!("{}-missing", app.topic);
    let topic = format!("topic = \"{}\"", app.topic);
    app.edit(&topic, &format!("topic = \"{missing}\""));
    let output = app.output(&["preflight"]);
    let printed = String::from_utf8(output.stdout).unwrap();
    assert_eq!(output.status.code(), Some(EXIT_UNHEALTHY), "{printed}");

    for part in ["! schema: ".to_owned(), format!("! topic {missing}: DESTINATION_MISSING")] {
        assert!(printed.contains(&part), "{part}\n{printed}");
    }

    app.edit(&missing, &app.topic);
    app.prepare();
    let printed = app.run(&["preflight"]);
    assert!(!printed.contains('!'), "{printed}");
}

/// Preflight compares the schema files and the profile with what is published in the database.
fn assert_unpublished_changes_are_reported(app: &TestApp) {
    let schema = app.path().join("messaging/contracts/shop.order.placed.v1.schema.json");
    let published = std::fs::read_to_string(&schema).unwrap();
    testkit::replace_file(&schema, published.replace("\"integer\"", "\"number\""));
    let misspelt = "[subscriptions.mail]\ndestination = \"shop-events\"\ncontracts = [\"shop.order.plced\"]\n\
                    url = \"http://localhost/events\"\nsecret = \"MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSw\"\n\n[kafka]";
    app.edit("[kafka]", misspelt);

    let printed = String::from_utf8(app.output(&["preflight"]).stdout).unwrap();
    for part in [
        "! shop.order.placed.v1: the schema file differs from the published schema",
        "! subscriptions: contracts not published for shop-events: shop.order.plced",
    ] {
        assert!(printed.contains(part), "{part}\n{printed}");
    }

    testkit::replace_file(&schema, published);
    app.edit(misspelt, "[kafka]");
}

/// The database enforces whether events need a tenant, so that setting has to be published too.
async fn assert_tenant_mode_must_be_published(app: &TestApp) {
    app.edit(
        "environment = \"development\"",
        "environment = \"development\"\ntenants = \"required\"",
    );

    let printed = String::from_utf8(app.output(&["preflight"]).stdout).unwrap();
    let differs = "! tenants: required in the profile, published as optional for shop-events";
    assert!(printed.contains(differs), "{printed}");

    app.run(&["contracts", "publish"]);
    let printed = app.run(&["preflight"]);
    assert!(!printed.contains('!'), "{printed}");

    let without_tenant = "SELECT countersign.append('shop.order.placed', 'order-1', '{}')";
    let rejection = sqlx::query(without_tenant).execute(&mut app.connect().await).await;
    let rejection = rejection.unwrap_err().into_database_error().unwrap();
    let rejection = rejection.downcast::<sqlx::postgres::PgDatabaseError>();
    let detail = rejection.detail().unwrap();
    assert!(detail.starts_with("tenant_id: missing"), "{detail}");
}

/// Each missing secret or role is reported under its profile key.
async fn assert_missing_roles_and_secrets_are_reported(app: &TestApp) {
    // Switch to a database user that has only the relay's role.
    let user = format!("relay_of_{}", app.topic);
    let grant = format!("CREATE ROLE {user} LOGIN PASSWORD 'x'; GRANT countersign_relay TO {user}");
    let grant = sqlx::raw_sql(sqlx::AssertSqlSafe(grant));
    grant.execute(&mut app.connect().await).await.unwrap();

    let (_, host_and_database) = app.url.split_once('@').unwrap();
    app.edit("secret://env/DATABASE_URL", &format!("postgres://{user}:x@{host_and_database}"));
    let output = app.output(&["events", "show", "e-1"]);
    let printed = String::from_utf8(output.stderr).unwrap();
    assert_eq!(output.status.code(), Some(EXIT_REJECTED), "{printed}");
    assert!(printed.contains("NOT_SET_UP") && printed.contains("operators.database"), "{printed}");

    let incomplete_sections = "[operators]\ndatabase = \"secret://env/NOT_SET\"\n\n[subscriptions.mail]\n\
                  destination = \"shop-events\"\ncontracts = [\"shop.order.placed\"]\n\
                  url = \"http://localhost/events\"\nsecret = \"secret://env/NOT_SET_EITHER\"\n\
                  dead-letter-topic = \"nobody-made-it\"\n\n[kafka]";
    app.edit("[kafka]", incomplete_sections);
    let output = app.output(&["preflight"]);
    let printed = String::from_utf8(output.stdout).unwrap();
    assert_eq!(output.status.code(), Some(EXIT_UNHEALTHY), "{printed}");

    for part in [
        "! database: the database user lacks a role: run `countersign migrate`, then GRANT countersign_consumer",
        "! operators.database: the environment variable NOT_SET is not set",
        "subscriptions.mail.secret: the environment variable NOT_SET_EITHER is not set",
        "! dead-letter topic nobody-made-it: DESTINATION_MISSING",
    ] {
        assert!(printed.contains(part), "{part}\n{printed}");
    }

    // Publishing uses the operators' database user, so the relay's user needs no such privilege.
    app.edit("env/NOT_SET\"", "env/DATABASE_URL\"");
    app.run(&["contracts", "publish"]);

    // `events list` now works too. It finds nothing, and says that it omits events that never
    // failed.
    let output = app.output(&["events", "list", "--aggregate", "a"]);
    let printed = String::from_utf8(output.stderr).unwrap();
    assert!(printed.contains("never failed"), "{printed}");
}

#[tokio::test(flavor = "multi_thread")]
async fn generates_shell_completions_and_man_pages() {
    let app = TestApp::new().await;
    let script = app.run(&["completions", "bash"]);
    assert!(script.contains("--canary"), "{script}");
    app.run(&["manual", "man1"]);
    let page = app.path().join("man1/countersign-events-requeue.1");
    let page = std::fs::read_to_string(page).unwrap();
    assert!(page.contains("Send failed events again"), "{page}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_closed_stdout_pipe_is_not_an_error() {
    let app = TestApp::new().await;
    for arguments in [["cards"].as_slice(), &["config", "show"], &["cards", "--json"]] {
        let mut command = app.command(arguments);
        let mut child = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
        drop(child.stdout.take());
        let mut printed = String::new();
        child.stderr.take().unwrap().read_to_string(&mut printed).unwrap();
        assert_eq!((child.wait().unwrap().code(), printed.as_str()), (Some(0), ""));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn init_writes_a_valid_project_and_never_overwrites() {
    let app = TestApp::new().await;
    let again = app.output(&["init"]);
    let printed = String::from_utf8(again.stderr).unwrap();
    assert_eq!(again.status.code(), Some(1));
    assert!(printed.contains("countersign.toml, append.sql"), "{printed}");
    assert!(app.run(&["config", "check"]).contains("shop.order.placed.v1"));
    let no_process = app.output(&["describe"]);
    assert_eq!(no_process.status.code(), Some(EXIT_NO_PROCESS));
}

#[tokio::test(flavor = "multi_thread")]
async fn migrate_names_an_ignored_url_parameter() {
    let mut app = TestApp::new().await;
    let separator = if app.url.contains('?') { '&' } else { '?' };
    app.url = format!("{}{separator}passfile=/nowhere", app.url);
    let output = app.output(&["migrate"]);
    assert!(output.status.success(), "{output:?}");
    assert!(String::from_utf8_lossy(&output.stderr).contains("passfile"), "{output:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn dropping_a_test_app_removes_its_database_and_topic() {
    let app = TestApp::new().await;
    let (admin, topic, url) = (app.admin(), app.topic.clone(), app.url.clone());
    drop(app);
    let refusal = <sqlx::PgConnection as sqlx::Connection>::connect(&url).await.unwrap_err();
    assert!(refusal.to_string().contains("does not exist"), "{refusal}");
    crate::app::eventually("the topic is gone", async || {
        crate::app::leaders(&admin, &topic)?.is_empty().then_some(())
    })
    .await;
}

/// A queued lock request would block every writer behind it. `migrate` must therefore wait for the
/// long transaction without joining the lock queue.
#[tokio::test(flavor = "multi_thread")]
async fn migrate_names_a_long_transaction_and_waits_without_queuing() {
    use sqlx::Executor as _;
    let app = TestApp::without_broker().await;
    let mut long_transaction = app.connect().await;

    // Make one migration pending again, and open a transaction that holds a lock that it needs.
    long_transaction
        .execute("DELETE FROM countersign.migration WHERE description = 'append_times'")
        .await
        .unwrap();
    long_transaction
        .execute("SET application_name = report; BEGIN; SELECT FROM countersign.outbox_delivery")
        .await
        .unwrap();

    let log = app.path().join("migrate.log");
    let output = std::fs::File::create(&log).unwrap();
    let mut migrate = app.command(&["migrate"]).stdout(output).spawn().unwrap();
    testkit::wait::until("it names the transaction", || {
        std::fs::read_to_string(&log).unwrap().find("application 'report'")
    });

    // Take a writer's lock repeatedly for three seconds. NOWAIT fails if another request is queued.
    let mut writer = app.connect().await;
    for _ in 0..30 {
        let write = "BEGIN; LOCK countersign.outbox_delivery IN ROW EXCLUSIVE MODE NOWAIT; COMMIT; SELECT pg_sleep(0.1)";
        writer.execute(write).await.unwrap();
    }

    long_transaction.execute("COMMIT").await.unwrap();
    assert!(migrate.wait().unwrap().success());
}
