//! A path opened for reading, with deadlines for pipes and terminals.

use rustix::fs::OFlags;
use std::fs::{File, OpenOptions};
use std::io::{self, ErrorKind, Read};
use std::os::unix::fs::{FileTypeExt as _, OpenOptionsExt as _};
use std::path::Path;
use std::time::{Duration, Instant};

/// How long a pipe may have no writer.
pub(crate) const WRITER_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a writer may be silent. It may be a download, or a password manager that prompts.
pub(crate) const SILENCE_TIMEOUT: Duration = Duration::from_secs(120);
/// The pause between two attempts to read grows with the time waited, up to this.
const LONGEST_PAUSE: Duration = Duration::from_millis(50);

pub(crate) struct Source {
    file: File,
    /// A pipe reads as empty until its first writer opens it.
    awaits_writer: bool,
    pub(crate) writer_timeout: Duration,
    pub(crate) silence_timeout: Duration,
}

impl Source {
    pub(crate) fn open(path: &Path) -> io::Result<Self> {
        // A blocking open of a named pipe returns only once it has a writer.
        // Regular files ignore the flag.
        let flags = OFlags::NONBLOCK.bits().cast_signed();
        let file = OpenOptions::new().read(true).custom_flags(flags).open(path)?;
        Ok(Self {
            awaits_writer: file.metadata()?.file_type().is_fifo(),
            file,
            writer_timeout: WRITER_TIMEOUT,
            silence_timeout: SILENCE_TIMEOUT,
        })
    }
}

impl Read for Source {
    #[expect(
        clippy::disallowed_methods,
        reason = "this waits for a condition with a deadline, and std has no poll"
    )]
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let started = Instant::now();
        loop {
            let (timeout, problem) = match self.file.read(buffer) {
                Ok(0) if self.awaits_writer => (self.writer_timeout, "the pipe had no writer"),
                Err(error) if error.kind() == ErrorKind::WouldBlock => {
                    self.awaits_writer = false;
                    (self.silence_timeout, "no data arrived")
                }
                result => {
                    // After a successful read, an empty one means the end of the input.
                    if result.is_ok() {
                        self.awaits_writer = false;
                    }
                    return result;
                }
            };

            let waited = started.elapsed();
            if waited >= timeout {
                let message = format!(
                    "{problem} for {timeout:?}; check the command that writes to it, or use a regular file"
                );
                return Err(io::Error::new(ErrorKind::TimedOut, message));
            }
            std::thread::sleep(waited.min(LONGEST_PAUSE));
        }
    }
}
