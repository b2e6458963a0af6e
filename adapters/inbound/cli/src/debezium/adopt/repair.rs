//! `countersign adopt acknowledge`, `capture-mode` and `undo-rename`: repairs for an adopted table.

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

/// The result of a repair, in both output formats.
struct Report {
    json: serde_json::Value,
    text: String,
}

impl AdoptRepair {
    /// The table as it was typed, and the audit fields.
    pub fn target(&self) -> (&str, &CutoverJustification) {
        let (Self::Acknowledge(target)
        | Self::CaptureMode { target, .. }
        | Self::UndoRename { target, .. }) = self;
        (&target.table, &target.why)
    }

    /// Makes the repair and prints its result. `table` is the name under which the table was
    /// adopted, and `action` has the fields for the audit log.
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
        // The error is the reason why nothing was changed.
        let outcome: Result<Report, String> = match self {
            Self::Acknowledge(_) => {
                store.acknowledge_missed_rows(table, action).await?;
                Ok(Report {
                    json: json!({ "acknowledged": table }),
                    text: format!("acknowledged the missed rows of {table}"),
                })
            }
            Self::CaptureMode { mode, .. } => {
                match store.set_capture_mode(table, mode, action).await? {
                    Lock::Acquired => Ok(Report {
                        json: json!({ "updated": table, "captureMode": mode }),
                        text: format!("the capture mode of {table} is {mode}"),
                    }),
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
                    rows => Ok(Report {
                        json: json!({ "updated": table, "rows": rows }),
                        text: format!(
                            "repaired and queued {rows} rows; check them with `countersign adopt status`"
                        ),
                    }),
                }
            }
        };

        match outcome {
            Ok(report) if json => print_line(report.json)?,
            Ok(report) => print_line(report.text)?,
            Err(reason) => {
                print_stderr(format_args!("nothing was changed, because {reason}"));
                return Ok(Exit::Rejected);
            }
        }
        Ok(Exit::Done)
    }
}
