//! A pooler in transaction mode, which gives each transaction another session: nobody notices.

use crate::place::{Login, run};
use crate::relay::{Worker, append};
use outbound_persistence_postgres::PostgresStore;
use sqlx::ConnectOptions as _;
use sqlx::postgres::PgConnectOptions;
use std::fs::{self, Permissions};
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

const PORT: u16 = 6432;

/// A `PgBouncer` before the tests' server. It forgets prepared statements, unless its makers have changed that.
struct Pooler {
    folder: PathBuf,
    process: Child,
}

impl Pooler {
    async fn start(server: &PgConnectOptions) -> Self {
        let folder =
            std::env::temp_dir().join(format!("countersign-pooler-{}", std::process::id()));
        fs::create_dir(&folder).expect("a folder");
        fs::set_permissions(&folder, Permissions::from_mode(0o777)).expect("open to the pooler");
        let (settings, users) = (folder.join("settings.ini"), folder.join("users.txt"));
        fs::write(&users, "\"countersign_test_relay\" \"test\"\n").expect("written");
        let text = format!(
            "[databases]\n* = host={} port={}\n[pgbouncer]\nlisten_port = {PORT}\nunix_socket_dir = {}\n\
             auth_type = trust\nauth_file = {}\npool_mode = transaction\ndefault_pool_size = 2\n\
             ignore_startup_parameters = extra_float_digits, options\n",
            server.get_host(),
            server.get_port(),
            folder.display(),
            users.display(),
        );
        fs::write(&settings, text).expect("written");
        let mut command = Command::new("pgbouncer");
        // It refuses to run as root.
        if fs::metadata("/proc/self").expect("a process").uid() == 0 {
            command.args(["-u", "nobody"]);
        }
        let process = command.arg(settings).stderr(Stdio::null()).spawn();
        let pooler = Self {
            folder,
            process: process.expect("these tests need pgbouncer and never skip"),
        };
        let (options, until) = (
            pooler.options(server.clone()),
            Instant::now() + Duration::from_secs(20),
        );
        while let Err(error) = options.connect().await {
            assert!(Instant::now() < until, "{error}");
            tokio::task::yield_now().await;
        }
        pooler
    }

    fn options(&self, server: PgConnectOptions) -> PgConnectOptions {
        server.socket(&self.folder).port(PORT)
    }
}

impl Drop for Pooler {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
        let _ = fs::remove_dir_all(&self.folder);
    }
}

#[test]
fn a_pooler_in_transaction_mode_costs_no_event_and_no_error() {
    run(async |place| {
        append(place, 3_000).await;
        let server = place.options(Login::Relay);
        let pooler = Pooler::start(&server).await;
        let store = || {
            PostgresStore::with_deadline(pooler.options(server.clone()), 4, Duration::from_mins(1))
        };
        let (mut worker, other) = (Worker::new(store()), Worker::new(store()));
        let (lanes, mut delivered) = (worker.lanes().await, 0);
        while delivered < 3_000 {
            // Both use the same few sessions, and each its own statements by the same names.
            let (delivery, read, tidied) =
                tokio::join!(worker.turn(), other.read(&lanes), other.store.tidy());
            read.expect("an answer");
            tidied.expect("an answer");
            delivered += delivery.concat().len();
        }
        assert_eq!(delivered, 3_000);
        worker.store.close().await;
        other.store.close().await;
    });
}
