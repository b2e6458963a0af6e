//! One database for each test, with the outbox and the golden contracts in it. The golden files in
//! `shared-contract/golden` hold the inputs and results that all client libraries are tested with.

use serde_json::Value;
use sqlx::postgres::{PgConnectOptions, PgPoolOptions};
use sqlx::{AssertSqlSafe, Connection, PgConnection, PgPool};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::path::Path;

const MIGRATIONS: &str = concat!(
    env!("CARGO_MANIFEST_DIR"),
    "/../../../adapters/outbound/persistence-postgres/migrations"
);

/// The file of golden vectors.
pub(crate) fn golden(name: &str) -> Value {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../golden").join(name);
    serde_json::from_slice(&std::fs::read(path).expect("the file")).expect("JSON")
}

/// Runs a test on a database of its own, which stays behind only when the test fails.
pub(crate) fn with_outbox<F: Future<Output = ()>>(test: &str, run: impl FnOnce(PgPool) -> F) {
    let url = testkit::postgres::server();
    let server: PgConnectOptions = url.parse().expect("a URL");

    // Two clones of the repository may share a server.
    let mut checkout = DefaultHasher::new();
    env!("CARGO_MANIFEST_DIR").hash(&mut checkout);

    let name = format!("client_{test}_{:x}", checkout.finish());
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    runtime.expect("a runtime").block_on(async {
        let mut admin = PgConnection::connect_with(&server).await.expect("a server");
        let drop_database = format!("DROP DATABASE IF EXISTS {name} WITH (FORCE)");
        execute(&mut admin, drop_database.clone()).await;
        let create = format!("CREATE DATABASE {name} TEMPLATE template0 ENCODING 'UTF8'");
        execute(&mut admin, create).await;

        let pool = PgPoolOptions::new().max_connections(3);
        let pool = pool.connect_with(server.clone().database(&name)).await;
        let pool = pool.expect("connected");
        migrate(&pool).await;
        publish(&pool).await;
        run(pool.clone()).await;
        pool.close().await;
        execute(&mut admin, drop_database).await;
    });
}

async fn execute(connection: &mut PgConnection, sql: String) {
    let query = sqlx::raw_sql(AssertSqlSafe(sql));
    query.execute(connection).await.expect("executed");
}

async fn migrate(pool: &PgPool) {
    let files = std::fs::read_dir(MIGRATIONS).expect("migrations");
    let mut files: Vec<_> = files.map(|entry| entry.expect("a file").path()).collect();
    files.retain(|file| file.extension().is_some_and(|extension| extension == "sql"));
    files.sort();
    for file in files {
        let mut tx = pool.begin().await.expect("begun");
        execute(&mut tx, std::fs::read_to_string(&file).expect("read")).await;
        tx.commit().await.expect("committed");
    }
}

/// Stores the destinations and contracts of `valid.json`, and creates the table `orders`.
async fn publish(pool: &PgPool) {
    let golden = golden("valid.json");
    for (destination, partitions) in golden["destinations"].as_object().expect("destinations") {
        // The topic has the destination's name, and an envelope may have 1,000,000 bytes.
        let sql = "SELECT countersign.publish_destination($1, $1, $2::int, 1000000)";
        let query = sqlx::query(sql).bind(destination).bind(partitions.as_i64());
        query.execute(pool).await.expect("published");
    }

    for contract in golden["contracts"].as_array().expect("contracts") {
        let text = |name: &str| contract[name].as_str().expect("a text").to_owned();
        let sql =
            "SELECT countersign.publish_contract($1, $2::int, $3, $4, $5, $6::interval, $7, $8)";
        let query = sqlx::query_scalar::<_, String>(sql)
            .bind(text("contract"))
            .bind(contract["version"].as_i64())
            .bind(text("destination"))
            .bind(text("aggregate"))
            .bind(text("ordering") == "aggregate")
            .bind(text("requeue_horizon"))
            .bind(text("sensitivity"))
            .bind(text("schema"));
        assert_eq!(query.fetch_one(pool).await.expect("published"), text("schema_sha256"));
    }

    let table =
        "CREATE TABLE orders (id text PRIMARY KEY); GRANT ALL ON orders TO countersign_business";
    sqlx::raw_sql(table).execute(pool).await.expect("a business table");
}
