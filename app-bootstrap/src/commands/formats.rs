//! Runs the `journal` and `bundle` commands, which other crates implement, and assigns their exit
//! codes.

use clap::Subcommand;
use inbound_cli::{Exit, print_line, print_stderr};
use outbound_contract_asyncapi::command::{self as asyncapi, Report, ResourceArgs};
use outbound_contract_asyncapi::{Refused, ResourcesError};
use outbound_journal::command as journal;
use outbound_messaging_nats::command::ProvisionArgs;
use outbound_messaging_nats::{Error as NatsError, Wanted};
use std::io;

pub(super) const BUNDLE_EXIT_CODES: &str = "\
Exit codes:
  0  success
  1  there are findings, differences or breaking changes
  2  invalid arguments, or a path that cannot be read or written
  9  provision: the NATS server rejected a request or did not respond";

#[derive(Debug, Subcommand)]
pub(super) enum Bundle {
    #[command(flatten)]
    Offline(asyncapi::Command),
    /// Compare a NATS server's streams and consumers with the contracts, or create the missing ones
    Provision {
        #[command(flatten)]
        resources: ResourceArgs,
        #[command(flatten)]
        server: ProvisionArgs,
    },
}

pub(super) fn journal(command: &journal::Command) -> Exit {
    let Err(error) = command.run() else {
        return Exit::Done;
    };

    let exit = match error {
        journal::Error::File(_) | journal::Error::Output(_) => Exit::Failed,
        journal::Error::Invalid(_) => Exit::InvalidJournal,
        journal::Error::Locked(_) => Exit::JournalLocked,
        journal::Error::HeadMismatch(_) => Exit::HeadMismatch,
        journal::Error::PartialExport(_) => Exit::PartialExport,
    };
    fail(error, exit)
}

pub(super) async fn bundle(command: Bundle, json: bool) -> io::Result<Exit> {
    match command {
        Bundle::Offline(command) => match command.run(json) {
            Ok(report) => print(&report),
            Err(error) => Ok(fail(error, Exit::Usage)),
        },
        Bundle::Provision { resources, server } => provision(resources, server).await,
    }
}

/// Compares the streams and consumers that a bundle needs with the server's, or creates them.
/// The last error decides the exit code.
async fn provision(resources: ResourceArgs, server: ProvisionArgs) -> io::Result<Exit> {
    let (resources, warnings, version) = match resources.resolve() {
        Ok(resolved) => resolved,
        Err(ResourcesError::Refused(Refused::Findings(findings))) => {
            let json = false;
            return print(&Report::of_findings(&findings, json));
        }
        Err(error) => return Ok(fail(error, Exit::Usage)),
    };
    warn(&warnings);

    let wanted = resources.into_iter().map(|resource| Wanted {
        stream: resource.stream,
        consumer: resource.consumer,
        owned: resource.owned,
        config: resource.config,
    });

    let outcome = server.run(&version, wanted, print_line).await?;
    let mut exit = if outcome.differs { Exit::Failed } else { Exit::Done };
    for error in outcome.errors {
        exit = match error {
            NatsError::Credentials(_) => fail(error, Exit::Usage),
            _ => fail(error, Exit::NatsError),
        };
    }
    Ok(exit)
}

fn warn(warnings: &[outbound_contract_asyncapi::Finding]) {
    for warning in warnings {
        print_stderr(format_args!("warning: {warning}"));
    }
}

fn print(report: &Report) -> io::Result<Exit> {
    warn(&report.warnings);
    report.lines.iter().try_for_each(print_line)?;
    Ok(if report.passed { Exit::Done } else { Exit::Failed })
}

fn fail(error: impl Into<anyhow::Error>, exit: Exit) -> Exit {
    print_stderr(format_args!("{:#}", error.into()));
    exit
}
