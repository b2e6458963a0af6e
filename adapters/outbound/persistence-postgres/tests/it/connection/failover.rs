//! A store with several hosts finds the primary and follows it.

use super::server::Server;
use super::{apply, eventually, inbox, message};
use crate::relay::Worker;
use crate::test_db::migrate_and_publish;
use application_core::inbox::ports::ApplyError;
use domain_core::inbox::Answer;
use outbound_persistence_postgres::{PostgresInbox, PostgresStore, TlsPolicy};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;

/// A relay and an inbox with separate stores, so that each has to find the primary itself.
struct Clients {
    url: String,
    worker: Worker,
    inbox: PostgresInbox,
}

impl Clients {
    fn new(url: String) -> Self {
        let store = || PostgresStore::at(&url, TlsPolicy::Optional, 4).expect("a URL");
        Self { worker: Worker::new(store()), inbox: inbox(&store()), url }
    }

    /// Asserts that the relay (the outbox's sender) and the inbox (a consumer's record of applied
    /// events) write to `primary`, and that a new process can migrate. The inbox applies the event
    /// `id`, and the relay delivers one that is appended here.
    async fn assert_use(&mut self, primary: &Server, id: &str) {
        primary.run("SELECT countersign.append('shop.order.placed', 'a', '{}')").await;
        let applied = eventually(async || match apply(&self.inbox, id).await {
            Err(ApplyError::Store(error)) => Err(error),
            result => Ok(result.expect("an outage is not the event's failure")),
        });

        let reached = eventually(async || self.worker.store.store_id().await);
        let fresh = PostgresStore::at(&self.url, TlsPolicy::Optional, 1).expect("a URL");
        let (answer, ..) =
            tokio::join!(applied, reached, eventually(async || fresh.migrate().await));
        assert_eq!(answer, Answer::Applied);
        assert_eq!(primary.run(&consumed(id)).await, 1);
        assert_eq!(self.worker.deliver_once().await.concat().len(), 1);
    }
}

/// A query that returns a row if the inbox has applied this event.
fn consumed(id: &str) -> String {
    format!("SELECT FROM countersign.inbox_consumption WHERE event_id = '{id}'")
}

/// Starts a migrated primary and its streaming standby.
async fn cluster(name: &str) -> (Server, Server) {
    let mut primary = Server::start(&format!("{name}-a")).await;
    migrate_and_publish(&PostgresStore::new(primary.options(), 1)).await;
    let standby = primary.standby(&format!("{name}-b")).await;
    (primary, standby)
}

async fn wait_for_row(server: &Server, sql: &str) {
    eventually(async || (server.run(sql).await > 0).then_some(()).ok_or(sql)).await;
}

async fn wait_for_replay(primary: &Server) {
    wait_for_row(
        primary,
        "SELECT FROM pg_stat_replication WHERE replay_lsn >= pg_current_wal_flush_lsn()",
    )
    .await;
}

async fn promote(standby: &Server) {
    assert_eq!(standby.run("SELECT WHERE pg_promote()").await, 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn follows_a_promotion_and_skips_the_demoted_primary() {
    let (mut a, mut b) = cluster("promotion").await;
    let hosts = format!("{},{}", b.address(), a.address());
    let mut clients = Clients::new(a.url(&hosts, "target_session_attrs=read-write"));
    clients.assert_use(&a, "before").await;

    // A URL with only the standby is rejected.
    let standby_only = PostgresStore::new(b.options(), 1);
    let error = message(&standby_only.store_id().await.expect_err("a standby"));
    assert!(error.contains("is a standby"), "{error}");

    // Without a primary, the error names both hosts.
    wait_for_replay(&a).await;
    a.stop().await;
    let error = message(&clients.worker.store.store_id().await.expect_err("no primary"));
    for part in [a.address(), format!("{}: the server is a standby", b.address())] {
        assert!(error.contains(&part), "{error}");
    }

    // The promoted standby is used, and knows the event that was applied before.
    promote(&b).await;
    clients.assert_use(&b, "promoted").await;
    assert_eq!(
        apply(&clients.inbox, "before").await.expect("a database response"),
        Answer::Duplicate
    );

    // Switch back while the clients are idle: their selected host accepts connections, but as a
    // standby.
    b.add_standby(&a.folder);
    a.start_again().await;
    wait_for_replay(&b).await;
    b.stop().await;
    promote(&a).await;
    a.add_standby(&b.folder);
    b.start_again().await;
    clients.assert_use(&a, "switched-back").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn leaves_a_primary_that_turns_read_only_without_disconnecting() {
    let (a, b) = cluster("fenced").await;
    let mut clients = Clients::new(a.url(&format!("{},{}", a.address(), b.address()), ""));
    clients.assert_use(&a, "before").await;
    wait_for_replay(&a).await;
    a.run("ALTER SYSTEM SET default_transaction_read_only = on").await;
    a.run("SELECT pg_reload_conf()").await;
    wait_for_row(&a, "SELECT WHERE current_setting('transaction_read_only')::boolean").await;
    promote(&b).await;
    clients.assert_use(&b, "after").await;
    assert_eq!(a.run(&consumed("after")).await, 0);

    // As in libpq, `primary` considers only recovery.
    let store = PostgresStore::at(
        &format!("{}target_session_attrs=primary", clients.url),
        TlsPolicy::Optional,
        1,
    );
    apply(&inbox(&store.expect("a URL")), "primary").await.expect("applied");
    assert_eq!(a.run(&consumed("primary")).await, 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn leaves_a_host_that_hangs() {
    let (a, b) = cluster("hang").await;
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("bound");
    let hosts = format!("{},{}", listener.local_addr().expect("an address"), b.address());
    let (hang, hanging) = watch::channel(false);

    // A proxy for the primary. Once `hang` is set, its connections stay open but pass nothing on.
    let upstream = a.address();
    tokio::spawn(async move {
        while let Ok((mut client, _)) = listener.accept().await {
            let mut server = TcpStream::connect(&upstream).await.expect("the server");
            let mut hanging = hanging.clone();
            tokio::spawn(async move {
                tokio::select! {
                    biased;
                    _ = hanging.wait_for(|hanging| *hanging) => {}
                    _ = tokio::io::copy_bidirectional(&mut client, &mut server) => return,
                }
                std::future::pending::<()>().await;
            });
        }
    });

    let mut clients = Clients::new(a.url(&hosts, "connect_timeout=3"));
    clients.assert_use(&a, "before").await;
    wait_for_replay(&a).await;
    hang.send_replace(true);
    promote(&b).await;
    clients.assert_use(&b, "after").await;
}
