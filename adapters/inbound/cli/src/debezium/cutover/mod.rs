//! `countersign cutover`: plans, approves, runs, shows and aborts a change of publisher,
//! between the relay (*polling*) and a Debezium connector (*CDC*).
//!
//! It always connects to the database directly, so that no request to the operator API can switch
//! the publisher.

mod render;
mod session;

pub use render::CutoverPrinter;
pub use session::{CutoverJustification, CutoverSession};

use crate::command::{Database, SecretRef};
use crate::{Exit, print_line, print_stderr};
use application_core::debezium::cutover::publisher::{Options, TO_CDC, TO_POLLING};
use application_core::debezium::cutover::{Cutover, Procedure};
use clap::{Args, Subcommand, ValueEnum};

const EXIT_CODES: &str = "\
Exit codes:
  0   success
  1   a step failed; fix the cause, then run or abort again
  7   status: the cutover is unfinished and no process is running it
  10  rejected; nothing was changed, and the message gives the reason";

/// The `cutover` command.
#[derive(Debug, Args)]
#[command(after_help = EXIT_CODES)]
pub struct CutoverCommand<S: SecretRef> {
    /// The database user.
    #[command(flatten)]
    pub user: Database<S>,
    #[command(subcommand)]
    action: Action,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// Check the preconditions of a switch and record its steps; nothing else is changed
    Plan(Plan),
    /// Approve a plan, as a second operator or with --approval
    Approve {
        /// Number of the cutover, from `cutover plan`
        id: i64,
        #[command(flatten)]
        why: CutoverJustification,
    },
    /// Run the approved cutover, or resume it after a failure or crash
    Run(CutoverJustification),
    /// Show a cutover's steps and progress
    Status {
        /// Number of the cutover [default: the latest]
        id: Option<i64>,
    },
    /// Undo the unfinished cutover; possible until its point of no return
    Abort {
        /// Skip steps that cannot be undone, and list them for manual cleanup
        #[arg(long)]
        force: bool,
        #[command(flatten)]
        why: CutoverJustification,
    },
}

#[derive(Debug, Args)]
struct Plan {
    /// New publisher
    #[arg(long, value_enum)]
    to: Publisher,
    /// With --to polling: do not wait for the connector, which is lost or has a gap, and resend the
    /// events that it missed
    #[arg(long)]
    recover: bool,
    /// Kafka principal of the connector, such as User:connect; adds steps that print and verify the
    /// Write ACL changes
    #[arg(long, value_name = "PRINCIPAL")]
    connector_principal: Option<String>,
    /// Unfreeze appends and stop if the old publisher has not drained within this time
    #[arg(long, value_name = "SECONDS", default_value_t = 15, value_parser = clap::value_parser!(u64).range(1..=3600))]
    freeze_limit: u64,
    #[command(flatten)]
    why: CutoverJustification,
}

#[derive(Debug, Clone, Copy, ValueEnum)]
enum Publisher {
    /// The Debezium connector of the profile's `cdc` table
    Cdc,
    /// The relay
    Polling,
}

impl<S: SecretRef> CutoverCommand<S> {
    /// Runs the command. `open` builds the procedure of a kind from its parameters.
    ///
    /// # Errors
    /// Any failure that has no exit code of its own.
    pub async fn run(
        self,
        session: &CutoverSession,
        open: impl AsyncFn(&str, &serde_json::Value) -> anyhow::Result<Box<dyn Procedure>>,
    ) -> anyhow::Result<Exit> {
        let runner = &session.runner;
        // The procedure of the unfinished cutover. If there is none, this tells the user so.
        let open_unfinished = async || {
            let latest = runner.store.find(None).await?;
            match latest.filter(|cutover| !cutover.state.is_finished()) {
                Some(Cutover { kind, parameters, .. }) => open(&kind, &parameters).await.map(Some),
                None => {
                    print_stderr(
                        "there is no unfinished cutover; see `countersign cutover status`",
                    );
                    Ok(None)
                }
            }
        };

        let result = match self.action {
            Action::Status { id } => return status(session, id).await,
            Action::Plan(plan) => {
                let action = session.action(&plan.why)?;
                let kind = match plan.to {
                    Publisher::Cdc => TO_CDC,
                    Publisher::Polling => TO_POLLING,
                };

                let options = Options {
                    recover: plan.recover,
                    connector_principal: plan.connector_principal,
                    freeze_limit_seconds: plan.freeze_limit,
                };
                let procedure = open(kind, &serde_json::to_value(options)?).await?;
                runner.plan(&*procedure, &action).await
            }
            Action::Approve { id, why } => runner.approve(id, &session.action(&why)?).await,
            Action::Run(why) => match open_unfinished().await? {
                Some(procedure) => runner.run(&*procedure, &session.action(&why)?).await,
                None => return Ok(Exit::Rejected),
            },
            Action::Abort { force, why } => match open_unfinished().await? {
                Some(procedure) => {
                    let action = session.action(&why)?;
                    runner.abort(&*procedure, &action, force).await
                }
                None => return Ok(Exit::Rejected),
            },
        };
        session.conclude(result).await
    }
}

async fn status(session: &CutoverSession, id: Option<i64>) -> anyhow::Result<Exit> {
    let cutover = session.runner.store.find(id).await?;
    match (&cutover, id) {
        (None, Some(id)) => {
            print_stderr(format_args!("cutover {id} does not exist"));
            return Ok(Exit::Rejected);
        }
        _ if session.json => print_line(serde_json::to_string(&cutover)?)?,
        (None, None) => print_line("no cutover has been planned in this database")?,
        (Some(cutover), _) => print_line(render::status(cutover))?,
    }

    Ok(if cutover.is_some_and(|cutover| cutover.is_stalled()) {
        Exit::NotReady
    } else {
        Exit::Done
    })
}
