//! The `countersign` binary: runs a command and turns its error into an exit code.
//! A closed pipe is not a failure.
#![forbid(unsafe_code)]

use app_bootstrap::commands::{Cli, run};
use std::io;
use std::process::ExitCode;
use std::time::Duration;

/// How long to wait for remaining tasks at exit.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(2);

fn main() -> ExitCode {
    outbound_messaging_kafka::tune_allocator();

    let cli = Cli::parse_arguments();
    let log_guard = cli.start_log();
    let runtime = match tokio::runtime::Runtime::new() {
        Ok(runtime) => runtime,
        Err(error) => return failed(&error.into()),
    };
    let result = runtime.block_on(run(cli));

    // Any task still running is waiting on an unresponsive connection.
    runtime.shutdown_timeout(SHUTDOWN_TIMEOUT);
    // Flushes the log, so that the error is the last line.
    drop(log_guard);
    result.unwrap_or_else(|error| failed(&error))
}

fn failed(error: &anyhow::Error) -> ExitCode {
    let output = error.downcast_ref::<io::Error>().map(io::Error::kind);
    if output == Some(io::ErrorKind::BrokenPipe) {
        return ExitCode::SUCCESS;
    }
    inbound_cli::print_stderr(format_args!("{error:#}"));
    ExitCode::FAILURE
}
