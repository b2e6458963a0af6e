//! The CPU time of this machine's processes, for benchmarks.

/// The kernel reports CPU time in hundredths of a second.
pub const TICKS_PER_SECOND: f64 = 100.0;

/// A running process.
pub struct Process {
    pub pid: u32,
    pub name: String,
    /// Includes the time of its ended children.
    pub cpu_seconds: f64,
}

/// Every process that is running now.
pub fn processes() -> impl Iterator<Item = Process> {
    let entries = std::fs::read_dir("/proc").expect("/proc").flatten();
    entries.filter_map(|entry| read(entry.file_name().to_str()?.parse().ok()?))
}

fn read(pid: u32) -> Option<Process> {
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    let (name, fields) = stat.split_once('(')?.1.rsplit_once(") ")?;

    // utime, stime, cutime and cstime
    let times = fields.split(' ').skip(11).take(4);
    let ticks: f64 = times.filter_map(|time| time.parse::<f64>().ok()).sum();
    Some(Process { pid, name: name.to_owned(), cpu_seconds: ticks / TICKS_PER_SECOND })
}
