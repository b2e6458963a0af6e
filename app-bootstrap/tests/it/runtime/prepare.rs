//! `countersign prepare` migrates as the schema's owner, grants the roles and publishes the
//! contracts. It changes nothing if the owner's URL names another database than the profile.
//! `config check` finds profile mistakes before that.

use crate::EXIT_UNHEALTHY;
use crate::app::TestApp;
use crate::inbox::topics::fixture::query_column;
use crate::wire::sql;
use serde_json::Value;
use std::process::Output;

/// Runs `prepare` with this URL for the schema's owner.
fn prepare(app: &TestApp, owner_url: &str) -> Output {
    let mut prepare = app.command(&["--json", "prepare", "--database", "secret://env/OWNER_URL"]);
    prepare.env("OWNER_URL", owner_url).output().unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn refuses_the_owner_url_of_another_deployment() {
    let (app, other) = (TestApp::migrated().await, TestApp::ready().await);
    // Make a migration pending, so that a wrongful `migrate` would show.
    sql(&other, "DELETE FROM countersign.migration WHERE version = 43").await;
    let state = "SELECT topic || (SELECT count(*) FROM countersign.migration) FROM countersign.outbox_destination";
    let before = query_column(&other, state).await;
    let output = prepare(&app, &other.url);
    assert_eq!(query_column(&other, state).await, before);
    assert_eq!(output.status.code(), Some(EXIT_UNHEALTHY));
    let message = String::from_utf8(output.stderr).unwrap();
    assert!(message.contains("different databases"), "{message}");
}

#[tokio::test(flavor = "multi_thread")]
async fn summarizes_a_first_installation_and_lists_the_steps_of_an_upgrade() {
    let app = TestApp::new().await;
    let progress = || String::from_utf8(prepare(&app, &app.url).stderr).unwrap();

    let printed = progress();
    assert!(printed.contains("created the tables of schema version"), "{printed}");
    assert!(!printed.contains("applied migration"), "{printed}");

    // Make one migration pending again, as before an upgrade.
    sql(&app, "DELETE FROM countersign.migration WHERE version = 68").await;
    let printed = progress();
    assert!(printed.contains("applied migration 0068_command_routes"), "{printed}");
    assert!(!printed.contains("created the tables"), "{printed}");
}

#[tokio::test(flavor = "multi_thread")]
async fn grants_to_a_noinherit_user_and_prints_only_json() {
    let mut app = TestApp::migrated().await;
    let (owner_url, user) = (app.url.clone(), &app.topic);
    sql(&app, &format!("CREATE ROLE {user} LOGIN NOINHERIT PASSWORD 'test'")).await;
    let (_, server) = owner_url.split_once('@').unwrap();
    app.url = format!("postgres://{user}:test@{server}");
    let output = prepare(&app, &owner_url);
    assert!(output.status.success(), "{output:?}");
    let printed = String::from_utf8(output.stdout).unwrap();
    let is_json = |line| serde_json::from_str::<Value>(line).is_ok();
    assert!(!printed.is_empty() && printed.lines().all(is_json), "{printed}");
}

#[tokio::test(flavor = "multi_thread")]
async fn config_check_rejects_token_keys_at_a_plain_http_url() {
    let app = TestApp::migrated().await;
    let operators = "[operators]\nlisten = '127.0.0.1:0'\nissuer = 'https://id.invalid'\nkeys = 'http://id.invalid/keys'\n[kafka]";
    app.edit("[kafka]", operators);
    let output = app.output(&["config", "check"]);
    let message = String::from_utf8(output.stderr).unwrap();
    assert!(!output.status.success() && message.contains("operators.keys: must be"), "{message}");

    // Only `config check` rejects the URL. The profile still loads, so an existing relay still
    // starts after an upgrade.
    app.run(&["config", "show"]);
    app.edit("http://id.invalid", "https://id.invalid");
    app.run(&["config", "check"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn reports_when_it_starts_using_added_partitions() {
    let app = TestApp::ready().await;
    app.kafka().grow(8).await;

    // Only the first run changes the partition count.
    for is_change in [true, false] {
        let output = prepare(&app, &app.url);
        assert!(output.status.success(), "{output:?}");
        let message = String::from_utf8(output.stderr).unwrap();
        assert_eq!(message.contains("now uses 8 partitions instead of 6"), is_change, "{message}");
    }
}
