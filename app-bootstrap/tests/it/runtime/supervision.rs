//! If a supervised task panics, returns early or hangs, `serve` and `dev` release their lanes, log
//! the cause and exit with 1. A panic in an HTTP request ends only that request. A test injects a
//! fault by writing `FAULT:TASK` to a file that `src/runtime/fault.rs` watches.

use crate::app::{TestApp, eventually, get, signal};
use crate::health::enable_metrics;
use crate::receiver::Receiver;
use crate::runtime::dev::count;
use sqlx::Executor as _;
use std::fs::{self, File};
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::Duration;
use testkit::tcp_proxy::TcpProxy;
use testkit::wait::pass;

const SERVE: &[&str] = &["serve"];
const DEV: &[&str] = &["dev", "--port", "0"];
const OWNED_LANES: &str = "countersign.outbox_lane WHERE owner IS NOT NULL";

/// A process with fault injection enabled. It does not outlive its test.
struct Process {
    child: Child,
    fault: PathBuf,
    log: PathBuf,
}

impl Process {
    /// Starts the command and waits until its relay owns lanes.
    async fn start(app: &TestApp, arguments: &[&str]) -> Self {
        Self::spawn(app, app.command(arguments)).await
    }

    /// Starts `serve` on this URL, with a watchdog that waits only for `limit`.
    async fn watched(app: &TestApp, url: &str, limit: Duration) -> Self {
        let mut command = app.command(SERVE);
        command
            .env("DATABASE_URL", url)
            .env("COUNTERSIGN_TEST_MAX_INTERVAL_MS", "1000")
            .env("COUNTERSIGN_TEST_WATCHDOG_LIMIT_MS", limit.as_millis().to_string());
        Self::spawn(app, command).await
    }

    async fn spawn(app: &TestApp, mut command: Command) -> Self {
        testkit::require_qualification();
        let (fault, log) = (app.path().join("fault"), app.path().join("log"));
        fs::write(&fault, "").unwrap();
        command
            .env("COUNTERSIGN_TEST_FAULT_FILE", &fault)
            .stdout(Stdio::null())
            .stderr(File::create(&log).unwrap());

        let child = command.spawn().unwrap();
        let process = Self { child, fault, log };
        let owns_lanes = async || (count(app, OWNED_LANES).await > 0).then_some(());
        eventually("the relay owns lanes", owns_lanes).await;
        process
    }

    /// Injects the fault, asserts that the process exits with 1 and names the task and cause, and
    /// returns its log.
    async fn inject_and_assert_exit(mut self, fault: &str, task: &str, cause: &str) -> String {
        testkit::replace_file(&self.fault, fault);
        assert_eq!(self.await_exit_code().await, Some(1));
        let log = self.log();
        let fields = format!("code=\"TASK_FAILED\" task=\"{task}\" cause=\"{cause}");
        assert_eq!(log.matches(&fields).count(), 1, "{fields}");
        let message = format!("countersign: {task} {cause}");
        assert!(log.lines().last().unwrap().starts_with(&message));
        log
    }

    async fn await_exit_code(&mut self) -> Option<i32> {
        let exited = async || self.child.try_wait().unwrap();
        eventually("the process exits", exited).await.code()
    }

    fn log(&self) -> String {
        fs::read_to_string(&self.log).unwrap()
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
        if std::thread::panicking() {
            eprintln!("{}", self.log());
        }
    }
}

/// Injects each kind of fault into a new process, which must release its lanes and exit.
async fn assert_exits_for_each_fault(arguments: &[&str]) {
    let app = TestApp::ready().await;
    let receiver = Receiver::start(Duration::ZERO);
    receiver.subscribe(&app, "billing", "");
    let panicked = "panicked at app-bootstrap/src/runtime/fault.rs:";

    // A task panics, a thread that a task spawned panics, and a task returns. Each case has the
    // task and cause that the log must name.
    for (fault, task, cause) in [
        ("panic:background jobs", "background jobs", panicked),
        ("thread:relay", "thread detached", panicked),
        ("return:subscription billing", "subscription billing", "returned before shutdown"),
    ] {
        let process = Process::start(&app, arguments).await;
        let log = process.inject_and_assert_exit(fault, task, cause).await;
        // The panic's message contains the fault's text.
        // A real one could contain a payload, so it must not be logged.
        assert!(!log.contains(fault), "a panic's data was logged: {log}");
        assert_eq!(count(&app, OWNED_LANES).await, 0, "{log}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn serve_releases_its_lanes_and_exits_when_a_task_dies() {
    assert_exits_for_each_fault(SERVE).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn dev_releases_its_lanes_and_exits_when_a_task_dies() {
    assert_exits_for_each_fault(DEV).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn serve_survives_a_panic_in_an_http_request() {
    let app = TestApp::ready().await;
    let address = enable_metrics(&app);
    let mut process = Process::start(&app, SERVE).await;

    // This test-only route panics, so the connection closes without a response.
    assert_eq!(get(&address, "/panic").unwrap_or_default(), "");
    assert!(process.log().contains("HTTP request panicked at "));

    app.append(0..1).await;
    app.records(1).await;
    assert!(get(&address, "/livez").unwrap().starts_with("HTTP/1.0 200"));

    signal(process.child.id(), "-TERM");
    assert_eq!(process.await_exit_code().await, Some(0));
}

/// Plants a deadlock in a task, which the watchdog must name.
async fn assert_exits_when_stuck(task: &str) {
    let app = TestApp::ready().await;
    let process = Process::watched(&app, &app.url, Duration::from_secs(15)).await;

    let cause = format!("failed: {task} is stuck");
    process.inject_and_assert_exit(&format!("hang:{task}"), "watchdog", &cause).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn serve_exits_when_a_job_is_stuck() {
    assert_exits_when_stuck("status report").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn serve_exits_when_the_relay_is_stuck() {
    assert_exits_when_stuck("relay").await;
}

/// Each disturbance lasts longer than the relay's limit, and together they exceed that of any job.
#[tokio::test(flavor = "multi_thread")]
async fn the_watchdog_ignores_an_outage_a_lock_wait_a_pause_and_a_suspension() {
    const WATCHDOG_LIMIT: Duration = Duration::from_secs(40);
    const DISTURBANCE: Duration = Duration::from_secs(55);

    let app = TestApp::ready().await;
    let mut url = url::Url::parse(&app.url).unwrap();
    let proxy = TcpProxy::to(url.socket_addrs(|| None).unwrap()[0]).await;
    url.set_port(Some(proxy.address.port())).unwrap();
    let mut process = Process::watched(&app, url.as_str(), WATCHDOG_LIMIT).await;

    let set_pause =
        |verb| app.run(&["outbox", verb, "--all", "--reason", "a test", "--reference", "t-1"]);

    // In turn: an operator's pause, a lock wait, a database outage and a suspended process.
    set_pause("pause");
    app.append(0..3).await;
    pass(DISTURBANCE).await;
    set_pause("unpause");

    let mut blocker = app.connect().await;
    blocker.execute("BEGIN; LOCK countersign.outbox_lane").await.unwrap();
    pass(DISTURBANCE).await;
    drop(blocker);

    proxy.start_silence();
    pass(DISTURBANCE).await;
    proxy.end_silence();

    signal(process.child.id(), "-STOP");
    pass(DISTURBANCE).await;
    signal(process.child.id(), "-CONT");

    app.append(3..6).await;
    let is_drained = async || (count(&app, "countersign.outbox_waiting").await == 0).then_some(());
    eventually("delivery resumes", is_drained).await;
    signal(process.child.id(), "-TERM");
    assert_eq!(process.await_exit_code().await, Some(0));
}
