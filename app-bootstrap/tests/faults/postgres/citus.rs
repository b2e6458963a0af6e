//! On Citus, a write to a worker can commit although the coordinator's transaction, which has the
//! event, fails at commit. `migrate` installs a guard that makes the two atomic, and `status`
//! reports CITUS_UNGUARDED without it. Only `cargo xtask matrix --postgres citus` runs these tests.

use super::lock_table::{PUBLISHED, UNDO_MIGRATION};
use super::{app_on, assert_fails, assert_numbered_in_order, create_user, execute, value};
use crate::app::{TestApp, eventually};
use crate::server::Server;
use sqlx::{AssertSqlSafe, Executor as _};

const APPEND: &str = r#"SELECT countersign.append('shop.order.placed', 'o', '{"customer": "Ada", "total": "1", "lines": []}')"#;
/// Stores a receipt, with which the webhook receiver `billing` discards duplicates of `e-1`.
const RECEIVE: &str = "SELECT countersign.receive('billing', 'e-1', 'body')";

struct Cluster {
    app: TestApp,
    worker_url: String,
    nodes: [Server; 2],
}

impl Cluster {
    /// The database does not have the extension yet.
    async fn start() -> Self {
        let mut nodes = ["coordinator", "worker"].map(|name| {
            let folder = testkit::server::new_folder(name);
            std::fs::create_dir(&folder).unwrap();
            std::fs::write(folder.join("password"), "test").unwrap();
            Server::start_on(folder, "postgres@citus", &[])
        });
        let (app, worker) = (app_on(&mut nodes[0]).await, nodes[1].url().await);
        testkit::postgres::create(&worker, &app.topic, "template1").await;
        let worker_url = testkit::postgres::url(&worker, &app.topic);
        Self { app, worker_url, nodes }
    }

    /// Installs Citus on both nodes. `orders` is distributed to the worker, and `skew`, which
    /// provokes serialization failures, stays on the coordinator.
    async fn add_citus(&self) {
        execute(&self.worker_url, "CREATE EXTENSION citus").await;
        let [coordinator, worker] = self.nodes.each_ref().map(|node| node.address().port());
        for sql in [
            "CREATE EXTENSION citus",
            &format!("SELECT citus_set_coordinator_host('127.0.0.1', {coordinator})"),
            &format!("SELECT citus_add_node('127.0.0.1', {worker})"),
            "CREATE TABLE orders (id integer PRIMARY KEY); CREATE TABLE skew (id integer)",
            "SELECT create_distributed_table('orders', 'id', shard_count => 2)",
        ] {
            execute(&self.app.url, sql).await;
        }
    }

    /// Whether an order on the worker rolls back with `write`, if the coordinator's commit has a
    /// serialization failure.
    async fn is_atomic(&self, write: &str) -> bool {
        let (url, mut session) = (&self.app.url, self.app.connect().await);
        // Two such transactions read what the other writes, so the second to commit fails.
        let conflict =
            "BEGIN ISOLATION LEVEL SERIALIZABLE; INSERT INTO skew SELECT count(*) FROM skew";
        execute(url, "DELETE FROM orders").await;
        session
            .execute(AssertSqlSafe(format!("{conflict}; INSERT INTO orders VALUES (1); {write}")))
            .await
            .unwrap();

        execute(url, &format!("{conflict}; COMMIT")).await;
        let error = session.execute("COMMIT").await.unwrap_err();
        assert!(error.to_string().contains("could not serialize"), "{error}");

        value(url, "SELECT count(*) FROM orders").await == "0"
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn pages_after_citus_is_added_until_migrate_makes_every_shared_write_atomic() {
    let cluster = Cluster::start().await;
    let app = &cluster.app;
    app.prepare();
    assert_eq!(value(&app.url, "to_regclass('countersign.citus_guard') IS NULL").await, "true");

    // Add Citus after the migration, so that the guard is missing. The guard must also work under
    // a publication.
    cluster.add_citus().await;
    execute(&app.url, "CREATE PUBLICATION everything FOR ALL TABLES").await;

    // Schedules the event of `APPEND` for tomorrow. The one under `pending` is there to cancel.
    let schedule = |key: &str| {
        APPEND.replace("append(", &format!("schedule_by_key('{key}', now() + interval '1 day', "))
    };
    execute(&app.url, &schedule("pending")).await;

    // Each kind of write that can share a transaction with the application's own. The three
    // inserts stand for a consumer's inbox entry, a session command's result and a captured row of
    // an application's own outbox table. Their values only have to be valid.
    let writes = [
        APPEND,
        RECEIVE,
        &schedule("new"),
        "SELECT countersign.cancel_by_key('pending')",
        "INSERT INTO countersign.inbox_consumption VALUES ('billing', 0, 'system', 'e-1', '')",
        "INSERT INTO countersign.command_update VALUES ('operators', 1000, 'c-1', 'COMPLETED', NULL, '{}')",
        "INSERT INTO countersign.outbox_adopted_row (adoption, columns) VALUES ('outbox', '{}')",
    ];
    for write in writes {
        assert!(!cluster.is_atomic(write).await, "Citus no longer needs the guard: {write}");
    }
    assert_fails(app, &["status"], "CITUS_UNGUARDED");
    assert_fails(app, &["preflight"], "guard for Citus");

    let relay = app.serve_fast();
    relay.logged("CITUS_UNGUARDED").await;

    // `migrate` installs the guard, which makes each of them atomic.
    assert!(app.run(&["migrate"]).contains("guard for Citus"));
    for write in writes {
        assert!(cluster.is_atomic(write).await, "{write}");
    }

    // An ordinary application user can append beside a distributed write.
    let shop = create_user(&app.url, "shop", "").await;
    execute(&app.url, "GRANT countersign_business TO shop; GRANT INSERT ON orders TO shop").await;
    execute(&shop, &format!("BEGIN; INSERT INTO orders VALUES (2); {APPEND}; COMMIT")).await;
    assert_numbered_in_order(app, 1).await;

    eventually("health", async || app.output(&["status"]).status.success().then_some(())).await;
    assert!(!app.run(&["preflight"]).contains("privileges differ"));
    assert!(!app.run(&["migrate"]).contains("installed"));

    // `status` notices a broken guard, and `migrate` repairs it.
    for damage in [
        "ALTER TABLE countersign.outbox_event DISABLE TRIGGER citus_guard",
        "SELECT undistribute_table('countersign.citus_guard')",
    ] {
        execute(&app.url, damage).await;
        assert_fails(app, &["status"], "CITUS_UNGUARDED");
        app.run(&["migrate"]);
        assert!(cluster.is_atomic(APPEND).await, "{damage}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn refuses_unsupported_setups_by_name_and_guards_the_receipts_and_the_script() {
    let mut cluster = Cluster::start().await;
    cluster.add_citus().await;
    let app = &cluster.app;

    // `migrate` refuses two settings and a distributed schema, and prints the remedy for each.
    for setting in ["citus.enable_schema_based_sharding", "citus.use_citus_managed_tables"] {
        execute(&app.url, &format!("ALTER ROLE postgres SET {setting} = on")).await;
        let remedy = format!("ALTER ROLE postgres SET {setting} = off");
        assert_fails(app, &["migrate"], &remedy);
        execute(&app.url, &remedy).await;
    }

    execute(&app.url, "SET citus.enable_schema_based_sharding = on; CREATE SCHEMA countersign")
        .await;
    let remedy = "SELECT citus_schema_undistribute('countersign')";
    assert_fails(app, &["migrate"], remedy);
    execute(&app.url, remedy).await;

    // An installation of only the receipt tables has the guard too.
    app.run(&["migrate", "--only", "receipts"]);
    assert!(cluster.is_atomic(RECEIVE).await);

    // So does one by the SQL script. If a migration tool runs a statement of its own in the same
    // transaction, that must still reach the workers.
    let script = app.run(&["migrate", "--sql"]);
    execute(&app.url, &format!("BEGIN; {script}; ALTER TABLE orders ADD note text; COMMIT")).await;
    execute(&app.url, "INSERT INTO orders VALUES (1, 'note')").await;
    app.run(&["contracts", "publish"]);
    assert!(cluster.is_atomic(APPEND).await);

    // `migrate` refuses to run on a worker.
    cluster.app.url = cluster.worker_url.clone();
    assert_fails(&cluster.app, &["migrate"], "connect to the coordinator");
}

#[tokio::test(flavor = "multi_thread")]
async fn locks_aggregates_in_a_published_table_beside_distributed_writes() {
    let cluster = Cluster::start().await;
    cluster.add_citus().await;
    let app = &cluster.app;
    app.prepare();
    let undo = format!("SET citus.enable_ddl_propagation = off; {UNDO_MIGRATION}");
    execute(&app.url, &undo).await;
    execute(&app.url, "CREATE PUBLICATION everything FOR ALL TABLES").await;

    app.run(&["migrate"]);
    assert_eq!(value(&app.url, PUBLISHED).await, "1");
    app.run(&["preflight"]);
    assert!(cluster.is_atomic(APPEND).await);

    // The table stays on the coordinator, where an open transaction keeps other writers waiting.
    let on_worker = "to_regclass('countersign.outbox_aggregate_lock') IS NOT NULL";
    assert_eq!(value(&cluster.worker_url, on_worker).await, "false");
    let (mut first, mut second) = (app.connect().await, app.connect().await);
    let write = format!("BEGIN; INSERT INTO orders VALUES (2); {APPEND}");
    first.execute(AssertSqlSafe(write)).await.unwrap();
    second.execute("SET lock_timeout = '50ms'").await.unwrap();
    let error = second.execute(APPEND).await.unwrap_err();
    assert!(error.to_string().contains("lock timeout"), "{error}");

    first.execute("COMMIT").await.unwrap();
    second.execute(APPEND).await.unwrap();
    second.execute("DELETE FROM countersign.outbox_aggregate_lock").await.unwrap();
}
