//! Each common mistake on the way to a first event gets a message that names its cause or the next
//! command.

use super::assert_mentions;
use crate::app::{PARTITIONS, TestApp};
use crate::receiver::{self, Receiver};
use crate::runtime::dev::{count, execute};
use sqlx::postgres::PgDatabaseError;
use std::fs;
use std::process::Command;
use std::time::Duration;

fn failure(app: &TestApp, arguments: &[&str]) -> String {
    let output = app.output(arguments);
    assert!(!output.status.success(), "{arguments:?}");
    String::from_utf8(output.stderr).unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn an_append_before_publishing_fails_with_a_hint() {
    let app = TestApp::migrated().await;
    for call in [
        "append('shop.order.placed', 'order-1', '{}')",
        r#"append_many('[{"contract": "shop.order.placed", "aggregate_id": "order-1", "payload": {}}]')"#,
    ] {
        let error = execute(&app, &format!("SELECT countersign.{call}")).await.unwrap_err();
        let error = error.as_database_error().unwrap().downcast_ref::<PgDatabaseError>();
        assert_eq!(error.detail(), Some("contract: not published in this database"));
        assert_mentions(error.hint().unwrap(), &["`countersign contracts publish`"]);
    }

    // The `psql` line that `init` suggests must fail visibly too.
    let instructions = app.run(&["init", "other"]);
    let psql = instructions.lines().find(|line| line.contains("psql")).unwrap();
    let mut shell = Command::new("sh");
    shell.args(["-c", psql]).current_dir(app.path()).env("DATABASE_URL", &app.url);
    let output = shell.output().unwrap();

    // psql exits with 3 when a statement of its script fails.
    assert_eq!(output.status.code(), Some(3), "{output:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn names_a_malformed_id() {
    let app = TestApp::migrated().await;
    for (id, expected) in [
        ("", "The ID is empty"),
        ("e-1\r", "carriage return"),
        ("BEGIN\ne-1", "several lines"),
        (" e-1", "with a space"),
    ] {
        assert_mentions(&failure(&app, &["events", "show", id]), &[expected]);
    }

    let why = ["--reference", "INC-1", "--reason", "test"];
    for command in [["events", "requeue"], ["bulk", "cancel"]] {
        assert_mentions(
            &failure(&app, &[&command[..], &[""], &why].concat()),
            &["The ID is empty"],
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_documented_casts_append_and_show_says_that_no_relay_runs() {
    let app = TestApp::ready().await;
    let sample = fs::read_to_string(app.path().join("append.sql")).unwrap();
    let guide = concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/guides/clients.md");
    // Each text has one example with `json_build_object`, which may be commented out.
    for text in [sample, fs::read_to_string(guide).unwrap()] {
        let line = text.lines().find(|line| line.contains("json_build_object")).unwrap();
        execute(&app, line.trim_start_matches("-- ")).await.unwrap();
    }
    assert_eq!(count(&app, "countersign.outbox_event").await, 2);

    let id = sqlx::query_scalar("SELECT min(event_id) FROM countersign.outbox_event");
    let id: String = id.fetch_one(&mut app.connect().await).await.unwrap();
    let output = app.run(&["events", "show", &id]);
    assert_mentions(&output, &["READY", "no relay is running", "`countersign serve`"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn serve_names_unused_partitions_and_accepts_spaces_after_a_signing_secret() {
    let app = TestApp::migrated().await;
    let receiver = Receiver::start(Duration::ZERO);
    receiver.subscribe(&app, "billing", "");
    // Add a space and a tab to the end of the signing secret.
    app.edit("LaLaSw\"", "LaLaSw \\t\"");

    // Like `dev`, publishing without asking Kafka assumes that the topic has one partition.
    app.run(&["contracts", "publish", "--offline"]);
    let relay = app.serve_fast();
    receiver::append(&app, "order", 1, 1).await;
    receiver.accepts(1).await;
    relay.logged(&format!("only 1 of the {PARTITIONS} partitions")).await;
    assert_mentions(&relay.log(), &["run `countersign contracts publish --use-added-partitions "]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_command_from_the_log_of_serve_acts_on_its_deployment_beside_another_profile() {
    let partitions = async |app: &TestApp| {
        let query =
            sqlx::query_scalar::<_, i32>("SELECT partitions FROM countersign.outbox_destination");
        query.fetch_one(&mut app.connect().await).await.unwrap()
    };

    // Both deployments use one partition of their topics. The logging one has the default profile.
    let (logging, other) = (TestApp::migrated().await, TestApp::migrated().await);
    for app in [&logging, &other] {
        app.run(&["contracts", "publish", "--offline"]);
    }
    other.edit("secret://env/DATABASE_URL", "secret://env/OTHER_URL");
    let relay = logging.spawn(&["serve"], &[]);
    relay.logged("--use-added-partitions").await;

    // Run the suggested command in the other deployment's folder, where it must not use that
    // profile.
    let log = relay.log();
    let command = log.split('`').find(|part| part.contains("--use-added-partitions")).unwrap();
    let mut shell = Command::new("bash");
    shell.args(["-c", &format!(r#"countersign() {{ "$0" "$@"; }}; {command}"#)]);
    shell.arg(testkit::binary()).current_dir(other.path());
    let output = shell.envs([("DATABASE_URL", &logging.url), ("OTHER_URL", &other.url)]).output();
    assert!(output.as_ref().unwrap().status.success(), "{command}: {output:?}");

    assert_eq!(partitions(&logging).await, PARTITIONS);
    assert_eq!(partitions(&other).await, 1);
}

/// A receipts-only database has just the client libraries' inbox, and no outbox.
#[tokio::test(flavor = "multi_thread")]
async fn status_recognizes_a_receipts_only_database() {
    let app = TestApp::new().await;
    let status = ["status", "--database", "secret://env/DATABASE_URL"];
    let remedy = "`countersign migrate --database secret://env/DATABASE_URL`";
    assert_mentions(&failure(&app, &status), &[remedy]);
    app.run(&["migrate", "--only", "receipts"]);
    for command in [&status[..], &["events", "list"]] {
        let output = failure(&app, command);
        assert_mentions(&output, &["This is a receipts-only database"]);
        assert!(!output.contains("migrate"), "{output}");
    }
}
