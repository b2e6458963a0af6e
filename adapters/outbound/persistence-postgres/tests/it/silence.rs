//! A connection pool must regain its full capacity after the server has stopped answering while its
//! connections stayed open. A TCP proxy simulates that silence.

use crate::connection::apply;
use crate::test_db::{Login, TestDatabase, run};
use application_core::inbox::ports::Handler;
use conformance::suite::inbox::consumer;
use outbound_persistence_postgres::PostgresStore;
use sqlx::postgres::PgConnectOptions;
use sqlx::{Postgres, Transaction};
use std::sync::Arc;
use std::time::Duration;
use testkit::tcp_proxy::{Outage, TcpProxy};
use testkit::wait::{LIMIT, eventually};
use tokio::sync::Barrier;
use tokio::time::timeout;

/// A ping is a lone `Sync` message.
const PING: &[u8] = b"S\0\0\0\x04";

/// Starts a proxy, and returns it with the options that connect through it. The caller must cut the
/// proxy at the end, because an unfinished login delays every `DROP DATABASE`.
async fn behind_proxy(test_db: &TestDatabase) -> (TcpProxy, PgConnectOptions) {
    let options = test_db.options(Login::Owner);
    let proxy = TcpProxy::to(([127, 0, 0, 1], options.get_port()).into()).await;
    let options = options.host("127.0.0.1").port(proxy.address.port());
    (proxy, options)
}

#[test]
fn the_stores_pool_regains_a_connection_that_was_being_returned() {
    run(async |test_db| {
        let (mut proxy, options) = behind_proxy(test_db).await;
        let store = PostgresStore::new(options, 1);

        // A connection goes back to sqlx, which pings it, if another task has just begun to wait.
        proxy.start_outage_at(Outage::Silent, |message| message == PING);
        let contend = async {
            loop {
                let _ = tokio::join!(store.quoted_user(), store.quoted_user());
            }
        };
        tokio::select! {
            () = proxy.outage_started() => proxy.end_outage(),
            _ = timeout(LIMIT, contend) => panic!("no connection was returned"),
        }

        // The pool has one connection, so this fails if the silent one still occupies its place.
        eventually("the store answers", async || store.store_id().await.ok()).await;
        proxy.cut().await;
    });
}

#[test]
fn the_handlers_pool_regains_a_connection_that_was_being_returned() {
    run(async |test_db| {
        let (mut proxy, options) = behind_proxy(test_db).await;
        let store = PostgresStore::new(options, 1);
        let (connections, max_stored) = (2, 100);
        let inbox = store
            .inbox(consumer("a"), pairing_handler(), connections, max_stored)
            .with_handler_timeout(2 * LIMIT);
        let apply_pair = async |[first, second]: [&str; 2]| {
            tokio::join!(
                eventually(first, async || apply(&inbox, first).await.ok()),
                eventually(second, async || apply(&inbox, second).await.ok()),
            )
        };

        // Each returned connection gets two pings, and only the first has a deadline.
        // The silence starts at the last of the two connections' four pings.
        let mut pings_to_answer = 0..3;
        proxy.start_outage_at(Outage::Silent, move |message| {
            message == PING && pings_to_answer.next().is_none()
        });
        apply_pair(["e-1", "e-2"]).await;
        timeout(LIMIT, proxy.outage_started()).await.expect("a fourth ping");
        proxy.end_outage();

        // This completes only if the pool has both connections again.
        apply_pair(["e-3", "e-4"]).await;
        proxy.cut().await;
    });
}

/// A handler that returns only when a second call is running, so it needs two connections.
fn pairing_handler() -> Handler<Transaction<'static, Postgres>> {
    let pair = Arc::new(Barrier::new(2));
    Arc::new(move |tx, _| {
        let pair = Arc::clone(&pair);
        Box::pin(async move {
            pair.wait().await;
            Ok(tx)
        })
    })
}

/// A call that gets no connection searches for the primary server. Here its future is *parked*:
/// kept alive, but no longer polled.
#[test]
fn a_parked_search_for_the_primary_does_not_block_other_calls_for_ever() {
    run(async |test_db| {
        let (mut proxy, options) = behind_proxy(test_db).await;
        let store = PostgresStore::with_deadline(options, 1, Duration::from_millis(1_500));
        proxy.start_silence();

        // The pool's own attempt opens the first connection, and the search opens the second.
        let mut parked = Box::pin(store.store_id());
        let searching = eventually("a search", async || (proxy.connections() >= 2).then_some(()));
        tokio::select! {
            _ = &mut parked => {}
            () = searching => {}
        }

        let result = timeout(LIMIT, store.store_id()).await.expect("the call returns");
        result.expect_err("the server is silent");
        proxy.cut().await;
    });
}
