//! `countersign_relay::run` delivers events and runs the background jobs inside a service's
//! process. It leaves the service's panic hook, signal handlers and logger alone.
#![expect(clippy::unwrap_used, reason = "a test fails by panicking")]

use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use testkit::service::app::TestApp;
use testkit::service::billing::{await_row_count, query_column};
use testkit::wait::{LIMIT, output};
use tokio::sync::oneshot;

const SIGHUP: u32 = 1;
const SIGINT: u32 = 2;
const SIGTERM: u32 = 15;

/// Whether the process has a handler for SIGHUP, SIGINT or SIGTERM.
fn handles_signals() -> bool {
    let status = std::fs::read_to_string("/proc/self/status").unwrap();
    let mask = status.lines().find_map(|line| line.strip_prefix("SigCgt:")).unwrap();
    let mask = u64::from_str_radix(mask.trim(), 16).unwrap();
    // Bit N - 1 of the mask stands for signal N.
    [SIGHUP, SIGINT, SIGTERM].iter().any(|signal| mask & (1 << (signal - 1)) != 0)
}

#[tokio::test]
async fn relays_and_runs_the_jobs_without_taking_over_the_process() {
    static HOOK_RAN: AtomicBool = AtomicBool::new(false);
    let default = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |info| {
        HOOK_RAN.store(true, Ordering::Relaxed);
        default(info);
    }));

    // `TestApp` is a directory with a `countersign.toml`, for a new database and topic. The relay
    // runs in this process, so it reads the database's URL from a file instead of the environment.
    let app = TestApp::ready().await;
    let secret = app.path().join("database");
    std::fs::write(&secret, &app.url).unwrap();
    app.edit("secret://env/DATABASE_URL", &format!("secret://file{}", secret.display()));

    let (stop, stopped) = oneshot::channel::<()>();
    let relay = tokio::spawn(countersign_relay::run(app.path().join("countersign.toml"), async {
        let _ = stopped.await;
    }));
    // Append three events, and wait until the topic has them.
    app.append(0..3).await;
    app.records(3).await;

    // The service's own panic reaches its own hook, and does not stop the relay.
    assert!(std::thread::spawn(|| panic!("a faulty handler")).join().is_err());
    assert!(HOOK_RAN.load(Ordering::Relaxed));
    assert!(!handles_signals() && !tracing::dispatcher::has_been_set());

    // A fourth record shows that the job that releases scheduled events runs.
    let schedule = r#"SELECT countersign.schedule(now() + interval '1 s', 'shop.order.placed', 'later',
                                                  '{"customer": "Ada", "total": "1", "lines": []}')"#;
    query_column(&app, schedule).await;
    app.records(4).await;

    // The job that compares the outbox with its topic runs too, because it creates this row.
    await_row_count(&app, "outbox_account", 1).await;

    // A graceful stop gives up the worker's lease.
    drop(stop);
    relay.await.unwrap().unwrap();
    let leases = "SELECT '' FROM countersign.outbox_worker WHERE lease_until > now()";
    assert!(query_column(&app, leases).await.is_empty());
}

#[tokio::test]
async fn names_a_missing_profile() {
    let error = countersign_relay::run("missing.toml", std::future::pending()).await.unwrap_err();
    assert!(error.to_string().contains("missing.toml"), "{error}");
}

/// The fault is configured through the environment, so the host is a child process, which runs
/// this same test.
#[tokio::test]
async fn a_stuck_job_is_an_error_that_its_host_survives() {
    const FAULT_FILE: &str = "COUNTERSIGN_TEST_FAULT_FILE";
    // The child's part.
    if std::env::var_os(FAULT_FILE).is_some() {
        let result = countersign_relay::run("countersign.toml", std::future::pending()).await;
        let error = result.unwrap_err().to_string();
        assert!(error.contains("status report is stuck"), "{error}");
        return;
    }

    // Only a build with test hooks (the qualification build) reads the fault file. The two limits
    // shorten the time after which the watchdog reports a job as stuck.
    testkit::require_qualification();
    let app = TestApp::ready().await;
    let mut host = Command::new(std::env::current_exe().unwrap());
    host.args(["--exact", "a_stuck_job_is_an_error_that_its_host_survives"])
        .current_dir(app.path())
        .env("DATABASE_URL", &app.url)
        .env(FAULT_FILE, "fault")
        .env("COUNTERSIGN_TEST_MAX_INTERVAL_MS", "1000")
        .env("COUNTERSIGN_TEST_WATCHDOG_LIMIT_MS", "15000");
    let host = tokio::task::spawn_blocking(move || output(LIMIT, &mut host));

    // Once the relay delivers, make its status report job hang.
    app.append(0..1).await;
    app.records(1).await;
    testkit::replace_file(app.path().join("fault"), "hang:status report");

    let report = String::from_utf8(host.await.unwrap().stdout).unwrap();
    assert!(report.contains("1 passed"), "{report}");
}
