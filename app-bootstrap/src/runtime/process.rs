//! The process's clock, timer, randomness, name and limits.

use application_core::clock::{Clock, Timer};
use domain_core::identity::ClaimToken;
use domain_core::instant::{DatabaseInstant, MonotonicInstant};
use rustix::process::{Resource, getrlimit, setrlimit};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

/// Raises the soft limit of open files to the hard one. The usual 1,024 do not cover the
/// connections of many subscriptions.
pub(crate) fn raise_file_limit() {
    let mut limit = getrlimit(Resource::Nofile);
    limit.current = limit.maximum;
    if let Err(error) = setrlimit(Resource::Nofile, limit) {
        tracing::info!(%error, "cannot raise the limit of open files");
    }
}

/// Time since the process's start.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ProcessClock(Instant);

impl ProcessClock {
    /// A clock whose origin is now.
    pub(crate) fn start() -> Self {
        Self(Instant::now())
    }
}

impl Clock for ProcessClock {
    fn now(&self) -> MonotonicInstant {
        MonotonicInstant::since_origin(self.0.elapsed())
    }
}

/// The runtime's timer.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ProcessTimer;

#[async_trait::async_trait]
impl Timer for ProcessTimer {
    #[expect(clippy::disallowed_methods, reason = "the one implementation of the timer port")]
    async fn sleep(&self, duration: Duration) {
        tokio::time::sleep(duration).await;
    }
}

/// A random fencing token.
pub(crate) fn draw_token() -> ClaimToken {
    ClaimToken::from_random(*uuid::Uuid::new_v4().as_bytes())
}

/// The wall clock, which is used only to check certificates and to compare with the database's
/// clock.
#[expect(clippy::disallowed_methods, reason = "certificates expire by the wall clock")]
pub(crate) fn wall_clock() -> DatabaseInstant {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    DatabaseInstant::from_epoch_micros(i64::try_from(since.as_micros()).unwrap_or(i64::MAX))
}

/// `HOST:PID`, which identifies this process in leases and in the audit log.
pub(crate) fn worker_name() -> String {
    format!("{}:{}", host(), std::process::id())
}

/// This machine's name.
pub(crate) fn host() -> String {
    let host = std::fs::read_to_string("/proc/sys/kernel/hostname")
        .ok()
        .or_else(|| output("/usr/bin/uname", "-n"))
        .unwrap_or_default();
    let host = host.trim();
    if host.is_empty() { "host" } else { host }.to_owned()
}

/// The effective user's name, or else its number.
/// The environment has no influence, because the audit log records it.
pub(crate) fn user() -> String {
    let uid = rustix::process::geteuid().as_raw().to_string();
    let users = std::fs::read_to_string("/etc/passwd").unwrap_or_default();
    let name = users.lines().find_map(|line| {
        let mut fields = line.split(':');
        let name = fields.next()?;
        (fields.nth(1)? == uid).then(|| name.to_owned())
    });
    // macOS keeps its users in a directory service.
    let ask_system = || cfg!(target_os = "macos").then(|| output("/usr/bin/id", "-un"))?;
    name.or_else(ask_system).unwrap_or(uid)
}

fn output(program: &str, argument: &str) -> Option<String> {
    let output = std::process::Command::new(program).arg(argument).env_clear().output().ok()?;
    (output.status.success()).then(|| String::from_utf8_lossy(&output.stdout).trim().to_owned())
}
