//! Counters of the machine and the database server. Two readings give rates.

use crate::setup::{BenchDatabase, server};
use std::collections::BTreeMap;
use std::time::Instant;

/// The kernel reports CPU time in hundredths of a second.
const TICKS_PER_SECOND: f64 = 100.0;

/// The groups of processes whose CPU time is reported.
pub(super) const GROUPS: [&str; 5] = ["postgres", "relay", "connect", "broker", "generator"];

/// The processes that cannot be recognized by name.
#[derive(Default, Clone)]
pub(super) struct Processes {
    pub(super) relays: Vec<u32>,
    pub(super) connect: Option<u32>,
}

pub(super) struct Usage {
    pub(super) at: Instant,
    /// CPU seconds of the whole machine.
    pub(super) machine: f64,
    /// CPU seconds of each of [`GROUPS`].
    pub(super) groups: BTreeMap<&'static str, f64>,
    pub(super) transactions: f64,
    pub(super) wal_bytes: f64,
    /// The seconds that PostgreSQL spent in reconciliation.
    /// They are elapsed time, and so a bound on its CPU time.
    pub(super) reconciliation: f64,
}

impl Usage {
    pub(super) async fn read(database: &BenchDatabase, processes: &Processes) -> Self {
        let counters = "SELECT (xact_commit + xact_rollback)::float8, (pg_current_wal_insert_lsn() - '0/0')::float8 \
                          FROM pg_stat_database WHERE datname = $1";
        let (transactions, wal_bytes) = sqlx::query_as(counters)
            .bind(&database.name)
            .fetch_one(&mut server().await)
            .await
            .expect("the database's counters");

        let timed = "SELECT coalesce(sum(total_time), 0) / 1000 FROM pg_stat_user_functions WHERE funcname = 'reconcile'";
        let reconciliation = sqlx::query_scalar(timed)
            .fetch_one(&mut database.connect().await)
            .await
            .expect("the function's statistics");

        let mut groups = BTreeMap::from(GROUPS.map(|group| (group, 0.0)));
        for entry in std::fs::read_dir("/proc").expect("/proc").flatten() {
            let pid = entry.file_name().to_str().and_then(|name| name.parse().ok());
            if let Some((group, seconds)) = pid.and_then(|pid| processes.cpu(pid)) {
                *groups.entry(group).or_default() += seconds;
            }
        }

        Self {
            at: Instant::now(),
            machine: machine_cpu(),
            groups,
            transactions,
            wal_bytes,
            reconciliation,
        }
    }
}

impl Processes {
    /// A process's group and CPU seconds, including those of its ended children.
    fn cpu(&self, pid: u32) -> Option<(&'static str, f64)> {
        let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
        let (name, fields) = stat.split_once('(')?.1.rsplit_once(") ")?;
        let group = match name {
            _ if pid == std::process::id() => "generator",
            _ if self.relays.contains(&pid) => "relay",
            _ if self.connect == Some(pid) => "connect",
            "postgres" => "postgres",
            "java" => "broker",
            _ => return None,
        };

        // utime, stime, cutime and cstime
        let times = fields.split(' ').skip(11).take(4);
        let ticks: f64 = times.filter_map(|time| time.parse::<f64>().ok()).sum();
        Some((group, ticks / TICKS_PER_SECOND))
    }
}

/// Prefers the scheduler's exact count. `/proc/stat` is sampled at timer ticks, which misjudges
/// short, periodic work: on an idle machine, its total can be less than the sum of the processes.
fn machine_cpu() -> f64 {
    if let Ok(nanoseconds) = std::fs::read_to_string("/sys/fs/cgroup/cpuacct/cpuacct.usage") {
        return nanoseconds.trim().parse::<f64>().expect("a CPU time") / 1e9;
    }
    let stat = std::fs::read_to_string("/proc/stat").expect("/proc/stat");
    let fields: Vec<_> = stat.split_whitespace().skip(1).take(7).collect();
    // user, nice, system, irq and softirq
    let busy = [0, 1, 2, 5, 6].map(|index| fields[index].parse::<f64>().expect("a tick count"));
    busy.iter().sum::<f64>() / TICKS_PER_SECOND
}
