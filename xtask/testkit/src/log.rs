//! Captures this process's log output.
//!
//! Invariant: both `tracing` and `log`, which rdkafka uses, are captured at every level.

use std::io::Write;
use std::sync::{Mutex, Once, PoisonError};
use tracing_subscriber::fmt::MakeWriter;

static LINES: Mutex<Vec<u8>> = Mutex::new(Vec::new());

#[derive(Clone, Copy)]
struct Capture;

impl Write for Capture {
    fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
        LINES.lock().unwrap_or_else(PoisonError::into_inner).extend_from_slice(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> std::io::Result<()> {
        Ok(())
    }
}

impl<'a> MakeWriter<'a> for Capture {
    type Writer = Self;

    fn make_writer(&'a self) -> Self {
        *self
    }
}

impl ::log::Log for Capture {
    fn enabled(&self, _: &::log::Metadata<'_>) -> bool {
        true
    }

    fn log(&self, record: &::log::Record<'_>) {
        let line = format!("{} {}\n", record.target(), record.args());
        // Writing to memory does not fail.
        let _ = Capture.write_all(line.as_bytes());
    }

    fn flush(&self) {}
}

/// Starts capturing. Later calls do nothing.
pub fn capture() {
    static ONCE: Once = Once::new();
    ONCE.call_once(|| {
        tracing_subscriber::fmt()
            .with_ansi(false)
            .with_thread_names(true)
            .with_max_level(tracing_subscriber::filter::LevelFilter::TRACE)
            .with_writer(Capture)
            .init();
        ::log::set_logger(&Capture).expect("no other logger");
        ::log::set_max_level(::log::LevelFilter::Trace);
    });
}

/// Everything that was logged so far.
pub fn captured() -> String {
    let lines = LINES.lock().unwrap_or_else(PoisonError::into_inner);
    String::from_utf8_lossy(&lines).into_owned()
}

/// How often a text was logged so far.
pub fn count(text: &str) -> usize {
    captured().matches(text).count()
}
