//! Counters of the machine and the database server. Two readings give rates.

use crate::setup::{BenchDatabase, server};
use std::collections::BTreeMap;
use std::time::Instant;
use testkit::cpu::{self, Process, TICKS_PER_SECOND};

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
        for process in cpu::processes() {
            if let Some(group) = processes.group_of(&process) {
                *groups.entry(group).or_default() += process.cpu_seconds;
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
    fn group_of(&self, process: &Process) -> Option<&'static str> {
        match process.name.as_str() {
            _ if process.pid == std::process::id() => Some("generator"),
            _ if self.relays.contains(&process.pid) => Some("relay"),
            _ if self.connect == Some(process.pid) => Some("connect"),
            "postgres" => Some("postgres"),
            "java" => Some("broker"),
            _ => None,
        }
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
