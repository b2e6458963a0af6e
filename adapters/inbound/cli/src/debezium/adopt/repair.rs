//! `countersign adopt acknowledge`, `capture-mode` and `undo-rename`: repairs for an *adopted*
//! table, an application's own outbox table whose rows a trigger captures for the relay.

use crate::{CutoverJustification, Exit, print_line, print_stderr};
use application_core::debezium::adopt::{Lock, Repairs};
use application_core::operator::ports::ActionContext;
use clap::{Args, Subcommand};
use serde_json::json;

// Doc comments on these two types would replace the help text of their commands.
#[derive(Debug, Subcommand)]
pub enum AdoptRepair {
    /// Confirm that the rows which were inserted without the trigger are dealt with, which ends
    /// their finding
    Acknowledge(Target),
    /// Choose whether the trigger queues each row or appends it inside the commit; requires the
    /// table's owner
    CaptureMode {
        #[command(flatten)]
        target: Target,
        /// The mode: queue is faster, and inline keeps the order with direct appends
        #[arg(value_parser = ["queue", "inline"])]
        mode: String,
    },
    /// Repair and retry the rows that were queued while a column had another name
    UndoRename {
        #[command(flatten)]
        target: Target,
        /// The name that the column had meanwhile
        #[arg(long, value_name = "COLUMN")]
        from: String,
        /// Its name in the plan
        #[arg(long, value_name = "COLUMN")]
        to: String,
    },
}

#[derive(Debug, Args)]
pub struct Target {
    /// The outbox table
    table: String,
    #[command(flatten)]
    why: CutoverJustification,
}

impl AdoptRepair {
    /// The table as it was typed, and the audit fields.
    pub fn target(&self) -> (&str, &CutoverJustification) {
        let (Self::Acknowledge(target)
        | Self::CaptureMode { target, .. }
        | Self::UndoRename { target, .. }) = self;
        (&target.table, &target.why)
    }

    /// Makes the change to the adoption named `table`.
    ///
    /// # Errors
    /// The store or the output fails.
    pub async fn run(
        &self,
        store: &dyn Repairs,
        table: &str,
        action: &ActionContext,
        json: bool,
    ) -> anyhow::Result<Exit> {
        let outcome = match self {
            Self::Acknowledge(_) => {
                store.acknowledge_missed_rows(table, action).await?;
                Ok((
                    json!({ "acknowledged": table }),
                    format!("acknowledged the missed rows of {table}"),
                ))
            }
            Self::CaptureMode { mode, .. } => {
                match store.set_capture_mode(table, mode, action).await? {
                    Lock::Acquired => Ok((
                        json!({ "updated": table, "captureMode": mode }),
                        format!("the capture mode of {table} is {mode}"),
                    )),
                    Lock::Busy => {
                        Err(format!("an open transaction holds a lock on {table}; try again"))
                    }
                }
            }
            Self::UndoRename { from, to, .. } => {
                match store.undo_rename(table, from, to, action).await? {
                    0 => Err(format!(
                        "no queued row of {table} has a column {from} instead of {to}; see `countersign adopt status`"
                    )),
                    rows => Ok((
                        json!({ "updated": table, "rows": rows }),
                        format!(
                            "repaired and queued {rows} rows; check them with `countersign adopt status`"
                        ),
                    )),
                }
            }
        };

        match outcome {
            Ok((result, _)) if json => print_line(result)?,
            Ok((_, text)) => print_line(text)?,
            Err(reason) => {
                print_stderr(format_args!("nothing was changed, because {reason}"));
                return Ok(Exit::Rejected);
            }
        }
        Ok(Exit::Done)
    }
}
