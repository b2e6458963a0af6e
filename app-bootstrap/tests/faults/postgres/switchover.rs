//! In a blue/green switchover, the old server (blue) becomes read-only and keeps its connections,
//! while its address moves to the new one (green). The relay must reconnect and deliver from green
//! without a restart.

use super::{
    NOTHING_PENDING, app_on, append_numbered, assert_numbered_in_order, execute, wait_until,
};
use crate::app::eventually;
use crate::server::Server;
use testkit::tcp_proxy::TcpProxy;

/// Makes blue read-only, redirects its address to green, and checks that the relay delivers from
/// there. `scope` is the target of the `ALTER` that does so, with NAME for the database's name.
async fn follows_the_address(scope: &str) {
    let mut blue = Server::start("postgres", &[]);
    let mut app = app_on(&mut blue).await;
    app.prepare();
    let mut green = Server::start_on(blue.copy().await, "postgres", &[]);
    green.url().await;

    let (proxy, on_blue) = (TcpProxy::to(blue.address()).await, app.url.clone());
    app.url = on_blue.replace(&blue.address().to_string(), &proxy.address.to_string());
    let _relay = app.serve_fast();
    wait_until(&on_blue, "EXISTS (SELECT FROM countersign.outbox_worker)").await;

    let scope = scope.replace("NAME", &app.topic);
    execute(&on_blue, &format!("ALTER {scope} SET default_transaction_read_only = on")).await;
    execute(&on_blue, "SELECT pg_reload_conf()").await;

    // `status` must mention that a server may be read-only on purpose.
    eventually("the advice leaves blue read-only", async || {
        let status = String::from_utf8(app.output(&["status", "--json"]).stdout).unwrap();
        status.contains("leave it read-only").then_some(())
    })
    .await;

    proxy.redirect(green.address());
    append_numbered(&app.url, 1, 20).await;
    wait_until(&app.url, NOTHING_PENDING).await;
    assert_numbered_in_order(&app, 20).await;

    eventually("green is healthy", async || app.output(&["status"]).status.success().then_some(()))
        .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn leaves_a_read_only_server() {
    follows_the_address("SYSTEM").await;
}

mod release_tier {
    #[tokio::test(flavor = "multi_thread")]
    async fn leaves_a_read_only_database() {
        super::follows_the_address("DATABASE NAME").await;
    }
}
