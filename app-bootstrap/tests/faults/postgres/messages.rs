//! The set-up commands report their result and the next command to run.

use super::{assert_fails, create_user, execute};
use crate::app::TestApp;

#[tokio::test(flavor = "multi_thread")]
async fn publish_distinguishes_new_unchanged_and_retired_versions() {
    let app = TestApp::migrated().await;
    // A contract is a versioned event type, and publishing stores it in the database.
    let assert_publish_prints = |verb: &str, suffix: &str| {
        let output = app.run(&["contracts", "publish"]);
        let line =
            format!("\n{verb} contract shop.order.placed.v1 for destination shop-events{suffix}\n");
        assert!(output.contains(&line), "{output}");
    };
    assert_publish_prints("published", "");
    assert_publish_prints("kept", "; its schema is unchanged");

    // Retire version 1, so that it rejects appends. The last two arguments are the reason and
    // `force`.
    execute(
        &app.url,
        "SELECT countersign.set_retirement('shop.order.placed', 1, 'replaced', true)",
    )
    .await;
    assert_publish_prints("kept", "; it is still retired");
}

#[tokio::test(flavor = "multi_thread")]
async fn preflight_states_each_result_and_the_required_topic_setting() {
    let app = TestApp::ready().await;
    let output = app.run(&["preflight"]);
    assert!(output.contains("  schema: ok, up to date\n"), "{output}");
    assert!(output.lines().all(|line| line.contains(": ")), "{output}");
    app.kafka().configure(&[("max.message.bytes", "5000")]).await;
    assert_fails(
        &app,
        &["preflight"],
        "max.message.bytes is 5000, but must be at least 1048588. Give the topic the setting",
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_denied_command_prints_the_grant_that_fixes_it() {
    let mut app = TestApp::new().await;

    // Connect as a user without privileges. It is named like the database and the topic.
    let (owner_url, user) = (app.url.clone(), app.topic.clone());
    app.url = create_user(&owner_url, &user, "").await;
    let create = format!("`GRANT CREATE ON DATABASE {user} TO {user}`");
    assert_fails(&app, &["migrate"], &create);
    assert_fails(&app, &["migrate", "--only", "receipts"], &create);

    // The owner installs the schema, which the user then may neither migrate nor serve.
    execute(&owner_url, &app.run(&["migrate", "--sql"])).await;
    assert_fails(&app, &["migrate"], "the schema belongs to ");

    let relay = format!("GRANT countersign_relay TO {user}");
    assert_fails(&app, &["serve"], &relay);
    assert_fails(&app, &["preflight"], &format!("then {relay}"));

    // For a NOINHERIT user, the printed grant must ask for inheritance.
    execute(&owner_url, &format!("{relay}; ALTER ROLE {user} NOINHERIT")).await;
    let operator = format!("GRANT countersign_operator TO {user} WITH INHERIT TRUE");
    assert_fails(&app, &["contracts", "publish"], &operator);

    execute(&owner_url, &operator).await;
    app.run(&["contracts", "publish"]);
    app.run(&["preflight"]);
}
