//! Databases on the shared PostgreSQL server.
//!
//! Invariant: a template is visible only once it is complete, and is built once for each content of
//! the migrations.

use outbound_persistence_postgres::{PostgresStore, migration_script};
use sqlx::{AssertSqlSafe, Connection as _, Executor as _, PgConnection, Row as _};
use std::hash::{DefaultHasher, Hash, Hasher as _};

/// The superuser's URL of the shared server.
pub fn server() -> String {
    crate::environment("COUNTERSIGN_TEST_POSTGRES_URL")
}

/// `url` with another user and password.
pub fn with_login(url: &str, user: &str, password: &str) -> String {
    let (_login, server) = url.split_once('@').expect("a URL with a login");
    format!("postgres://{user}:{password}@{server}")
}

/// The URL of another database on the same server.
pub fn url(server: &str, database: &str) -> String {
    let (address, rest) = server.rsplit_once('/').unwrap();
    let query = rest.find('?').map_or("", |start| &rest[start..]);
    format!("{address}/{database}{query}")
}

/// Runs statements on a new connection.
pub async fn execute(url: &str, sql: &str) {
    let mut connection = PgConnection::connect(url).await.unwrap();
    let result = connection.execute(AssertSqlSafe(sql)).await;
    result.unwrap_or_else(|error| panic!("{sql}: {error}"));
    connection.close().await.unwrap();
}

/// The shared buffers that a statement touches once the caches are warm. Unlike its time, they do
/// not depend on the load. The statement's changes are rolled back.
///
/// DDL in any database can reset this backend's catalog cache, and refilling it touches hundreds of
/// buffers. The result is therefore the lowest of several runs.
pub async fn buffers(connection: &mut PgConnection, sql: &str) -> i64 {
    let mut lowest = i64::MAX;
    for _ in 0..5 {
        connection.execute("BEGIN").await.unwrap();
        lowest = lowest.min(buffers_of_one_run(connection, sql).await);
        connection.execute("ROLLBACK").await.unwrap();
    }
    lowest
}

/// Runs a statement once and keeps its changes. The result includes any refill of a cache.
pub async fn buffers_of_one_run(connection: &mut PgConnection, sql: &str) -> i64 {
    let explain = format!("EXPLAIN (ANALYZE, BUFFERS, FORMAT JSON) {sql}");
    let row = connection.fetch_one(AssertSqlSafe(explain)).await;
    let row = row.unwrap_or_else(|error| panic!("{sql}: {error}"));
    let plans: serde_json::Value = serde_json::from_str(row.get_unchecked(0)).unwrap();
    let count = |name: &str| plans[0]["Plan"][name].as_i64().unwrap();
    count("Shared Hit Blocks") + count("Shared Read Blocks")
}

/// Creates a database as a copy of another.
pub async fn create(server: &str, name: &str, template: &str) {
    // The default strategy logs every page, and each running Debezium connector would have to
    // decode them.
    let create = format!("CREATE DATABASE {name} TEMPLATE {template} STRATEGY FILE_COPY");
    execute(server, &create).await;
}

/// Creates an empty database on the shared server.
pub async fn create_empty(name: &str) {
    create(&server(), name, "template1").await;
}

/// Drops a database on the shared server, and ends its sessions.
pub async fn drop_database(name: &str) {
    execute(&server(), &format!("DROP DATABASE {name} WITH (FORCE)")).await;
}

/// Creates a migrated database on the shared server.
pub async fn create_migrated(name: &str) {
    create_from_template(name, "migrated", async |url| {
        let store = PostgresStore::new(url.parse().unwrap(), 1);
        store.migrate().await.unwrap();
        store.close().await;
    })
    .await;
}

/// Creates a database on the shared server as a copy of a template.
///
/// `fill` is given the URL of an empty database if there is no template for `key` yet. It must
/// close its connections. A copy gets a store id of its own, as a newly migrated database would.
pub async fn create_from_template(name: &str, key: impl Hash, fill: impl AsyncFnOnce(&str)) {
    let (server, template) = (server(), template_name(key));
    let mut connection = PgConnection::connect(&server).await.unwrap();
    // The lock ends with the connection.
    let lock = sqlx::query("SELECT pg_advisory_lock(hashtext($1))").bind(&template);
    lock.execute(&mut connection).await.unwrap();

    let exists = sqlx::query("SELECT FROM pg_database WHERE datname = $1").bind(&template);
    if exists.fetch_all(&mut connection).await.unwrap().is_empty() {
        let draft = crate::unique_name("draft");
        create(&server, &draft, "template1").await;
        fill(&url(&server, &draft)).await;
        let publish = format!(
            "ALTER DATABASE {draft} ALLOW_CONNECTIONS false; ALTER DATABASE {draft} RENAME TO {template}"
        );
        execute(&server, &publish).await;
    }

    connection.close().await.unwrap();
    create(&server, name, &template).await;
    execute(&url(&server, name), NEW_STORE_ID).await;
}

/// Gives a copy of a template a store id of its own. That id identifies one outbox database. The
/// replica role disables the table's triggers.
pub const NEW_STORE_ID: &str =
    "SET session_replication_role = replica; UPDATE countersign.outbox_gate SET store_id = DEFAULT";

fn template_name(key: impl Hash) -> String {
    let mut hasher = DefaultHasher::new();
    (key, migration_script()).hash(&mut hasher);
    format!("countersign_template_{:x}", hasher.finish())
}
