//! A progress bar on standard error, shown only on a terminal and only for slow operations.

use std::fs::File;
use std::io::IsTerminal as _;
use std::os::fd::AsFd as _;
use std::time::{Duration, Instant};

use crate::OfflineReader;
use indicatif::{ProgressBar, ProgressStyle};

const SHOW_AFTER: Duration = Duration::from_millis(500);

pub(super) struct Progress {
    title: &'static str,
    started: Instant,
    terminal: bool,
    bar: Option<ProgressBar>,
}

impl Progress {
    pub(super) fn new(title: &'static str) -> Progress {
        Progress {
            title,
            started: Instant::now(),
            terminal: std::io::stderr().is_terminal(),
            bar: None,
        }
    }

    /// Reports progress in bytes.
    pub(super) fn reached(&mut self, done: u64, total: u64) {
        if !self.terminal || self.started.elapsed() < SHOW_AFTER {
            return;
        }

        let title = self.title;
        let bar = self.bar.get_or_insert_with(|| {
            let style = "{msg:10} {wide_bar} {bytes}/{total_bytes}  {eta}";
            let style = ProgressStyle::with_template(style);
            ProgressBar::new(total)
                .with_style(style.unwrap_or_else(|_| ProgressStyle::default_bar()))
                .with_message(title)
        });
        bar.set_position(done);
    }

    /// Reports a reader's position.
    pub(super) fn read(&mut self, reader: &OfflineReader) {
        let position = reader.position();
        let head = reader.head();
        self.reached(position.end_offset(), head.end_offset());
    }
}

/// Whether standard output is a file, which leaves the terminal free for the bar.
pub(super) fn is_output_a_file() -> bool {
    let output = std::io::stdout().as_fd().try_clone_to_owned();
    let metadata = output.and_then(|output| File::from(output).metadata());
    metadata.is_ok_and(|metadata| metadata.is_file())
}

impl Drop for Progress {
    fn drop(&mut self) {
        if let Some(bar) = &self.bar {
            bar.finish_and_clear();
        }
    }
}
