//! The set-up commands report what happened and what to run next.

use super::{assert_fails, create_user, execute};
use crate::scene::Scene;

#[tokio::test(flavor = "multi_thread")]
async fn publish_tells_new_unchanged_and_retired_versions_apart() {
    let scene = Scene::migrated().await;
    let assert_prints = |action: &str, state: &str| {
        let output = scene.run(&["contracts", "publish"]);
        let line = format!(
            "\n{action} contract shop.order.placed.v1 for destination shop-events{state}\n"
        );
        assert!(output.contains(&line), "{output}");
    };
    assert_prints("published", "");
    assert_prints("kept", "; its schema is unchanged");
    execute(
        &scene.url,
        "SELECT countersign.set_retirement('shop.order.placed', 1, 'replaced', true)",
    )
    .await;
    assert_prints("kept", "; it is still retired");
}

#[tokio::test(flavor = "multi_thread")]
async fn preflight_states_each_result_and_the_required_topic_setting() {
    let scene = Scene::ready().await;
    let output = scene.run(&["preflight"]);
    assert!(output.contains("  schema: ok, up to date\n"), "{output}");
    assert!(output.lines().all(|line| line.contains(": ")), "{output}");
    scene
        .kafka()
        .configure(&[("max.message.bytes", "5000")])
        .await;
    assert_fails(
        &scene,
        &["preflight"],
        "max.message.bytes is 5000, but must be at least 1048588. Give the topic the setting",
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_denied_command_prints_the_grant_that_fixes_it() {
    let mut scene = Scene::new().await;
    let (owner, user) = (scene.url.clone(), scene.topic.clone());
    scene.url = create_user(&owner, &user, "").await;
    let create = format!("`GRANT CREATE ON DATABASE {user} TO {user}`");
    assert_fails(&scene, &["migrate"], &create);
    assert_fails(&scene, &["migrate", "--only", "receipts"], &create);
    execute(&owner, &scene.run(&["migrate", "--sql"])).await;
    assert_fails(&scene, &["migrate"], "the schema belongs to ");

    let relay = format!("GRANT countersign_relay TO {user}");
    assert_fails(&scene, &["serve"], &relay);
    assert_fails(&scene, &["preflight"], &format!("then {relay}"));
    execute(&owner, &format!("{relay}; ALTER ROLE {user} NOINHERIT")).await;
    let operator = format!("GRANT countersign_operator TO {user} WITH INHERIT TRUE");
    assert_fails(&scene, &["contracts", "publish"], &operator);
    execute(&owner, &operator).await;
    scene.run(&["contracts", "publish"]);
    scene.run(&["preflight"]);
}
