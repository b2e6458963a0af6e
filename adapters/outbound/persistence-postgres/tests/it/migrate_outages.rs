//! A migration ends when a reply is lost, but never while its transaction is still running. It
//! finds that out with a *probe*, from another connection.
//!
//! `platform`, `migrate_receipts` and `import_layout1` are smaller commands that use the same kind
//! of connection as `migrate`. A test picks the message to lose by a fragment of its text.

use crate::test_db::{Login, TestDatabase, run};
use application_core::error_chain;
use application_core::store::StoreError;
use outbound_persistence_postgres::{Layout1, PostgresStore};
use sqlx::postgres::PgSslMode;
use sqlx::{AssertSqlSafe, Executor as _, PgConnection};
use std::fmt::Debug;
use std::net::{Ipv4Addr, ToSocketAddrs as _};
use std::time::Duration;
use testkit::pooler::Pooler;
use testkit::tcp_proxy::{Outage, TcpProxy};
use testkit::wait::{LIMIT, pass};
use tokio::time::timeout;

const DEADLINE: Duration = Duration::from_secs(5);
/// Long enough for a probe to time out, and for the grace period after it.
const LONG_WAIT: Duration = Duration::from_secs(15);

/// The advisory lock that serializes migrations.
const MIGRATION_LOCK: &str = "SELECT pg_advisory_xact_lock(x'636e74727369676e'::bigint)";
/// Only a migration sends both in one message.
const BEGIN: &str = "READ WRITE; SET LOCAL statement_timeout = 0";

/// The owner's store, behind a proxy.
struct Proxied {
    store: PostgresStore,
    proxy: TcpProxy,
}

impl Proxied {
    async fn new(test_db: &TestDatabase) -> Self {
        let options = test_db.options(Login::Owner);
        let server = (options.get_host(), options.get_port()).to_socket_addrs();
        let server = server.expect("a host").next().expect("an address");
        let proxy = TcpProxy::to(server).await;

        let options =
            options.host("127.0.0.1").port(proxy.address.port()).ssl_mode(PgSslMode::Disable);
        let store = PostgresStore::with_deadline(options, 2, DEADLINE);
        Self { store, proxy }
    }

    /// Silences the open connections at the first message that contains `text`, and returns the
    /// error of `command`. New connections work.
    async fn lose<T: Debug>(
        &mut self,
        text: &'static str,
        command: impl AsyncFnOnce(&PostgresStore) -> Result<T, StoreError>,
    ) -> StoreError {
        self.proxy.start_outage_at(Outage::Silent, move |message| {
            String::from_utf8_lossy(message).contains(text)
        });
        let outage = async {
            self.proxy.outage_started().await;
            self.proxy.end_outage();
        };

        let command = command(&self.store);
        let ended = timeout(LIMIT, async { tokio::join!(command, outage) }).await;
        let (result, ()) = ended.expect("the command ends");

        // A backend that was silenced during its login would block every DROP DATABASE for a
        // minute.
        self.proxy.cut().await;
        self.proxy.restore().await;

        result.expect_err("a message was lost")
    }

    fn assert_timed_out(&self, error: &StoreError) {
        let expected = format!("{} did not answer a query within 5s", self.proxy.address);
        assert!(matches!(error, StoreError::Unavailable(_)), "{error:?}");
        assert!(error_chain(error).contains(&expected), "{error:?}");
    }
}

/// Returns a session that holds the locks until it is dropped.
async fn hold(test_db: &TestDatabase, locks: &str) -> PgConnection {
    let mut session = test_db.session(Login::Owner).await;
    let begin = AssertSqlSafe(format!("BEGIN; {locks}"));
    session.execute(begin).await.expect("locked");
    session
}

fn assert_unknown(error: &StoreError) {
    assert!(matches!(error, StoreError::OutcomeUnknown(_)), "{error:?}");
    assert!(error_chain(error).contains("run the command again"), "{error:?}");
}

#[test]
fn short_queries_have_a_deadline() {
    run(async |test_db| {
        let mut platform = Proxied::new(test_db).await;
        let mut receipts = Proxied::new(test_db).await;
        let mut import = Proxied::new(test_db).await;

        let detect =
            async |store: &PostgresStore| store.import_layout1(&Layout1::Detect, drop).await;
        let errors = tokio::join!(
            platform.lose("server_version_num", PostgresStore::platform),
            receipts.lose(BEGIN, PostgresStore::migrate_receipts),
            import.lose(BEGIN, detect),
        );

        platform.assert_timed_out(&errors.0);
        receipts.assert_timed_out(&errors.1);
        import.assert_timed_out(&errors.2);
    });
}

#[test]
fn the_poll_for_blockers_has_a_deadline() {
    run(async |test_db| {
        let mut proxied = Proxied::new(test_db).await;
        let _blocker = hold(test_db, "LOCK countersign.installation").await;

        let poll = "SELECT DISTINCT virtualtransaction";
        let error = proxied.lose(poll, PostgresStore::migrate).await;

        proxied.assert_timed_out(&error);
    });
}

#[test]
fn a_lost_commit_reply_is_an_unknown_outcome() {
    run(async |test_db| {
        let mut proxied = Proxied::new(test_db).await;

        // The server's CommandComplete message.
        let reply = "C\0\0\0\x0bCOMMIT";
        let error = proxied.lose(reply, PostgresStore::migrate_receipts).await;

        assert_unknown(&error);
        proxied.store.migrate_receipts().await.expect("repeated");
    });
}

#[test]
fn waits_for_another_run_whether_or_not_a_probe_can_connect() {
    run(async |test_db| {
        let locks = format!("{MIGRATION_LOCK}; LOCK countersign.outbox_event");
        let other_run = hold(test_db, &locks).await;
        let probed = Proxied::new(test_db).await;
        let unprobed = Proxied::new(test_db).await;

        // Both runs wait for the locks. Once the first is waiting, its proxy sends new connections
        // to an unused port, so that its probes fail.
        let without_probe = unprobed.store.migrate_schema(drop);
        let with_probe = async {
            test_db.await_lock_wait().await;
            let [unused] = testkit::ports::reserve();
            unprobed.proxy.redirect((Ipv4Addr::LOCALHOST, unused).into());

            let finish = async {
                pass(LONG_WAIT).await;
                drop(other_run);
            };
            tokio::join!(probed.store.migrate_receipts(), finish).0
        };

        tokio::try_join!(without_probe, with_probe).expect("both runs waited");
    });
}

#[test]
fn waits_for_a_slow_statement_and_a_slow_commit_behind_a_pooler() {
    run(async |test_db| {
        let server = test_db.options(Login::Relay);
        let user = server.get_username();
        let seconds = LONG_WAIT.as_secs();
        let mut owner = test_db.session(Login::Owner).await;
        let empty = format!(
            "DROP SCHEMA countersign CASCADE; CREATE SCHEMA countersign AUTHORIZATION {user}"
        );
        owner.execute(AssertSqlSafe(empty)).await.expect("emptied");

        let pooler = Pooler::with(&server, "server_round_robin = 1").await;
        let store = PostgresStore::with_deadline(pooler.options(&server), 2, DEADLINE);
        store.migrate().await.expect("installed");

        // Without its `installation` row, the next migration inserts one again. That statement and
        // its commit are each made to outlast the store's deadline.
        let slow_down = format!(
            "DELETE FROM countersign.installation;
             CREATE FUNCTION public.slow() RETURNS trigger LANGUAGE plpgsql
                 AS 'BEGIN PERFORM pg_sleep({seconds}); RETURN NULL; END';
             CREATE TRIGGER slow_statement AFTER INSERT ON countersign.installation
                 EXECUTE FUNCTION public.slow();
             CREATE CONSTRAINT TRIGGER slow_commit AFTER INSERT ON countersign.installation
                 INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION public.slow()"
        );
        owner.execute(AssertSqlSafe(slow_down)).await.expect("slowed");

        let start = std::time::Instant::now();
        store.migrate().await.expect("the migration waited");
        assert!(start.elapsed() >= 2 * LONG_WAIT);
    });
}

/// These wait for the server's idle timeout of a minute.
mod release_tier {
    use super::*;

    #[test]
    fn fails_once_the_server_has_ended_the_transaction_of_a_lost_statement() {
        run(async |test_db| {
            let mut proxied = Proxied::new(test_db).await;

            // A part of the query that reads the migration history.
            let history = "encode(checksum, 'hex')";
            let error = proxied.lose(history, PostgresStore::migrate).await;

            assert!(matches!(error, StoreError::Unavailable(_)), "{error:?}");
            assert!(error_chain(&error).contains("transaction has ended"), "{error:?}");
            proxied.store.migrate().await.expect("repeated");
        });
    }

    #[test]
    fn a_lost_commit_request_is_an_unknown_outcome() {
        run(async |test_db| {
            let mut proxied = Proxied::new(test_db).await;

            let install = PostgresStore::migrate_receipts;
            let error = proxied.lose("COMMIT\0", install).await;

            assert_unknown(&error);
            proxied.store.migrate_receipts().await.expect("repeated");
        });
    }
}
