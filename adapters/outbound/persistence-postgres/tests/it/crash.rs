//! A server of its own that is killed: what was prepared before the crash still counts after it, and what was read does not.

use crate::gate::freeze;
use crate::place::fill;
use crate::relay::Worker;
use application_core::ports::{Entry, Refusal, Written};
use outbound_persistence_postgres::PostgresStore;
use sqlx::postgres::PgConnectOptions;
use sqlx::{ConnectOptions as _, Executor as _};
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

/// The first start may download it.
const START: Duration = Duration::from_secs(300);

/// A server that ends with this value, or with the test's process.
struct Server {
    folder: PathBuf,
    port: u16,
    process: Child,
}

impl Server {
    async fn start(name: &str) -> Self {
        // PostgreSQL runs as another user, who must be able to get there.
        let folder = PathBuf::from(format!(
            "/var/tmp/countersign-{}-{name}",
            std::process::id()
        ));
        std::fs::create_dir(&folder).expect("a folder");
        let port =
            std::net::TcpListener::bind("127.0.0.1:0").and_then(|socket| socket.local_addr());
        let port = port.expect("a free port").port();
        let process = Self::spawn(&folder, port);
        let mut server = Self {
            folder,
            port,
            process,
        };
        server.wait().await;
        server
    }

    fn spawn(folder: &PathBuf, port: u16) -> Child {
        let program = concat!(
            env!("CARGO_MANIFEST_DIR"),
            "/../../../xtask/services/postgres.sh"
        );
        let mut command = Command::new(program);
        command
            .arg(folder)
            .arg(port.to_string())
            .args(["-c", "max_prepared_transactions=4"]);
        let log = std::fs::File::create(folder.join("log")).expect("a log");
        command
            .stdin(Stdio::piped())
            .stdout(log.try_clone().expect("a log"))
            .stderr(log);
        command.spawn().expect("a server")
    }

    async fn wait(&mut self) {
        let until = Instant::now() + START;
        while !self.folder.join("url").exists() {
            let log = || std::fs::read_to_string(self.folder.join("log")).unwrap_or_default();
            // What the killed one left may take a moment to go.
            if self.process.try_wait().expect("a process").is_some() {
                assert!(Instant::now() < until, "it does not start: {}", log());
                self.process = Self::spawn(&self.folder, self.port);
            }
            assert!(Instant::now() < until, "it does not answer: {}", log());
            let mut pause = tokio::time::interval(Duration::from_millis(100));
            pause.tick().await;
            pause.tick().await;
        }
    }

    /// Kills it as a lost machine would, and starts it again on what is on its disk.
    async fn crash(&mut self) {
        self.process.kill().expect("killed");
        self.process.wait().expect("gone");
        std::fs::remove_file(self.folder.join("url")).expect("the old address");
        self.process = Self::spawn(&self.folder, self.port);
        self.wait().await;
    }

    fn options(&self) -> PgConnectOptions {
        let url = std::fs::read_to_string(self.folder.join("url")).expect("an address");
        url.trim().parse().expect("a URL")
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        drop(self.process.stdin.take());
        drop(self.process.wait());
        drop(std::fs::remove_dir_all(&self.folder));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_prepared_append_outlives_a_crash() {
    const SHORT: Duration = Duration::from_millis(100);
    let mut server = Server::start("crash").await;
    let store = PostgresStore::new(server.options(), 4);
    fill(&store).await;
    let mut session = server.options().connect().await.expect("a session");
    for step in [
        "BEGIN",
        "SELECT countersign.append('shop.order.placed', 'a', '{}')",
        "PREPARE TRANSACTION 'first'",
        "SELECT countersign.append('shop.order.placed', 'a', '{}')",
    ] {
        session
            .execute(step)
            .await
            .unwrap_or_else(|error| panic!("{step}: {error}"));
    }
    let store = PostgresStore::new(server.options(), 4);
    assert_eq!(freeze(&store, true, SHORT).await, Err(Refusal::Busy));
    server.crash().await;

    let store = PostgresStore::new(server.options(), 4);
    let frozen = freeze(&store, true, SHORT).await;
    assert_eq!(frozen, Err(Refusal::Busy), "it has appended");
    let mut worker = Worker::new(store.clone());
    assert_eq!(worker.turn().await.concat(), [2]);
    let mut session = server.options().connect().await.expect("a session");
    session
        .execute("COMMIT PREPARED 'first'")
        .await
        .expect("committed");
    assert_eq!(
        worker.turn().await.concat(),
        [1],
        "older, later, and still there"
    );
    assert_eq!(freeze(&store, true, Duration::from_secs(20)).await, Ok(()));
}

/// A standby that took over may lack the trouble or the act that a reading met, with the same events and the same count of
/// acts. Events were then parked behind nothing, or sent past one that is held (L8).
#[tokio::test(flavor = "multi_thread")]
async fn nothing_follows_from_what_another_server_said() {
    let mut server = Server::start("another").await;
    fill(&PostgresStore::new(server.options(), 4)).await;
    let mut worker = Worker::new(PostgresStore::new(server.options(), 4));
    let mut session = server.options().connect().await.expect("a session");
    let append = "SELECT countersign.append('shop.order.placed', 'a', '{}')";
    session.execute(append).await.expect("appended");
    let lanes = worker.lanes().await;
    let read = worker.read(&lanes).await.expect("an answer").remove(0);
    server.crash().await;

    worker.store = PostgresStore::new(server.options(), 4);
    assert_eq!(worker.lanes().await, lanes);
    let [open, _] = worker.window(&read);
    let park = Entry::Park {
        lane: read.lane,
        revision: read.revision,
        positions: vec![1],
    };
    let written = worker.write(&[open, park]).await.expect("an answer");
    assert_eq!(written, [Written::Stale; 2]);
    assert_eq!(worker.turn().await, [[1]]);
}
