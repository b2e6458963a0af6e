//! Every record that the journal has acknowledged must survive SIGKILL. A child process appends and
//! prints each committed sequence number; the test kills it twelve times, and checks the file each
//! time.
//!
//! The page cache survives SIGKILL. This test shows that acknowledged records are in the file, and
//! that the file either opens or has a torn tail after them. It does not show that they reached the
//! disk; `src/crash` simulates power loss.

use std::io::{BufRead, BufReader};
use std::process::{Command, Stdio};
use std::time::Instant;

use outbound_journal::OpenError;
use tempfile::tempdir;

use crate::appender::{assert_acknowledged_records_survive, example_path};
use crate::hooked::TIMEOUT;
use crate::numbered::open;

#[test]
fn acknowledged_records_survive_sigkill() {
    let dir = tempdir().expect("a directory");
    let path = dir.path().join("j");

    let mut last_acknowledged = 0;
    for round in 1..=12_u64 {
        // Varies the point of the kill.
        let target = last_acknowledged + 7 * round;

        let mut child = Command::new(example_path("append_numbers"))
            .arg(&path)
            .stdout(Stdio::piped())
            .stderr(Stdio::null())
            .spawn()
            .expect("a child");

        let begun = Instant::now();
        let mut lines = BufReader::new(child.stdout.take().expect("piped")).lines();
        let mut read_acknowledgement = |line: Option<std::io::Result<String>>| {
            last_acknowledged = line?.expect("text").parse().expect("a sequence");
            Some(last_acknowledged)
        };
        loop {
            assert!(begun.elapsed() < TIMEOUT, "timed out before record {target}");
            let reached =
                read_acknowledgement(lines.next()).expect("the child exited before it was killed");
            if reached >= target {
                break;
            }
        }

        assert!(
            matches!(open(&path), Err(OpenError::Locked { .. })),
            "the running child should hold the file's lock"
        );

        child.kill().expect("killed");
        child.wait().expect("gone");
        // Reads the acknowledgements that are still in the pipe.
        while read_acknowledgement(lines.next()).is_some() {}
        last_acknowledged = assert_acknowledged_records_survive(&path, last_acknowledged);
    }
}
