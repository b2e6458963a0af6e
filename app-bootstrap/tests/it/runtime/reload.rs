//! `serve` reloads a secret although its old value is dead, and although other secrets are broken.

use crate::line::Line;
use crate::receiver::Receiver;
use crate::runtime::dev::execute;
use crate::scene::Scene;
use std::time::Duration;
use url::Url;

/// Writes a secret file and returns its reference.
pub(super) fn secret(scene: &Scene, name: &str, value: &str) -> String {
    let file = scene.path().join(name);
    testkit::replace_file(&file, value);
    format!("secret://file{}", file.display())
}

/// Creates a database user, makes it the profile's `database` through the file `url`, and returns its URL.
async fn create_user(scene: &Scene) -> Url {
    let mut url = Url::parse(&scene.url).unwrap();
    let user = format!("reloading_{}", scene.topic);
    let create = format!(
        "CREATE ROLE {user} LOGIN PASSWORD 'first' IN ROLE countersign_relay, countersign_consumer"
    );
    execute(scene, &create).await.unwrap();
    url.set_username(&user).unwrap();
    url.set_password(Some("first")).unwrap();
    scene.edit(
        "secret://env/DATABASE_URL",
        &secret(scene, "url", url.as_str()),
    );
    url
}

/// Follows runbooks/revoke.md up to the replacement of the secret file, and returns the new URL.
async fn revoke(scene: &Scene, mut url: Url) -> Url {
    let user = url.username();
    execute(scene, &format!("ALTER ROLE {user} PASSWORD 'second'"))
        .await
        .unwrap();
    let terminate =
        format!("SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE usename = '{user}'");
    execute(scene, &terminate).await.unwrap();
    url.set_password(Some("second")).unwrap();
    url
}

#[tokio::test(flavor = "multi_thread")]
async fn recovers_after_the_database_password_is_revoked() {
    let (scene, receiver) = (Scene::ready().await, Receiver::start(Duration::ZERO));
    receiver.subscribe(&scene, "billing", "");
    let url = create_user(&scene).await;
    let relay = scene.serve_fast();
    scene.append(0..5).await;
    receiver.accepts(5).await;

    let url = revoke(&scene, url).await;
    relay.logged("password authentication failed").await;
    scene.append(5..10).await;
    secret(&scene, "url", url.as_str());

    relay.logged("secrets reloaded").await;
    receiver.accepts(10).await;
    assert!(!relay.log().contains("SECRETS_REFUSED"), "{}", relay.log());
}

#[tokio::test(flavor = "multi_thread")]
async fn starts_once_the_profile_has_the_right_password() {
    let scene = Scene::ready().await;
    let mut wrong = Url::parse(&scene.url).unwrap();
    wrong.set_password(Some("wrong")).unwrap();
    scene.edit("secret://env/DATABASE_URL", wrong.as_str());
    let relay = scene.serve_fast();
    relay.logged("password authentication failed").await;
    scene.append(0..5).await;

    scene.edit(wrong.as_str(), &scene.url);
    assert_eq!(scene.records(5).await.len(), 5);
}

#[tokio::test(flavor = "multi_thread")]
async fn recovers_after_the_database_address_is_gone() {
    let scene = Scene::ready().await;
    let mut url = Url::parse(&scene.url).unwrap();
    let mut proxy = Line::to(url.socket_addrs(|| None).unwrap()[0]).await;
    url.set_port(Some(proxy.address.port())).unwrap();
    scene.edit(
        "secret://env/DATABASE_URL",
        &secret(&scene, "url", url.as_str()),
    );
    let relay = scene.serve_fast();
    scene.append(0..5).await;
    scene.records(5).await;

    proxy.cut().await;
    scene.append(5..10).await;
    secret(&scene, "url", &scene.url);

    relay.logged("secrets reloaded").await;
    scene.records(10).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn reloads_the_database_password_while_other_secrets_are_broken() {
    let (scene, receiver) = (Scene::ready().await, Receiver::start(Duration::ZERO));
    let headers = secret(&scene, "headers", "X-Team: billing");
    receiver.subscribe(&scene, "billing", &format!("headers = '{headers}'"));
    let operators = secret(&scene, "operators", &scene.url);
    scene.edit(
        "[kafka]",
        &format!("[operators]\ndatabase = '{operators}'\n[kafka]"),
    );
    let url = create_user(&scene).await;
    let relay = scene.serve_fast();
    scene.append(0..5).await;
    receiver.accepts(5).await;

    std::fs::remove_file(scene.path().join("headers")).unwrap();
    secret(&scene, "operators", "not a URL");
    relay.logged("SECRETS_REFUSED").await;
    secret(&scene, "url", revoke(&scene, url).await.as_str());
    scene.append(5..10).await;
    receiver.accepts(10).await;
    assert!(!relay.log().contains("secrets reloaded"), "{}", relay.log());

    secret(&scene, "headers", "X-Team: billing");
    secret(&scene, "operators", &scene.url);
    relay.logged("secrets reloaded").await;
}
