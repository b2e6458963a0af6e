//! A server that a test may stop, kill and start again.
//!
//! Each server is run by a script in `xtask/services`, which writes its address to the file `url`
//! in the server's folder once it answers, and ends it when its standard input closes.
//!
//! Invariant: the server exits when its [`Server`] is dropped or the test process ends. Stopping,
//! killing and suspending wait until the process has reached that state.

use crate::wait::{pass, within};
use std::fs::File;
use std::net::{Ipv4Addr, SocketAddr};
use std::os::unix::process::ExitStatusExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::Duration;

/// The deadline for a server to start or end. The first start may download it, and any start may
/// have to recover.
const SERVER_LIMIT: Duration = Duration::from_mins(10);

const SIGKILL: i32 = 9;
/// The index of `num_threads` among the fields after the name in `/proc/PID/stat`.
const THREADS_FIELD: usize = 17;

pub struct Server {
    name: &'static str,
    arguments: Vec<String>,
    folder: PathBuf,
    port: u16,
    child: Child,
}

impl Server {
    /// Runs `xtask/services/NAME.sh`; returns before it answers. `NAME@VERSION` selects a version.
    pub fn start(name: &'static str, arguments: &[&str]) -> Self {
        let folder = new_folder(name);
        std::fs::create_dir(&folder).unwrap();
        Self::start_on(folder, name, arguments)
    }

    /// Starts the server on an existing data folder.
    pub fn start_on(folder: PathBuf, name: &'static str, arguments: &[&str]) -> Self {
        // Kafka also uses the port after its own.
        let [port, _] = crate::ports::reserve();
        Self::start_at(folder, port, name, arguments)
    }

    /// Runs a Kafka broker with these settings, which include a listener on `port`.
    pub fn kafka_with(port: u16, properties: &str) -> Self {
        let default_cluster_id = "";
        Self::kafka_cluster(port, properties, default_cluster_id)
    }

    /// Like [`Self::kafka_with`], with a cluster id other than that of the shared broker.
    pub fn kafka_cluster(port: u16, properties: &str, id: &str) -> Self {
        let folder = new_folder("kafka");
        std::fs::create_dir(&folder).unwrap();
        std::fs::write(folder.join("server.properties"), properties).unwrap();
        Self::start_at(folder, port, "kafka", &with_cluster_id(id))
    }

    /// Runs a Kafka broker whose cluster id differs from that of the shared brokers.
    pub fn other_kafka() -> Self {
        // The id is `other-cluster-id` in base64.
        Self::start("kafka", &with_cluster_id("b3RoZXItY2x1c3Rlci1pZA"))
    }

    fn start_at(folder: PathBuf, port: u16, name: &'static str, arguments: &[&str]) -> Self {
        let arguments: Vec<_> = arguments.iter().map(ToString::to_string).collect();
        Self { child: spawn(name, &folder, port, &arguments), name, arguments, folder, port }
    }

    /// Stops the server, copies its folder and restarts it. Returns the copy's path.
    pub async fn copy(&mut self) -> PathBuf {
        self.stop().await;
        let copy = new_folder(self.name);
        let copied = Command::new("cp").arg("-a").args([&self.folder, &copy]).status();
        assert!(copied.unwrap().success());
        self.start_again().await;
        copy
    }

    pub fn id(&self) -> u32 {
        self.child.id()
    }

    pub fn folder(&self) -> &Path {
        &self.folder
    }

    /// Where it listens, or will once it answers.
    pub fn address(&self) -> SocketAddr {
        (Ipv4Addr::LOCALHOST, self.port).into()
    }

    /// Waits until the server is ready, and returns its address.
    pub async fn url(&mut self) -> String {
        let condition = format!("{} answers", self.name);
        let file = self.folder.join("url");
        let url = within(SERVER_LIMIT, &condition, async || {
            // A start can fail while a killed predecessor still holds resources, so retry.
            if self.child.try_wait().unwrap().is_some() {
                self.child = spawn(self.name, &self.folder, self.port, &self.arguments);
            }
            std::fs::read_to_string(&file).ok()
        });
        url.await.trim().to_owned()
    }

    /// Sends SIGKILL and waits for the exit.
    pub async fn kill(&mut self) {
        signal(self.child.id(), "-KILL");
        let ended = self.end().await;
        assert_eq!(ended.signal(), Some(SIGKILL), "{} ended by itself", self.name);
    }

    /// Shuts the server down cleanly.
    pub async fn stop(&mut self) {
        assert!(self.child.try_wait().unwrap().is_none(), "{} ended by itself", self.name);
        // SIGINT is PostgreSQL's fast shutdown.
        let is_postgres = self.name.starts_with("postgres");
        signal(self.id(), if is_postgres { "-INT" } else { "-TERM" });
        self.end().await;
    }

    /// Limits the size of the server's files until its next start.
    #[cfg(target_os = "linux")]
    pub fn limit_files(&self, bytes: u64) {
        use rustix::process::{Pid, Resource, Rlimit, prlimit};
        let (current, maximum) = (Some(bytes), Some(bytes));
        let pid = Some(Pid::from_child(&self.child));
        prlimit(pid, Resource::Fsize, Rlimit { current, maximum }).unwrap();
    }

    /// Waits for the server to exit.
    pub async fn end(&mut self) -> ExitStatus {
        let condition = format!("{} ends", self.name);
        let ended = within(SERVER_LIMIT, &condition, async || self.child.try_wait().unwrap()).await;
        std::fs::remove_file(self.folder.join("url")).unwrap();
        ended
    }

    /// Restarts an exited server on its data, and waits until it is ready.
    pub async fn start_again(&mut self) {
        self.child = spawn(self.name, &self.folder, self.port, &self.arguments);
        self.url().await;
    }

    /// Suspends the server for this long. Its connections stay open, as on a hung machine.
    pub async fn hang(&self, time: Duration) {
        stop(self.child.id()).await;
        pass(time).await;
        resume(self.child.id());
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        drop(self.child.stdin.take());
        let ended = self.child.wait();
        if std::thread::panicking() {
            let log = std::fs::read_to_string(self.folder.join("log")).unwrap_or_default();
            let lines: Vec<_> = log.lines().collect();
            let last = lines[lines.len().saturating_sub(20)..].join("\n");
            eprintln!("{} ended with {ended:?}; its last lines:\n{last}", self.name);
        }
        // xtask removes any leftovers when it next starts the services.
        let _ = std::fs::remove_dir_all(&self.folder);
    }
}

/// The arguments of `kafka.sh` for a single broker without a topic, in the cluster `id`.
fn with_cluster_id(id: &str) -> [&str; 4] {
    let (no_topic, node_id, default_controller_port) = ("", "1", "");
    [no_topic, node_id, default_controller_port, id]
}

/// An unused folder path. It is under `/var/tmp`, because PostgreSQL runs as another user.
pub fn new_folder(name: &str) -> PathBuf {
    let (process, name) = (std::process::id(), crate::unique_name(name));
    format!("/var/tmp/countersign-{process}-{name}").into()
}

/// The command for `xtask/services/NAME.sh`.
pub(crate) fn script(name: &str) -> Command {
    Command::new(crate::root().join(format!("xtask/services/{name}.sh")))
}

fn spawn(name: &str, folder: &Path, port: u16, arguments: &[String]) -> Child {
    let log = File::options().create(true).append(true).open(folder.join("log")).unwrap();
    let (name, version) =
        name.split_once('@').map_or((name, None), |(name, version)| (name, Some(version)));
    let variable = format!("COUNTERSIGN_TEST_{}_VERSION", name.to_uppercase());

    script(name)
        .envs(version.map(|version| (variable, version)))
        .arg(folder)
        .arg(port.to_string())
        .args(arguments)
        .stdin(Stdio::piped())
        .stdout(log.try_clone().unwrap())
        .stderr(log)
        .spawn()
        .unwrap()
}

/// Sends SIGSTOP, and waits until the process is suspended.
pub async fn stop(pid: u32) {
    signal(pid, "-STOP");
    within(SERVER_LIMIT, "a process is stopped", async || is_stopped(pid).then_some(())).await;
}

/// Sends SIGCONT to a suspended process.
pub fn resume(pid: u32) {
    assert!(is_stopped(pid), "the process was resumed unexpectedly");
    signal(pid, "-CONT");
}

/// Whether a process is suspended.
/// The kernel resumes it, with SIGHUP and SIGCONT, if its process group is orphaned.
pub fn is_stopped(pid: u32) -> bool {
    state(pid).unwrap() == 'T'
}

/// The kernel's state letter for a process, if it exists.
pub(crate) fn state(pid: u32) -> Option<char> {
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    // The process name precedes the state, in parentheses, and may contain any character.
    let (_, rest) = stat.rsplit_once(") ")?;
    // The main thread of a killed process is a zombie while the other threads still hold its files
    // and ports.
    let threads = rest.split(' ').nth(THREADS_FIELD)?;
    match rest.chars().next()? {
        'Z' if threads != "1" => Some('R'),
        state => Some(state),
    }
}

/// Signals a process that the test started.
pub fn signal(pid: u32, name: &str) {
    let sent = Command::new("kill").args([name, &pid.to_string()]).status();
    assert!(sent.unwrap().success(), "kill {name} {pid}");
}

/// A server that has no script in `xtask/services`. Dropping it stops it.
pub struct Program(Child);

impl Program {
    /// Starts the command, and waits until it listens on this loopback port.
    pub fn listening(command: &mut Command, port: u16) -> Self {
        let child = command.spawn();
        let program =
            Self(child.unwrap_or_else(|error| {
                panic!("{command:?}: {error}; xtask/setup.sh installs it")
            }));
        crate::wait::until("the server listens", || {
            std::net::TcpStream::connect(("127.0.0.1", port)).ok()
        });
        program
    }
}

impl Drop for Program {
    fn drop(&mut self) {
        // SIGKILL would leave its worker processes running.
        signal(self.0.id(), "-TERM");
        drop(self.0.wait());
    }
}
