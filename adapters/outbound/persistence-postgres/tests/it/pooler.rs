//! The store and the inbox behind a pooler in transaction mode, where each transaction may get a
//! different backend. The pooler has two backends.
//!
//! `store.inbox` takes the consumer, the handler, the number of connections and the limit of stored
//! records. `event` takes an id, an ordering key and an offset.

use crate::connection::apply;
use crate::relay::{Worker, append};
use crate::test_db::{Login, TestDatabase, run};
use application_core::inbox::ports::{
    AttemptInfo, FailedAttempt, Handler, Inbox as _, Received, Webhook,
};
use application_core::jobs::ports::MaintenanceStore as _;
use conformance::suite::inbox::{consumer, event};
use domain_core::inbox::Answer;
use outbound_persistence_postgres::{PostgresStore, TlsPolicy};
use sqlx::{ConnectOptions as _, Executor as _, Postgres, Transaction};
use std::sync::Arc;
use std::time::Duration;
use testkit::pooler::Pooler;
use tokio::sync::watch;
use tokio::task::JoinSet;

#[test]
fn relays_every_event_through_a_pooler_without_errors() {
    run(async |test_db| {
        append(test_db, 3_000).await;
        let server = test_db.options(Login::Relay);
        let pooler = Pooler::start(&server).await;
        let store =
            || PostgresStore::with_deadline(pooler.options(&server), 4, Duration::from_mins(1));
        let (mut worker, other) = (Worker::new(store()), Worker::new(store()));
        let (lanes, mut delivered) = (worker.lanes().await, 0);
        while delivered < 3_000 {
            // Both clients share the backends, and use the same names for different prepared
            // statements.
            let (delivery, read, maintained) = tokio::join!(
                worker.deliver_once(),
                other.read(&lanes),
                other.store.maintain(Default::default())
            );
            read.expect("a database response");
            maintained.expect("a database response");
            delivered += delivery.concat().len();
        }
        assert_eq!(delivered, 3_000);

        worker.store.close().await;
        other.store.close().await;
    });
}

#[test]
fn a_pooled_and_a_direct_url_reach_the_same_database() {
    run(async |test_db| {
        let server = test_db.options(Login::Relay);
        let pooler = Pooler::start(&server).await;
        let (owner, pooled) =
            (test_db.store(Login::Owner), PostgresStore::new(pooler.options(&server), 1));
        assert!(owner.is_same_database(&pooled).await.expect("a database response"));
        assert!(pooled.is_same_database(&owner).await.expect("a database response"));
    });
}

const CREDIT: &str = "INSERT INTO ledger VALUES ($1, 1)";
const DEBIT: &str = "INSERT INTO ledger VALUES ($1, -1)";

async fn create_ledger(test_db: &TestDatabase) {
    let table = "CREATE TABLE ledger (event_id text PRIMARY KEY, amount integer); GRANT ALL ON ledger TO countersign_consumer";
    test_db.session(Login::Owner).await.execute(table).await.expect("a table");
}

/// The number of entries and their sum.
async fn ledger(test_db: &TestDatabase) -> (i64, i64) {
    let totals = sqlx::query_as("SELECT count(*), sum(amount) FROM ledger");
    totals.fetch_one(&mut test_db.session(Login::Owner).await).await.expect("totals")
}

/// Runs `sql` as a named statement.
/// The first call waits for the second, so both server connections are used.
fn handler(
    sql: &'static str,
    calls: &watch::Sender<u32>,
) -> Handler<Transaction<'static, Postgres>> {
    let calls = calls.clone();
    Arc::new(move |mut tx, event| {
        let calls = calls.clone();
        Box::pin(async move {
            sqlx::query(sql).bind(event.event_id.as_str()).execute(&mut *tx).await?;
            calls.send_modify(|calls| *calls += 1);
            calls.subscribe().wait_for(|calls| *calls >= 2).await?;
            Ok(tx)
        })
    })
}

#[test]
fn inbox_applies_every_event_through_a_pooler_without_errors() {
    for parameter in ["", "&pgbouncer=true", "&statement-cache-capacity=0"] {
        run(async |test_db| {
            create_ledger(test_db).await;
            let server = test_db.options(Login::Consumer);
            let pooler = Pooler::start(&server).await;
            let store =
                PostgresStore::at(&(pooler.url(&server) + parameter), TlsPolicy::Verified, 4)
                    .expect("a URL");
            let inbox = store.inbox(consumer("a"), handler(CREDIT, &watch::Sender::new(0)), 3, 100);

            let mut partitions = JoinSet::new();
            for partition in 0..3 {
                let inbox = inbox.clone();
                partitions.spawn(async move {
                    for offset in 0..200 {
                        let event =
                            Arc::new(event(&format!("e-{partition}-{offset}"), "k", offset));
                        let answers =
                            inbox.apply(&[Arc::clone(&event), event]).await.expect("applied");
                        assert_eq!(answers, [Answer::Applied, Answer::Duplicate]);
                        // Also run a query on the store's own pool, which is separate.
                        assert!(
                            inbox
                                .released("topic", partition)
                                .await
                                .expect("a database response")
                                .is_empty()
                        );
                    }
                });
            }

            partitions.join_all().await;
            assert_eq!(ledger(test_db).await, (600, 600));
        });
    }
}

/// sqlx looks up an unknown type between preparing a statement and running it.
#[test]
fn a_handler_reads_a_custom_type_without_a_statement_cache() {
    run(async |test_db| {
        let mut owner = test_db.session(Login::Owner).await;
        owner.execute("CREATE TYPE mood AS ENUM ('calm')").await.expect("a type");
        let server = test_db.options(Login::Consumer);
        let pooler = Pooler::start(&server).await;
        let reads_mood: Handler<Transaction<'static, Postgres>> = Arc::new(|mut tx, _| {
            Box::pin(async move {
                sqlx::query("SELECT 'calm'::mood").fetch_one(&mut *tx).await?;
                Ok(tx)
            })
        });

        for (route, options) in [("pooled", pooler.options(&server)), ("direct", server)] {
            let store = PostgresStore::new(options.statement_cache_capacity(0), 1);
            let inbox = store.inbox(consumer(route), Arc::clone(&reads_mood), 1, 100);
            for id in ["e-1", "e-2"] {
                assert_eq!(apply(&inbox, id).await.expect(route), Answer::Applied);
            }
        }
    });
}

/// Both handlers' statements get the same name and parameters, each on its own backend, so a mix-up
/// raises no error.
#[test]
fn handler_never_runs_another_clients_prepared_statement() {
    run(async |test_db| {
        create_ledger(test_db).await;
        let server = test_db.options(Login::Consumer);
        let pooler = Pooler::start(&server).await;
        let calls = watch::Sender::new(0);
        let [credits, debits] = [CREDIT, DEBIT].map(|sql| {
            let store = PostgresStore::new(pooler.options(&server), 1);
            store.inbox(consumer("a"), handler(sql, &calls), 1, 100)
        });
        let batches =
            [0, 1, 2, 3].map(|offset| [Arc::new(event(&format!("e-{offset}"), "k", offset))]);
        tokio::try_join!(credits.apply(&batches[0]), debits.apply(&batches[1])).expect("applied");

        // With one backend occupied, both inboxes get the other.
        let occupant = pooler.options(&server).extra_float_digits(None);
        let mut occupant = occupant.connect().await.expect("a session");
        occupant.execute("BEGIN").await.expect("a transaction");
        credits.apply(&batches[2]).await.expect("applied");
        debits.apply(&batches[3]).await.expect("applied");
        // Two credits and two debits cancel out only if each handler ran its own statement.
        assert_eq!(ledger(test_db).await, (4, 0));
    });
}

#[test]
fn concurrent_migrations_work_through_a_pooler() {
    run(async |test_db| {
        let server = test_db.options(Login::Business);
        let empty = format!(
            "DROP SCHEMA countersign CASCADE; CREATE SCHEMA countersign AUTHORIZATION {}",
            server.get_username()
        );
        test_db
            .session(Login::Owner)
            .await
            .execute(sqlx::AssertSqlSafe(empty))
            .await
            .expect("emptied");

        let pooler = Pooler::start(&server).await;
        let store =
            PostgresStore::with_deadline(pooler.options(&server), 4, Duration::from_mins(1));
        tokio::try_join!(store.migrate(), store.migrate(), store.migrate()).expect("migrated");
        assert!(store.is_migrated().await.expect("a database response"));
    });
}

#[test]
fn endpoint_deliveries_outnumber_the_connections_of_a_pooler() {
    /// Answers only when 100 requests are in flight.
    struct BarrierEndpoint(tokio::sync::Barrier);

    #[async_trait::async_trait]
    impl Webhook for BarrierEndpoint {
        async fn send(&self, _: &Received, _: AttemptInfo) -> Result<(), FailedAttempt> {
            tokio::time::timeout(Duration::from_mins(1), self.0.wait())
                .await
                .expect("100 requests at once");
            Ok(())
        }
    }

    run(async |test_db| {
        let server = test_db.options(Login::Consumer);
        let pooler = Pooler::start(&server).await;
        let store =
            PostgresStore::with_deadline(pooler.options(&server), 4, Duration::from_mins(1));
        let inbox = store.webhook_inbox(
            consumer("a"),
            Arc::new(BarrierEndpoint(tokio::sync::Barrier::new(100))),
            10,
        );

        // 100 requests can be in flight only if none of them holds a connection.
        for expected in [Answer::Applied, Answer::Duplicate] {
            let attempts = (0..600).map(|offset| {
                let (inbox, id) = (inbox.clone(), format!("e-{offset}"));
                async move {
                    inbox
                        .attempt(
                            &Arc::new(event(&id, &id, offset)),
                            AttemptInfo { number: 1, record_time: None },
                        )
                        .await
                        .expect("a database response")
                }
            });
            assert_eq!(JoinSet::from_iter(attempts).join_all().await, [expected; 600]);
        }
    });
}

#[test]
fn a_handler_cannot_commit_a_batch_through_a_pooler() {
    run(async |test_db| {
        create_ledger(test_db).await;
        let server = test_db.options(Login::Consumer);
        let pooler = Pooler::start(&server).await;
        let store =
            PostgresStore::at(&(pooler.url(&server) + "&pgbouncer=true"), TlsPolicy::Verified, 1);

        let commits: Handler<Transaction<'static, Postgres>> = Arc::new(|mut tx, event| {
            Box::pin(async move {
                let credit = sqlx::query(CREDIT).bind(event.event_id.as_str());
                credit.execute(&mut *tx).await?;
                tx.commit().await?;
                Err("the handler fails after its commit".into())
            })
        });
        let inbox = store.expect("a URL").inbox(consumer("a"), commits, 1, 100);

        // A handler may commit only an event that is alone in its batch. That event then counts as
        // applied, although the handler fails afterwards.
        let events = [1, 2].map(|offset| Arc::new(event(&format!("e-{offset}"), "k", offset)));
        inbox.apply(&events).await.expect_err("the guard rejects the commit");
        for batch in [&events[..1], &events[1..]] {
            assert_eq!(inbox.apply(batch).await.expect("applied"), [Answer::Applied]);
        }
        assert_eq!(ledger(test_db).await, (2, 2));
    });
}

#[test]
fn callers_share_the_open_connections_at_the_poolers_client_limit() {
    run(async |test_db| {
        let server = test_db.options(Login::Relay);
        let pooler = Pooler::with(&server, "max_client_conn = 2").await;
        let store =
            PostgresStore::with_deadline(pooler.options(&server), 8, Duration::from_mins(1));
        let mut callers = JoinSet::new();
        for store in vec![store; 16] {
            callers.spawn(async move { store.store_id().await.expect("a transaction") });
        }
        assert_eq!(callers.join_all().await.len(), 16);
    });
}
