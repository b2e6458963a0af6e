//! A PostgreSQL server that one test may reconfigure, stop or kill.

use super::succeed;
use sqlx::postgres::PgConnectOptions;
use sqlx::{AssertSqlSafe, ConnectOptions as _, Executor as _};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::LazyLock;

/// A server that stops when it is dropped or the test process ends.
pub(crate) struct Server {
    pub(crate) folder: PathBuf,
    pub(crate) port: u16,
    process: testkit::server::Server,
}

impl Server {
    pub(crate) async fn start(name: &str) -> Self {
        Self::start_in(name, |_| {}).await
    }

    /// Starts a streaming standby from a copy of this server, which is restarted for that.
    pub(crate) async fn standby(&mut self, name: &str) -> Self {
        self.stop().await;
        let standby = Self::start_in(name, |folder| {
            let files = ["data", "password"].map(|file| self.folder.join(file));
            succeed(Command::new("cp").arg("-a").args(files).arg(folder));
            self.add_standby(folder);
        })
        .await;
        self.start_again().await;
        standby
    }

    /// Configures the stopped server in `folder` as a standby of this one.
    pub(crate) fn add_standby(&self, folder: &Path) {
        let setting = format!(
            "primary_conninfo = '{}'\nwal_retrieve_retry_interval = 100\n",
            self.url(&self.address(), "")
        );
        std::fs::write(folder.join("data/postgresql.auto.conf"), setting).expect("written");
        std::fs::write(folder.join("data/standby.signal"), "").expect("written");
    }

    /// Shuts down cleanly.
    pub(crate) async fn stop(&mut self) {
        self.process.stop().await;
    }

    pub(crate) async fn start_again(&mut self) {
        self.process.start_again().await;
    }

    pub(crate) async fn restart(&mut self) {
        self.stop().await;
        self.start_again().await;
    }

    pub(crate) fn address(&self) -> String {
        format!("127.0.0.1:{}", self.port)
    }

    /// A URL with the superuser's credentials.
    pub(crate) fn url(&self, hosts: &str, query: &str) -> String {
        let password = std::fs::read_to_string(self.folder.join("password")).expect("a password");
        format!("postgres://postgres:{password}@{hosts}/postgres?{query}")
    }

    /// Runs a statement and returns the number of rows in its result.
    pub(crate) async fn run(&self, sql: &str) -> usize {
        let mut session = self.options().connect().await.expect("a session");
        session.fetch_all(AssertSqlSafe(sql)).await.expect(sql).len()
    }

    async fn start_in(name: &str, prepare: impl FnOnce(&Path)) -> Self {
        let folder = testkit::server::new_folder(name);
        std::fs::create_dir(&folder).expect("a folder");
        prepare(&folder);
        let sockets = format!("unix_socket_directories={}", folder.display());
        let settings = ["-c", "max_prepared_transactions=4", "-c", &sockets];
        let mut process = testkit::server::Server::start_on(folder.clone(), "postgres", &settings);
        process.url().await;
        Self { folder, port: process.address().port(), process }
    }

    /// Kills the server without a clean shutdown, and restarts it on the same data directory.
    pub(crate) async fn crash(&mut self) {
        self.process.kill().await;
        self.start_again().await;
    }

    pub(crate) fn options(&self) -> PgConnectOptions {
        let url = std::fs::read_to_string(self.folder.join("url")).expect("an address");
        url.trim().parse().expect("a URL")
    }
}

/// The `psql` of the PostgreSQL version under test.
pub(crate) fn psql() -> Command {
    static HOME: LazyLock<String> = LazyLock::new(|| {
        let script = concat!(env!("CARGO_MANIFEST_DIR"), "/../../../xtask/services/fetch.sh");
        succeed(Command::new("bash").args([
            "-c",
            r#"source "$1" && postgres_home"#,
            "bash",
            script,
        ]))
    });

    let mut command = Command::new(Path::new(HOME.trim()).join("bin/psql"));
    command.args(["--no-psqlrc", "--no-password", "--command=SELECT"]);
    command
}
