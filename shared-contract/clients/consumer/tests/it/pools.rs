//! With `Consumer::with_pool`, handlers get the role, search path and isolation level of the
//! application's pool. `Consumer::new` opens separate connections, and runs no handler there
//! with another role or search path.

use crate::fixture::{ConsumerFixture, OrderPlaced, record_effect};
use crate::log;
use countersign_consumer::testing::{Delivery, TestInbox};
use countersign_consumer::{Consumer, Received};
use sqlx::postgres::{PgConnectOptions, PgPoolOptions};
use sqlx::{AssertSqlSafe, Executor as _, PgPool};

/// A pool that logs in as the owner of `tenant.secret`, and then switches to a role from which row
/// security hides that table's row. It also sets a search path and an isolation level.
async fn tenant_pool(fixture: &ConsumerFixture) -> PgPool {
    let name = &fixture.topic;
    let setup = format!(
        r#"CREATE ROLE "{name}-tenant" IN ROLE countersign_consumer;
           CREATE ROLE "{name}" LOGIN PASSWORD 'first' IN ROLE "{name}-tenant";
           CREATE SCHEMA tenant;
           CREATE TABLE tenant.seen (role text, isolation text, secrets bigint);
           CREATE TABLE tenant.secret AS SELECT 1 AS value;
           ALTER TABLE tenant.secret ENABLE ROW LEVEL SECURITY, OWNER TO "{name}";
           GRANT USAGE ON SCHEMA tenant TO "{name}-tenant";
           GRANT ALL ON tenant.seen, tenant.secret, effect, bad TO "{name}-tenant""#
    );
    fixture.pool.execute(AssertSqlSafe(setup)).await.unwrap();

    let session = format!(
        r#"SET ROLE "{name}-tenant"; SET search_path = tenant; SET default_transaction_isolation = serializable"#
    );
    pool_with(session, login(fixture, "first"))
}

/// A pool of one connection, which first runs the statements of `session`.
fn pool_with(session: String, options: PgConnectOptions) -> PgPool {
    PgPoolOptions::new()
        .max_connections(1)
        .after_connect(move |connection, _| {
            let session = AssertSqlSafe(session.clone());
            Box::pin(async move { connection.execute(session).await.map(drop) })
        })
        .connect_lazy_with(options)
}

fn login(fixture: &ConsumerFixture, password: &str) -> PgConnectOptions {
    let options = (*fixture.pool.connect_options()).clone();
    options.username(&fixture.topic).password(password)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn handlers_run_in_the_pools_sessions_and_follow_its_password() {
    let fixture = ConsumerFixture::new().await;
    let (pool, name) = (tenant_pool(&fixture).await, &fixture.topic);
    let consumer = Consumer::with_pool("notes", &pool)
        .handle(async |tx, _: Received<OrderPlaced>| {
            let record = "INSERT INTO seen SELECT current_user, \
                          current_setting('transaction_isolation'), count(*) FROM secret";
            tx.execute(record).await?;
            Ok(())
        })
        .subscribe(fixture.configuration())
        .unwrap();

    let apply = async |sequence| {
        fixture.order("a", sequence);
        fixture.flush();
        fixture.await_caught_up().await;
    };

    let rotate = async {
        apply(1).await;
        let change_password = format!(r#"ALTER ROLE "{name}" PASSWORD 'second'"#);
        fixture.pool.execute(AssertSqlSafe(change_password)).await.unwrap();
        pool.set_connect_options(login(&fixture, "second"));
        let disconnect =
            "SELECT pg_terminate_backend(pid, 60000) FROM pg_stat_activity WHERE usename = $1";
        sqlx::query(disconnect).bind(name).execute(&fixture.pool).await.unwrap();
        apply(2).await;

        // A failed record is stored through the consumer's own connections, so this proves that
        // they use the new password too.
        fixture.send("b", b"not an event");
        fixture.flush();
        fixture.await_holds(1).await;
    };
    consumer.run(rotate).await.unwrap();

    let seen = sqlx::query_as("SELECT * FROM tenant.seen").fetch_all(&fixture.pool);
    let seen: Vec<(String, String, i64)> = seen.await.unwrap();
    // Both events saw the pool's role and isolation level, and no secret row.
    let expected = (format!("{name}-tenant"), "serializable".to_owned(), 0);
    assert_eq!(seen, [expected.clone(), expected]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn separate_connections_run_no_handler_with_another_role_or_search_path() {
    let fixture = ConsumerFixture::new().await;
    let consumer = Consumer::new("notes", &tenant_pool(&fixture).await).on(record_effect);
    let consumer = consumer.subscribe(fixture.configuration()).unwrap();
    fixture.order("a", 1);
    fixture.flush();

    let error = consumer.run(testkit::wait::pass(testkit::wait::LIMIT)).await.unwrap_err();
    for part in ["role", "search path", "`with_pool`", "`ignore_pool_settings`"] {
        assert!(format!("{error:?}").contains(part), "{error:?}");
    }

    // The event has neither been applied nor counted as failed.
    let outcomes = "SELECT FROM effect UNION ALL SELECT FROM countersign.inbox_hold";
    assert_eq!(fixture.pool.fetch_all(outcomes).await.unwrap().len(), 0);
}

async fn deliver(consumer: Consumer) -> Option<Delivery> {
    let event = Received::builder_for("shop.order.placed", 2, serde_json::json!({"total": 1}));
    let inbox = TestInbox::new(consumer.on(record_effect)).unwrap();
    inbox.deliver(&event.build().unwrap()).await.ok()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn separate_connections_run_handlers_whose_statements_mean_the_same() {
    log::capture();
    let fixture = ConsumerFixture::new().await;
    let options = || (*fixture.pool.connect_options()).clone();
    let pool = |session: &str| pool_with(session.to_owned(), options());

    let (busy, closed) = (pool("SELECT"), pool("SELECT"));
    let _only_connection = busy.acquire().await.unwrap();
    closed.close().await;
    for pool in [
        busy,
        closed,
        pool("SET search_path = public"),
        pool("SET search_path = absent, public"),
        pool("RESET ROLE"),
        pool("SET application_name = shop"),
        pool("SET statement_timeout = '5s'"),
        pool("SET default_transaction_isolation = serializable"),
        // Both kinds of connection get the settings of the connect options.
        pool_with("SELECT".to_owned(), options().options([("search_path", "countersign,public")])),
        // The comparison itself fails.
        pool("SELECT pg_sleep(60)"),
    ] {
        assert_eq!(deliver(Consumer::new("notes", &pool)).await, Some(Delivery::Applied));
    }
    assert_eq!(log::count("the pool's isolation level"), 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn separate_connections_may_ignore_the_pools_settings() {
    let fixture = ConsumerFixture::new().await;
    let pool = tenant_pool(&fixture).await;

    assert_eq!(deliver(Consumer::new("notes", &pool)).await, None);
    let consumer = Consumer::new("notes", &pool).ignore_pool_settings();
    assert_eq!(deliver(consumer).await, Some(Delivery::Applied));
}
