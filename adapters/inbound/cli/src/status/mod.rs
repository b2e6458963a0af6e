//! `countersign status`: whether the whole deployment is healthy, and if not, what to do.

mod render;

use crate::command::SecretRef;
use crate::operator::{Endpoint, Session};
use crate::output::{is_closed as is_stdout_closed, print_unescaped};
use crate::{Exit, print_line, print_stderr};
use anyhow::Context as _;
use clap::Args;
use domain_core::severity::code;
use library_operator_api::CallError;
use library_operator_api::status::DeploymentStatus;
use serde_json::Value;
use std::io::{self, IsTerminal as _};
use std::time::Duration;

const EXIT_CODES: &str = "\
Exit codes:
  0  no problems; lines marked `?` are notices
  7  there are problems; each is marked `!`, with its next commands and runbook
  1  the status could not be read";

/// Moves the cursor to the top left corner and clears the screen.
const CLEAR_SCREEN: &str = "\x1b[H\x1b[2J";

// A doc comment here would replace the command's help text.
#[derive(Debug, Args)]
#[command(after_help = EXIT_CODES)]
pub struct StatusCommand<S: SecretRef> {
    #[command(flatten)]
    endpoint: Endpoint<S>,
    /// Repeat at this interval until interrupted, also through outages; with --json, print one line
    /// each time
    #[arg(long, value_name = "SECONDS", num_args = 0..=1, default_missing_value = "2", value_parser = clap::value_parser!(u64).range(1..=3_600))]
    watch: Option<u64>,
}

impl<S: SecretRef> StatusCommand<S> {
    /// Whether the command uses the profile's database, because no flag names a server or a
    /// database.
    pub fn uses_profile(&self) -> bool {
        self.endpoint.server.is_none() && self.endpoint.user.database.is_none()
    }

    /// The interval of `--watch`. `None` without it, and once standard output is closed.
    pub fn interval(&self) -> Option<Duration> {
        self.watch.filter(|_| !is_stdout_closed()).map(Duration::from_secs)
    }

    /// Runs the command.
    ///
    /// # Errors
    /// The status cannot be read, or the output cannot be written.
    pub async fn run(
        self,
        connect: impl FnOnce(Endpoint<S>) -> anyhow::Result<Session>,
    ) -> anyhow::Result<Exit> {
        let session = connect(self.endpoint)?;
        let Some(seconds) = self.watch else {
            return print(&session, read(&session).await?);
        };

        let redraws = !session.json && io::stdout().is_terminal();
        while !is_stdout_closed() {
            let status = read(&session).await;
            if redraws {
                print_unescaped(CLEAR_SCREEN)?;
            }

            match status {
                Ok(status) => drop(print(&session, status)?),
                Err(error) if is_outage(&error) => print_stderr(format_args!("{error:#}")),
                Err(error) => return Err(error),
            }

            if !session.json && !redraws {
                print_line("")?;
            }
            session.timer.sleep(Duration::from_secs(seconds)).await;
        }
        Ok(Exit::Done)
    }
}

/// Fetches the status. If the database or the server is unavailable, the error says what to do.
async fn read(session: &Session) -> anyhow::Result<Value> {
    session.get("status").await.map_err(|error| {
        let context = match &error {
            CallError::Refused(problem) if problem.code == code::STORE_AWAY => {
                "cannot read the status (runbook: runbooks/STORE_AWAY.md)"
            }
            CallError::Away { .. } => {
                "cannot read the status; omit --server to read it from the database"
            }
            _ => "cannot read the status",
        };
        anyhow::Error::new(error).context(context)
    })
}

fn is_outage(error: &anyhow::Error) -> bool {
    let error = error.downcast_ref::<CallError>();
    error.is_some_and(crate::history::search::is_transient)
}

/// Prints the status, and returns the exit code for its health. JSON is passed through whole,
/// because a newer server may send more fields.
fn print(session: &Session, json: Value) -> anyhow::Result<Exit> {
    let status: DeploymentStatus =
        serde::Deserialize::deserialize(&json).context("cannot decode the status")?;
    session.print(&json, |_| render::status(&status))?;
    Ok(if status.healthy { Exit::Done } else { Exit::NotReady })
}
