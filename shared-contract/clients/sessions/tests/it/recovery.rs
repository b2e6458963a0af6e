//! A session command takes effect at most once despite crashes and lost leases. A transactional
//! command (`place`) runs again; an external one (`charge`, `ship`) is `uncertain` unless a hook
//! finds out whether its effect happened. The host is the service in `shop.rs`, and its `source`
//! identifies its database.
//!
//! `client.start(id, name, fault)` opens the session `id`, and submits a command of 100 cents with
//! the same id. The fault selects a failure in `shop.rs`, whose handlers note their progress in the
//! table `external`. The fault `wait` blocks on advisory lock 1.

use crate::client::{Client, order};
use crate::database::{DEADLINE, SessionDatabase};
use crate::shop::Shop;
use serde_json::json;
use std::io::{BufRead as _, BufReader};
use std::net::SocketAddr;
use std::process::{Child, Command, Stdio};

/// Turns `run_restart` into the host process, on this database.
const HOST: &str = "COUNTERSIGN_TEST_SESSION_HOST";

/// Gives the lease of every unfinished command to another worker.
const TAKE_OVER_LEASES: &str =
    "UPDATE countersign.command_pending SET owner = 'another', owned_until = 'infinity'";

/// Another process of this test binary. Dropping it sends SIGKILL.
pub(crate) struct Process(Child);

impl Process {
    /// Runs a test with a variable that gives it another role.
    pub(crate) fn start(test: &str, variable: &str, value: &str) -> Self {
        let child = Command::new(std::env::current_exe().unwrap())
            .args(["--exact", test, "--nocapture"])
            .env(variable, value)
            .stdout(Stdio::piped())
            .spawn();
        Self(child.unwrap())
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        self.0.kill().unwrap();
        self.0.wait().unwrap();
    }
}

/// Starts the host in a child process, and reads its address from its output.
fn start_host(database: &SessionDatabase) -> (Process, SocketAddr) {
    let mut host = Process::start("recovery::run_restart", HOST, &database.name);
    let mut lines = BufReader::new(host.0.stdout.as_mut().unwrap()).lines();
    let address = lines.find_map(|line| {
        let line = line.unwrap();
        let (_, address) = line.split_once("listening on ")?;
        address.parse().ok()
    });
    (host, address.unwrap())
}

/// After SIGKILL, another process continues the same history and settles each interrupted command.
#[tokio::test]
async fn run_restart() {
    // The child process's part: serve until the test kills it.
    if let Ok(database) = std::env::var(HOST) {
        let shop = Shop::idle(&database, |actor| actor).await.with_worker();
        println!("listening on {}", shop.server.address());
        return drop(tokio::time::timeout(DEADLINE * 3, std::future::pending::<()>()).await);
    }

    let database = SessionDatabase::create().await;
    let (host, address) = start_host(&database);
    let mut first_client = Client::connect(address).await;
    first_client.start("done", "place", "").await;
    first_client.outcome("done").await;

    /// A command, and its expected status and number of charges.
    #[derive(Clone, Copy)]
    struct Case {
        id: &'static str,
        name: &'static str,
        fault: &'static str,
        status: &'static str,
        charges: i64,
    }

    // `hang` stops a handler after its work, and `hang_before` before its charge. `unknown` hangs
    // too, and then keeps the hook from finding out. Only a first attempt hangs.
    let cases = [
        Case { id: "rolled-back", name: "place", fault: "hang", status: "completed", charges: 0 },
        Case { id: "effect-found", name: "charge", fault: "hang", status: "completed", charges: 1 },
        Case {
            id: "no-effect",
            name: "charge",
            fault: "hang_before",
            status: "completed",
            charges: 1,
        },
        Case {
            id: "no-evidence",
            name: "charge",
            fault: "unknown",
            status: "uncertain",
            charges: 1,
        },
        Case { id: "no-hook", name: "ship", fault: "hang", status: "uncertain", charges: 1 },
    ];

    // Leave each case's handler hanging, one command queued, and one cancellation pending.
    for Case { id, name, fault, .. } in cases {
        first_client.start(id, name, fault).await;
        database.wait_for(&format!("external WHERE kind = 'hanging' AND command = '{id}'")).await;
    }

    first_client.submit("rolled-back", "queued", "place", order(5, "")).await;
    first_client.start("cancelled-late", "charge", "hang").await;
    database.wait_for("external WHERE kind = 'hanging' AND command = 'cancelled-late'").await;
    first_client
        .submit("cancelled-late", "stop", "cancel", json!({ "command_id": "cancelled-late" }))
        .await;

    // Kill the host. Only `done` has committed.
    let saved = first_client.updates("done", 0).await;
    drop(host);
    assert_eq!(database.orders_and_events().await, (1, 1));

    // The new host has the same source, the three updates of `done`, and every admitted command.
    let (host, address) = start_host(&database);
    let mut second_client = Client::connect(address).await;
    second_client.source = first_client.source;
    assert_eq!(second_client.open("done").await["cursor"], 3);
    assert_eq!(second_client.updates("done", 0).await, saved);

    for Case { id, name, fault, .. } in cases {
        second_client.open(id).await;
        assert_eq!(second_client.submit(id, id, name, order(100, fault)).await, "duplicate");
    }

    // It recovers the interrupted commands once the dead host's leases expire.
    second_client.open("cancelled-late").await;
    database.expire_leases().await;
    for Case { id, status, charges, .. } in cases {
        assert_eq!(second_client.outcome(id).await["status"], status, "{id}");
        let charged = format!("external WHERE kind = 'charged' AND command = '{id}'");
        assert_eq!(database.count(&charged).await, charges, "{id}");
    }

    // The queued order's 5 cents follow the 100 of `rolled-back`.
    assert_eq!(second_client.outcome("queued").await["output"]["total"], 105);

    // Its charge went through, so it must not be reported as cancelled.
    assert_eq!(second_client.outcome("cancelled-late").await["status"], "completed");

    // `done`, `queued`, `cancelled-late` and the three completed cases.
    assert_eq!(database.orders_and_events().await, (6, 6));
    drop(host);
    database.remove().await;
}

/// After an external handler's error, only `charge` has a hook that can find its effect.
#[tokio::test]
async fn run_uncertain() {
    let database = SessionDatabase::create().await;
    let shop = Shop::start(&database).await;
    let mut client = Client::connect(shop.server.address()).await;
    struct Case {
        id: &'static str,
        name: &'static str,
        fault: &'static str,
        status: &'static str,
    }

    // Each handler charges and then fails. With `provider_down`, the hook's first lookup fails too.
    for Case { id, name, fault, status } in [
        Case { id: "c1", name: "charge", fault: "error", status: "completed" },
        Case { id: "c2", name: "charge", fault: "provider_down", status: "completed" },
        Case { id: "c3", name: "ship", fault: "error", status: "uncertain" },
    ] {
        client.start(id, name, fault).await;
        assert_eq!(client.outcome(id).await["status"], status, "{id}");
    }

    // Each command charged once, and only the two completed ones have an order.
    assert_eq!(database.count("external WHERE kind = 'charged'").await, 3);
    assert_eq!(database.orders_and_events().await, (2, 2));

    database.remove().await;
}

/// A worker whose command was taken over cannot commit.
#[tokio::test]
async fn run_outcome() {
    let database = SessionDatabase::create().await;
    let shop = Shop::start(&database).await;
    let mut client = Client::connect(shop.server.address()).await;
    let mut lock = database.owner.begin().await.unwrap();
    sqlx::query("SELECT pg_advisory_xact_lock(1)").execute(&mut *lock).await.unwrap();
    client.start("c1", "place", "wait").await;
    database.wait_for("external WHERE kind = 'waiting'").await;

    database.execute(TAKE_OVER_LEASES).await;
    lock.commit().await.unwrap();

    // This insert waits until the stale worker's transaction has ended, and fails if that
    // committed.
    database.execute("BEGIN; INSERT INTO orders (command) VALUES ('c1'); ROLLBACK").await;

    database.expire_leases().await;
    assert_eq!(client.outcome("c1").await["status"], "completed");
    assert_eq!(client.updates("c1", 0).await.len(), 3);
    assert_eq!(database.orders_and_events().await, (1, 1));

    database.remove().await;
}

#[tokio::test]
async fn stops_a_handler_whose_lease_was_taken() {
    let database = SessionDatabase::create().await;
    let shop = Shop::start(&database).await;
    Client::connect(shop.server.address()).await.start("c1", "charge", "hang").await;
    database.wait_for("external WHERE kind = 'hanging'").await;
    database.execute(TAKE_OVER_LEASES).await;

    // This insert waits for the transaction of the handler, which never returns by itself.
    let insert = database.execute("BEGIN; INSERT INTO orders (command) VALUES ('c1'); ROLLBACK");
    tokio::time::timeout(DEADLINE, insert).await.unwrap();
    assert_eq!(database.count("countersign.command_pending WHERE owner = 'another'").await, 1);

    database.remove().await;
}

#[tokio::test]
async fn resumes_after_losing_its_connections() {
    let database = SessionDatabase::create().await;
    let shop = Shop::start(&database).await;
    let mut lock = database.owner.begin().await.unwrap();
    sqlx::query("SELECT pg_advisory_xact_lock(1)").execute(&mut *lock).await.unwrap();
    Client::connect(shop.server.address()).await.start("c1", "place", "wait").await;
    database.wait_for("external WHERE kind = 'waiting'").await;

    // The service's user has the database's name.
    let terminate =
        "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE usename = current_database()";
    database.execute(terminate).await;
    lock.commit().await.unwrap();
    database.wait_for("countersign.command_update WHERE kind = 'COMPLETED'").await;
    assert_eq!(database.orders_and_events().await, (1, 1));

    database.remove().await;
}

#[tokio::test]
async fn a_recreated_database_is_another_host() {
    let database = SessionDatabase::create().await;
    let shop = Shop::idle(&database.name, |actor| actor).await;

    // A repeated migration keeps the source.
    let source = shop.service.source().await.unwrap();
    database.migrate().await;
    assert_eq!(shop.service.source().await.unwrap(), source);

    // The service outlasts its database, and has a new source once that is created again.
    testkit::postgres::drop_database(&database.name).await;
    let mut client = Client::connect(shop.server.address()).await;
    assert_eq!(client.open("s").await["error"]["code"], "unavailable");

    testkit::postgres::create_empty(&database.name).await;
    database.migrate().await;
    let mut client = Client::connect(shop.server.address()).await;
    assert_eq!(client.open("s").await["cursor"], 0);

    let recreated = client.source.unwrap();
    assert_ne!(recreated, source);

    // A schema-only restore has the table without its row.
    database.execute("DELETE FROM countersign.command_host").await;
    let error = shop.service.source().await.unwrap_err().to_string();
    assert!(error.contains("countersign migrate"), "{error}");

    database.migrate().await;
    assert_ne!(recreated, shop.service.source().await.unwrap());
    database.remove().await;
}
