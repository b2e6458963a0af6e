//! SIGKILL in the middle of appending.
//!
//! The page cache survives SIGKILL. This test shows that acknowledged records are in the file, and that the file either
//! opens or has a torn tail after them. It does not show that they reached the disk; `src/crash` simulates power loss.

use std::io::{BufRead, BufReader};
use std::process::{Command, Stdio};
use std::time::Instant;

use outbound_journal::OpenError;
use tempfile::tempdir;

use crate::appender::{accounted_for, example};
use crate::hooked::PATIENCE;
use crate::numbered::open;

#[test]
fn acknowledged_records_survive_sigkill() {
    let dir = tempdir().expect("a directory");
    let path = dir.path().join("j");
    let mut last_acknowledged = 0;
    for round in 1..=12_u64 {
        let target = last_acknowledged + 7 * round;
        let mut child = Command::new(example("append_numbers"))
            .arg(&path)
            .stdout(Stdio::piped())
            .stderr(Stdio::null())
            .spawn()
            .expect("a child");
        let begun = Instant::now();
        let mut lines = BufReader::new(child.stdout.take().expect("piped")).lines();
        let mut acknowledge = |line: Option<std::io::Result<String>>| {
            last_acknowledged = line?.expect("text").parse().expect("a sequence");
            Some(last_acknowledged)
        };
        loop {
            assert!(begun.elapsed() < PATIENCE, "the child keeps appending");
            let reached = acknowledge(lines.next()).expect("the child lives");
            if reached >= target {
                break;
            }
        }
        assert!(
            matches!(open(&path), Err(OpenError::Locked { .. })),
            "the child's lock keeps this process out"
        );
        child.kill().expect("killed");
        child.wait().expect("gone");
        while acknowledge(lines.next()).is_some() {}
        last_acknowledged = accounted_for(&path, last_acknowledged);
    }
}
