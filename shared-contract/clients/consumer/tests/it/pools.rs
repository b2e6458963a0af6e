//! With `Consumer::with_pool`, handlers get the role, search path and isolation level of the
//! application's pool. `Consumer::new` opens separate connections, and warns about each setting
//! that differs.

use crate::fixture::{ConsumerFixture, OrderPlaced, eventually, record_effect};
use crate::log;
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
    PgPoolOptions::new()
        .after_connect(move |connection, _| {
            let session = AssertSqlSafe(session.clone());
            Box::pin(async move { connection.execute(session).await.map(drop) })
        })
        .connect_lazy_with(login(fixture, "first"))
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
async fn separate_connections_warn_about_each_setting_that_differs() {
    log::capture();
    let fixture = ConsumerFixture::new().await;
    let consumer = Consumer::new("notes", &tenant_pool(&fixture).await).on(record_effect);
    let consumer = consumer.subscribe(fixture.configuration()).unwrap();
    fixture.order("a", 1);
    fixture.flush();

    let warned = async {
        fixture.await_applied(1).await;
        for setting in ["role", "search path", "isolation level"] {
            let warning = format!("setting=\"{setting}\"");
            eventually(&warning, async || (log::count(&warning) == 1).then_some(())).await;
        }
    };
    consumer.run(warned).await.unwrap();
}
