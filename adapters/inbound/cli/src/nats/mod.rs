//! `countersign operation`: starts, shows, lists and cancels the operations of a NATS contract.

use crate::{Exit, print_line, print_stderr};
use anyhow::Context as _;
use application_core::store::StoreError;
use clap::{Args, Subcommand};
use domain_core::instant::DatabaseInstant;
use library_input::OPERATION_INPUT;
use library_operator_api::timestamp;
use nats_core::interaction::Outcome;
use nats_core::ports::ListFilter;
use nats_core::{Error, Executor, Invocation, Operation};
use serde_json::json;
use std::io;

const START_EXIT_CODES: &str = "\
Exit codes:
  0   SUCCEEDED, or still RUNNING with --no-wait
  1   FAILED or CANCELLED, or NATS or the store is unavailable
  10  the invocation was rejected, and nothing was started
  11  INDETERMINATE: the work may or may not have been done; or interrupted before the outcome
  12  PARTIAL";

const SHOW_EXIT_CODES: &str = "\
Exit codes:
  0   the operation was found, whatever its state
  10  not found, because the ID is incomplete or malformed
  11  there is no record of it";

const CANCEL_EXIT_CODES: &str = "\
Exit codes:
  0   the operation is CANCELLED
  10  it was already decided or belongs to another version of the bundle, or the ID is incomplete or malformed
  11  there is no record of it";

/// A subcommand of `operation`.
#[derive(Debug, Subcommand)]
pub enum OperationCommand {
    /// Start an interaction, a pipeline or a request, and wait for its outcome
    #[command(after_help = START_EXIT_CODES)]
    Start(StartArgs),
    /// Show an operation with its branches or steps
    #[command(after_help = SHOW_EXIT_CODES)]
    Show {
        /// Operation ID
        id: String,
    },
    /// List operations, newest first
    List(ListArgs),
    /// Cancel an undecided operation; work that peers have done is not undone
    #[command(after_help = CANCEL_EXIT_CODES)]
    Cancel {
        /// Operation ID
        id: String,
    },
}

/// The arguments of `operation start`.
#[derive(Debug, Args)]
pub struct StartArgs {
    /// Interaction, pipeline or sending operation of the profile's bundle
    name: String,
    /// Idempotency key; repeating it with the same input returns the existing operation
    #[arg(long)]
    key: String,
    /// Arguments or payload: JSON, @FILE, or - for standard input
    #[arg(long, value_name = "JSON", default_value = "{}", allow_hyphen_values = true)]
    input: String,
    /// Subject parameter of a sending operation; repeatable
    #[arg(long = "parameter", value_name = "NAME=VALUE", value_parser = parameter)]
    parameters: Vec<(String, String)>,
    /// Return once the operation is stored, and leave the rest to `countersign serve`
    #[arg(long)]
    no_wait: bool,
}

/// The arguments of `operation list`.
#[derive(Debug, Args)]
pub struct ListArgs {
    /// Only operations in this state
    #[arg(long, ignore_case = true, value_parser = ["RUNNING", "SUCCEEDED", "PARTIAL", "FAILED", "CANCELLED", "INDETERMINATE"])]
    state: Option<String>,
    /// Only operations that are undecided or have open branches
    #[arg(long)]
    unsettled: bool,
    /// Page size
    #[arg(long, default_value_t = 50, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    limit: u32,
    /// Continue after this operation
    #[arg(long, value_name = "ID")]
    after: Option<String>,
}

impl OperationCommand {
    /// Whether the command needs a NATS connection, and the executor running beside it.
    pub fn starts(&self) -> bool {
        matches!(self, Self::Start(_))
    }

    /// Runs the command and prints its result.
    ///
    /// # Errors
    /// Any failure that has no exit code of its own.
    pub async fn run(self, executor: &Executor, json: bool) -> anyhow::Result<Exit> {
        let result = match self {
            Self::Start(arguments) => arguments.run(executor, json).await,
            Self::List(arguments) => arguments.run(executor, json).await,
            Self::Show { id } => show(executor, &id, json).await,
            Self::Cancel { id } => cancel(executor, &id, json).await,
        };

        result.or_else(|error| {
            let exit = match error.downcast_ref::<Error>() {
                Some(Error::Store(StoreError::OutcomeUnknown(_))) => {
                    print_stderr(format_args!("{error:#}; repeat the command unchanged"));
                    return Ok(Exit::OutcomeUnknown);
                }
                Some(cause) if cause.is_rejection() => Exit::Rejected,
                _ => return Err(error),
            };
            print_stderr(format_args!("{error:#}"));
            Ok(exit)
        })
    }
}

impl StartArgs {
    /// Reads and parses the JSON that `--input` gives or refers to.
    fn read_input(&self) -> anyhow::Result<serde_json::Value> {
        let text = match (self.input.as_str(), self.input.strip_prefix('@')) {
            ("-", _) => OPERATION_INPUT
                .read_from(io::stdin())
                .context("--input: cannot read standard input")?,
            (_, Some(file)) => OPERATION_INPUT
                .read_to_string(file)
                .with_context(|| format!("--input: cannot read {file}"))?,
            _ => OPERATION_INPUT.read_from(self.input.as_bytes()).context("--input")?,
        };
        let input = serde_json::from_str(&text)
            .map_err(|error| Error::Input(format!("--input is not JSON: {error}")))?;
        if nats_core::has_oversized_integer(&text) {
            let why = "--input has an integer beyond 64 bits, which would be rounded; pass it as a string";
            return Err(Error::Input(why.to_owned()).into());
        }
        Ok(input)
    }

    async fn run(self, executor: &Executor, json: bool) -> anyhow::Result<Exit> {
        let input = self.read_input()?;
        if self.no_wait && !executor.is_durable(&self.name) {
            let why = format!(
                "`{}` keeps state in memory, which would end with this command; remove --no-wait",
                self.name
            );
            return Err(Error::Input(why).into());
        }

        let mut invocation = Invocation::new(self.name, self.key, input);
        invocation.parameters.extend(self.parameters);
        let (id, operation) = if self.no_wait {
            let id = executor.start_detached(&invocation).await?;
            let operation = executor.show(&id).await?;
            (id, operation)
        } else {
            let announce = |id: &str| print_stderr(format_args!("waiting for {id}"));
            let id = executor.start_with(&invocation, announce).await?;
            let operation = executor.wait(&id).await?;
            (id, operation)
        };
        let Some(operation) = operation else {
            return report_not_found(&id, json);
        };

        print_summary(executor, &operation, json).await?;
        Ok(match operation.outcome {
            None | Some(Outcome::Succeeded) => Exit::Done,
            Some(Outcome::Failed | Outcome::Cancelled) => Exit::Failed,
            Some(Outcome::Partial) => Exit::PartlyApplied,
            Some(Outcome::Indeterminate) => Exit::OutcomeUnknown,
        })
    }
}

impl ListArgs {
    async fn run(self, executor: &Executor, json: bool) -> anyhow::Result<Exit> {
        let mut after = None;
        if let Some(id) = self.after {
            let known = executor.show(&id).await?.context("--after: there is no such operation")?;
            after = Some((known.created_ms, id));
        }

        let state = self.state.map(|state| state.to_uppercase());
        // One extra row shows whether there is another page.
        let mut rows = executor
            .list(&ListFilter { state, unsettled: self.unsettled, after, limit: self.limit + 1 })
            .await?;
        let more = rows.len() > self.limit as usize;
        rows.truncate(self.limit as usize);

        for row in &rows {
            if json {
                let settled = row.due_ms.is_none();
                print_line(
                    json!({"id": row.id, "name": row.name, "state": row.state, "settled": settled, "createdMs": row.created_ms}),
                )?;
            } else {
                print_line(format_args!(
                    "{}  {}  {:<13}  {}",
                    row.id,
                    format_time(row.created_ms),
                    row.state,
                    row.name
                ))?;
            }
        }

        match rows.last() {
            Some(last) if more => {
                print_stderr(format_args!("there are more; continue with --after {}", last.id))
            }
            None if !json => print_stderr("no operations found"),
            _ => {}
        }
        Ok(Exit::Done)
    }
}

async fn show(executor: &Executor, id: &str, json: bool) -> anyhow::Result<Exit> {
    let Some(operation) = executor.show(id).await? else {
        return report_not_found(id, json);
    };

    print_summary(executor, &operation, json).await?;
    if json {
        return Ok(Exit::Done);
    }

    print_line(format_args!(
        "  {} started by {} at {}",
        operation.name,
        operation.principal,
        format_time(operation.created_ms)
    ))?;

    if let Some(deadline) = operation.deadline_ms {
        print_line(format_args!("  deadline: {}", format_time(deadline)))?;
    }
    if let Some(parent) = &operation.parent {
        print_line(format_args!("  pipeline: {parent}"))?;
    }

    for branch in &operation.branches {
        let cancellation =
            branch.cancellation.as_ref().map(|state| format!(", cancellation {state}"));
        print_line(format_args!(
            "  branch {}: {}, peer {}, attempt {}, fence {}{}",
            branch.id,
            branch.state.as_str(),
            branch.peer,
            branch.attempt,
            branch.fence,
            cancellation.unwrap_or_default()
        ))?;
    }

    for (reason, count) in &operation.ignored {
        print_line(format_args!("  ignored results, {reason}: {count}"))?;
    }

    if let Some(error) = &operation.last_error {
        print_line(format_args!("  last error: {error}"))?;
    }
    Ok(Exit::Done)
}

async fn cancel(executor: &Executor, id: &str, json: bool) -> anyhow::Result<Exit> {
    let Some(operation) = executor.cancel(id).await? else {
        return report_not_found(id, json);
    };
    print_summary(executor, &operation, json).await?;
    if operation.outcome == Some(Outcome::Cancelled) {
        return Ok(Exit::Done);
    }
    print_stderr("the operation was already decided, so it cannot be cancelled");
    Ok(Exit::Rejected)
}

async fn print_summary(
    executor: &Executor,
    operation: &Operation,
    json: bool,
) -> anyhow::Result<()> {
    if json {
        return Ok(print_line(serde_json::to_string(operation)?)?);
    }

    let reason = operation.reason.as_ref().map(|reason| format!("; {reason}")).unwrap_or_default();
    print_line(format_args!(
        "{}: {}{}{reason}",
        operation.id,
        operation.state(),
        votes(operation)
    ))?;

    for (number, step) in (1..).zip(&operation.steps) {
        let child = match &step.operation {
            Some(id) => executor.show(id).await?,
            None => None,
        };
        let detail =
            child.map(|child| format!("{} ({})", votes(&child), child.id)).unwrap_or_default();
        print_line(format_args!("  step {number}, {}: {}{detail}", step.name, step.state))?;
    }

    if let Some(invalid) = &operation.last_invalid_result {
        print_line(format_args!("  last invalid result: {invalid}"))?;
    }
    if let Some(output) = &operation.output {
        print_line(format_args!("  output: {output}"))?;
    }
    Ok(())
}

/// The part of a summary that counts an interaction's successful peers or branches.
fn votes(operation: &Operation) -> String {
    match &operation.votes {
        None => String::new(),
        Some(votes) if votes.needed == 0 => {
            format!(", {} of {} succeeded", votes.succeeded, votes.units)
        }
        Some(votes) => {
            format!(", {} of {} succeeded, {} needed", votes.succeeded, votes.units, votes.needed)
        }
    }
}

/// Reports an ID that has no record. The outcome is unknown, because a missing record does not show
/// that the operation never ran.
fn report_not_found(id: &str, json: bool) -> anyhow::Result<Exit> {
    if !is_operation_id(id) {
        print_stderr(format_args!(
            "operation {id:?} not found: an ID is `op` and 64 hex digits, and a prefix is not enough; `countersign operation list` prints full IDs"
        ));
        return Ok(Exit::Rejected);
    }

    let reason = "there is no record of it: the ID is wrong, its retention period is over, or another process kept it in memory";
    if json {
        print_line(json!({"id": id, "state": "INDETERMINATE", "reason": reason}))?;
    } else {
        print_line(format_args!("{}: INDETERMINATE; {reason}", id.escape_debug()))?;
    }
    Ok(Exit::OutcomeUnknown)
}

fn is_operation_id(text: &str) -> bool {
    let is_hex = |byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f');
    text.strip_prefix("op").is_some_and(|digest| digest.len() == 64 && digest.bytes().all(is_hex))
}

fn format_time(epoch_ms: u64) -> String {
    let seconds = i64::try_from(epoch_ms / 1000).unwrap_or_default();
    timestamp::format(DatabaseInstant::from_epoch_micros(seconds.saturating_mul(1_000_000)))
}

fn parameter(text: &str) -> Result<(String, String), &'static str> {
    let (name, value) = text.split_once('=').ok_or("expected NAME=VALUE")?;
    Ok((name.to_owned(), value.to_owned()))
}
