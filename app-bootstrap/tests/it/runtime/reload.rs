//! A running `serve` picks up a changed database password or address, even if the old one no longer
//! works or other secrets are invalid.
//!
//! `app.append(0..5)` appends one event to each of the aggregates `order-0` to `order-4`.

use crate::app::TestApp;
use crate::receiver::Receiver;
use crate::runtime::dev::execute;
use crate::tcp_proxy::TcpProxy;
use std::time::Duration;
use url::Url;

/// Writes a secret file and returns its reference.
pub(super) fn write_secret(app: &TestApp, name: &str, value: &str) -> String {
    let file = app.path().join(name);
    testkit::replace_file(&file, value);
    format!("secret://file{}", file.display())
}

/// Creates a database user, makes it the profile's `database` through the file `url`, and returns
/// its URL.
async fn create_user(app: &TestApp) -> Url {
    let mut url = Url::parse(&app.url).unwrap();
    let user = format!("reloading_{}", app.topic);
    let create = format!(
        "CREATE ROLE {user} LOGIN PASSWORD 'first' IN ROLE countersign_relay, countersign_consumer"
    );
    execute(app, &create).await.unwrap();
    url.set_username(&user).unwrap();
    url.set_password(Some("first")).unwrap();
    app.edit("secret://env/DATABASE_URL", &write_secret(app, "url", url.as_str()));
    url
}

/// Changes the user's password and ends its sessions, as `runbooks/revoke.md` says. Returns the new
/// URL, which the caller must write to the secret file.
async fn revoke(app: &TestApp, mut url: Url) -> Url {
    let user = url.username();
    execute(app, &format!("ALTER ROLE {user} PASSWORD 'second'")).await.unwrap();
    let terminate =
        format!("SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE usename = '{user}'");
    execute(app, &terminate).await.unwrap();
    url.set_password(Some("second")).unwrap();
    url
}

#[tokio::test(flavor = "multi_thread")]
async fn recovers_after_the_database_password_is_revoked() {
    let (app, receiver) = (TestApp::ready().await, Receiver::start(Duration::ZERO));
    receiver.subscribe(&app, "billing", "");
    let url = create_user(&app).await;
    let relay = app.serve_fast();
    app.append(0..5).await;
    receiver.accepts(5).await;

    let url = revoke(&app, url).await;
    relay.logged("password authentication failed").await;
    app.append(5..10).await;
    write_secret(&app, "url", url.as_str());

    relay.logged("secrets reloaded").await;
    receiver.accepts(10).await;
    assert!(!relay.log().contains("SECRETS_REFUSED"), "{}", relay.log());
}

#[tokio::test(flavor = "multi_thread")]
async fn starts_once_the_profile_has_the_right_password() {
    let app = TestApp::ready().await;
    let mut wrong = Url::parse(&app.url).unwrap();
    wrong.set_password(Some("wrong")).unwrap();
    app.edit("secret://env/DATABASE_URL", wrong.as_str());
    let relay = app.serve_fast();
    relay.logged("password authentication failed").await;
    app.append(0..5).await;

    app.edit(wrong.as_str(), &app.url);
    assert_eq!(app.records(5).await.len(), 5);
}

#[tokio::test(flavor = "multi_thread")]
async fn recovers_after_the_database_address_is_gone() {
    let app = TestApp::ready().await;
    let mut url = Url::parse(&app.url).unwrap();
    let mut proxy = TcpProxy::to(url.socket_addrs(|| None).unwrap()[0]).await;
    url.set_port(Some(proxy.address.port())).unwrap();
    app.edit("secret://env/DATABASE_URL", &write_secret(&app, "url", url.as_str()));
    let relay = app.serve_fast();
    app.append(0..5).await;
    app.records(5).await;

    proxy.cut().await;
    app.append(5..10).await;
    write_secret(&app, "url", &app.url);

    relay.logged("secrets reloaded").await;
    app.records(10).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn reloads_the_database_password_while_other_secrets_are_broken() {
    let (app, receiver) = (TestApp::ready().await, Receiver::start(Duration::ZERO));
    let headers = write_secret(&app, "headers", "X-Team: billing");
    receiver.subscribe(&app, "billing", &format!("headers = '{headers}'"));
    let operators = write_secret(&app, "operators", &app.url);
    app.edit("[kafka]", &format!("[operators]\ndatabase = '{operators}'\n[kafka]"));

    let url = create_user(&app).await;
    let relay = app.serve_fast();
    app.append(0..5).await;
    receiver.accepts(5).await;

    std::fs::remove_file(app.path().join("headers")).unwrap();
    write_secret(&app, "operators", "not a URL");
    relay.logged("SECRETS_REFUSED").await;
    write_secret(&app, "url", revoke(&app, url).await.as_str());
    app.append(5..10).await;
    receiver.accepts(10).await;

    // The new password is in use, but success is logged only once every secret is valid.
    assert!(!relay.log().contains("secrets reloaded"), "{}", relay.log());

    write_secret(&app, "headers", "X-Team: billing");
    write_secret(&app, "operators", &app.url);
    relay.logged("secrets reloaded").await;
}
