//! Cancels an operation at each message that it exchanges on an application's pool, and checks the
//! connection that the application gets next.

use crate::tcp_proxy::{Outage, TcpProxy};
use crate::wait::LIMIT;
use sqlx::postgres::{PgConnectOptions, PgPoolOptions};
use sqlx::{ConnectOptions as _, Executor as _, PgConnection, PgPool, Row as _};
use tokio::net::lookup_host;
use tokio::time::timeout;

/// Everything that an operation could leave behind in a session. In the simple query protocol, the
/// two times are equal only in a transaction's first statement.
const LEFTOVERS: &str = "
    SELECT 'an open transaction' WHERE transaction_timestamp() <> statement_timestamp()
    UNION ALL SELECT name FROM pg_settings WHERE source = 'session' AND setting <> reset_val
    UNION ALL SELECT name FROM pg_cursors";

/// Runs `operation` with a new pool and the number of the attempt, and drops it one message later
/// each time, until it finishes. Returns how often it was cancelled.
pub async fn at_each_message(
    database: &PgConnectOptions,
    mut operation: impl AsyncFnMut(&PgPool, usize),
) -> usize {
    let mut observer = database.connect().await.unwrap();
    // `assert_clean` writes one row to this table after each attempt.
    let table = "CREATE TABLE IF NOT EXISTS later_write (); TRUNCATE later_write";
    observer.execute(table).await.unwrap();

    let mut addresses = lookup_host((database.get_host(), database.get_port())).await.unwrap();
    let proxy = TcpProxy::to(addresses.next().unwrap()).await;

    let mut messages = 0;
    loop {
        let pool = pool_behind(&proxy, database).await;
        // The proxy stops forwarding after this many messages, and the operation is then dropped.
        proxy.start_outage_after(Outage::Frozen, messages);
        let finished = tokio::select! {
            result = timeout(LIMIT, operation(&pool, messages)) => result.map(|()| true).unwrap(),
            () = proxy.outage_started() => false,
        };

        // An operation's own tasks are cancelled only when the runtime next schedules them.
        tokio::task::yield_now().await;
        proxy.end_outage();

        assert_clean(&pool, &mut observer, messages).await;
        pool.close().await;
        if finished {
            return messages;
        }
        messages += 1;
    }
}

/// A pool whose one connection passes through the proxy. Connections that copy its options do not.
async fn pool_behind(proxy: &TcpProxy, database: &PgConnectOptions) -> PgPool {
    let proxied = database.clone().host("127.0.0.1").port(proxy.address.port());
    let pool = PgPoolOptions::new().max_connections(1).connect_with(proxied).await.unwrap();
    pool.set_connect_options(database.clone());
    pool
}

/// Asserts that the pool's connection has no leftovers, and that a write on it is committed, as
/// seen from the separate connection `observer`.
async fn assert_clean(pool: &PgPool, observer: &mut PgConnection, messages: usize) {
    let rows = pool.fetch_all(LEFTOVERS).await.unwrap();
    let leftovers: Vec<&str> = rows.iter().map(|row| row.get(0)).collect();
    assert_eq!(leftovers, [""; 0], "cancelled after {messages} messages");

    pool.execute("INSERT INTO later_write DEFAULT VALUES").await.unwrap();
    let stored = observer.fetch_all("SELECT FROM later_write").await.unwrap();
    assert_eq!(stored.len(), messages + 1, "the application's write is lost");
}
