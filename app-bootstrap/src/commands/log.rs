//! Writes the log to standard error.
//!
//! Invariant: a command that a log line suggests acts on the deployment that logged it. The
//! [`Target`] has the flags that select that deployment, such as `--profile`.

use library_operator_api::target::Target;
use serde_json::{Map, Value};
use std::io::{self, IsTerminal as _, Write};
use tracing_appender::non_blocking::{NonBlocking, WorkerGuard};
use tracing_subscriber::EnvFilter;

/// How a suggested command starts in a message.
const COMMAND_START: &str = "`countersign ";

#[derive(Clone, Copy)]
pub(super) enum Format {
    Text,
    Json,
}

/// Starts non-blocking logging, filtered by `RUST_LOG` or else by `default_filter`. Dropping the
/// guard flushes the log.
pub(super) fn start(default_filter: &str, format: Format, target: Target) -> WorkerGuard {
    let filter = EnvFilter::try_from_default_env().unwrap_or_else(|_| default_filter.into());
    let (writer, guard) = NonBlocking::new(Output { sink: io::stderr(), format, target });
    let log = tracing_subscriber::fmt()
        .with_env_filter(filter)
        .with_target(false)
        .with_ansi(io::stderr().is_terminal())
        .with_writer(writer);

    match format {
        Format::Text => log.init(),
        Format::Json => log.json().flatten_event(true).init(),
    }
    guard
}

/// Adds the target's flags to the commands in each log line. One `write` receives one whole line.
struct Output<W> {
    sink: W,
    format: Format,
    target: Target,
}

impl<W> Output<W> {
    fn with_target(&self, line: &str) -> io::Result<String> {
        let Format::Json = self.format else {
            return Ok(self.target.message(line));
        };

        // A quoted path can have characters that JSON must escape.
        let mut fields: Map<String, Value> = serde_json::from_str(line)?;
        for field in fields.values_mut() {
            if let Value::String(text) = field {
                *text = self.target.message(text);
            }
        }
        Ok(format!("{}\n", Value::Object(fields)))
    }
}

impl<W: Write> Write for Output<W> {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        let text = String::from_utf8_lossy(line);
        if text.contains(COMMAND_START) {
            self.sink.write_all(self.with_target(&text)?.as_bytes())?;
        } else {
            self.sink.write_all(line)?;
        }
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.sink.flush()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_json_line_stays_valid_when_the_path_needs_escaping() {
        let target = Target { profile: Some(r#"/Ann's "live".toml"#.into()), ..Target::default() };
        let mut output = Output { sink: Vec::new(), format: Format::Json, target };
        writeln!(output, r#"{{"level":"WARN","message":"run `countersign status`"}}"#).unwrap();

        let line: Value = serde_json::from_slice(&output.sink).unwrap();
        assert_eq!(line["level"], "WARN");
        assert_eq!(
            line["message"],
            r#"run `countersign status --profile '/Ann'\''s "live".toml'`"#
        );
    }
}
