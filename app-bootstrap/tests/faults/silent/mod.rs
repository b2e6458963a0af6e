//! Each component must recover by itself after a dependency stops answering without closing its
//! connections. A seed chooses the message at which the outage starts, its kind and its length.
//!
//! Invariant: only the component goes through the proxy. The test submits work and reads results
//! directly, and an outage that never starts fails the case.

mod commands;
mod consumer;
mod executor;
mod http;
mod issuer;
mod pools;
mod records;
mod release_tier;
mod scenario;
mod serve;
mod sessions;
mod site;
mod token_keys;

use crate::app::TestApp;
use crate::pass;
use crate::tcp_proxy::Outage;
use std::time::Duration;
use testkit::service::billing::await_row_count;

/// The outage lasts 20 seconds, so that both the relay's poll for events and its lease renewal are
/// trying to reconnect when it ends. The six events must stay pending until then.
#[tokio::test(flavor = "multi_thread")]
async fn the_relay_resumes_after_postgres_was_silent() {
    let app = TestApp::ready().await;
    let (mut proxy, url) = site::proxy_database(&app.url).await;
    let serving = app.serve_with("countersign.toml", &[("DATABASE_URL", &url)]);

    // The fetch of an idle relay begins with this query.
    proxy.start_outage_at(Outage::Silent, |message| {
        String::from_utf8_lossy(message).contains("countersign.any_pending()")
    });
    proxy.outage_started().await;

    // Closing the open connections saves the wait for their deadlines.
    proxy.cut().await;
    proxy.restore().await;

    app.append(0..6).await;
    pass(Duration::from_secs(20)).await;
    await_row_count(&app, "outbox_waiting", 6).await;
    proxy.end_outage();

    await_row_count(&app, "outbox_waiting", 0).await;
    app.records(6).await;
    assert_eq!(serving.stop().await, Some(0));
}
