//! A connection pooler in front of a test's database.

use sqlx::ConnectOptions as _;
use sqlx::postgres::PgConnectOptions;
use std::fs::{self, Permissions};
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};
use tempfile::TempDir;

/// The pooler listens only on a Unix socket in its own folder, so this number merely names the
/// socket, and tests cannot collide on it.
const PORT: u16 = 6432;

/// A stock `PgBouncer` in transaction mode, with two server connections.
pub struct Pooler {
    folder: TempDir,
    process: Child,
}

impl Pooler {
    pub async fn start(server: &PgConnectOptions) -> Self {
        Self::with(server, "").await
    }

    /// Like [`Self::start`], with further lines for the section `[pgbouncer]`.
    pub async fn with(server: &PgConnectOptions, more_settings: &str) -> Self {
        let folder = TempDir::new().expect("a folder");
        fs::set_permissions(&folder, Permissions::from_mode(0o777)).expect("open to the pooler");
        let (settings, users) =
            (folder.path().join("settings.ini"), folder.path().join("users.txt"));
        fs::write(&users, format!("\"{}\" \"test\"\n", server.get_username())).expect("written");

        let text = format!(
            "[databases]\n* = host={} port={}\n[pgbouncer]\nlisten_port = {PORT}\nunix_socket_dir = {}\n\
             auth_type = trust\nauth_file = {}\npool_mode = transaction\ndefault_pool_size = 2\n{more_settings}\n",
            server.get_host(),
            server.get_port(),
            folder.path().display(),
            users.display(),
        );
        fs::write(&settings, text).expect("written");
        let mut command = Command::new("pgbouncer");

        // Debian installs it outside an ordinary user's path.
        command.env("PATH", std::env::var("PATH").expect("a path") + ":/usr/sbin");
        // It refuses to run as root.
        if fs::metadata("/proc/self").expect("a process").uid() == 0 {
            command.args(["-u", "nobody"]);
        }

        let process = command.arg(settings).stderr(Stdio::null()).spawn();
        let pooler =
            Self { folder, process: process.expect("these tests need pgbouncer and never skip") };

        // Wait until it accepts connections. It would reject sqlx's default startup parameter.
        let options = pooler.options(server).extra_float_digits(None);
        let deadline = Instant::now() + Duration::from_secs(20);

        while let Err(error) = options.connect().await {
            assert!(Instant::now() < deadline, "{error}");
            tokio::task::yield_now().await;
        }
        pooler
    }

    pub fn url(&self, server: &PgConnectOptions) -> String {
        let (user, database) = (server.get_username(), server.get_database().expect("a database"));
        format!(
            "postgres://{user}@localhost:{PORT}/{database}?host={}",
            self.folder.path().display()
        )
    }

    pub fn options(&self, server: &PgConnectOptions) -> PgConnectOptions {
        self.url(server).parse().expect("a URL")
    }
}

impl Drop for Pooler {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}
