//! `countersign adopt`: takes over an outbox table that applications keep inserting into.
//!
//! A *plan* maps the table's rows to the Kafka records that its Debezium connector produced. A
//! *handover* moves publishing from the connector to the relay, or back. A row that cannot become
//! an event is *quarantined*. This file declares the arguments.

mod connector_file;
mod files;
mod plan;
mod properties;
mod providers;
mod repair;
mod status;

pub use files::{AdoptFiles, NewProfile};
pub use plan::AdoptPlan;
pub use repair::AdoptRepair;
pub use status::{adopt_status, discard_quarantined, retry_quarantined};

use crate::CutoverJustification;
use clap::{Args, Subcommand};
use serde_json::{Map, Value};
use std::time::Duration;

/// A subcommand of `adopt`.
#[derive(Debug, Subcommand)]
pub enum AdoptAction {
    /// Write the profile, contracts and plan for a table, and list the connector settings that
    /// cannot be reproduced
    ///
    /// Changes nothing in the database or in Kafka Connect.
    /// Without a profile it connects to $DATABASE_URL.
    Plan(AdoptPlan),
    /// Take the table over from its connector, resume an interrupted handover, or apply a changed
    /// plan
    ///
    /// Requires a database user that owns the table and has the REPLICATION attribute and the role
    /// countersign_operator.
    Apply {
        /// The table and the audit fields.
        #[command(flatten)]
        handover: AdoptHandover,
        /// Source offset of a connector that you stopped yourself; without it, its last
        /// transactions are sent twice
        #[arg(long, value_name = "JSON", value_parser = parse_offset)]
        offset: Option<Map<String, Value>>,
    },
    /// Show the adopted tables and their quarantined rows; exits with 7 if any needs attention
    Status {
        /// Maximum number of quarantined rows to list
        #[arg(long, default_value_t = 50)]
        limit: u32,
    },
    /// Try a table's quarantined rows again, followed by the rows that they block
    Retry {
        /// The outbox table
        table: String,
        /// The audit fields.
        #[command(flatten)]
        why: CutoverJustification,
    },
    /// Delete quarantined rows without publishing them, which unblocks their keys; requires
    /// --approval
    Discard {
        /// The outbox table
        table: String,
        /// Row ids, from `adopt status`
        #[arg(required = true)]
        ids: Vec<String>,
        /// The audit fields.
        #[command(flatten)]
        why: CutoverJustification,
    },
    /// Hand the table back to its connector
    Revert {
        /// The table and the audit fields.
        #[command(flatten)]
        handover: AdoptHandover,
        /// Only remove the trigger, for a table that is no longer used; nothing publishes its later
        /// rows
        #[arg(long)]
        without_connector: bool,
    },
}

/// The arguments of a handover in either direction.
#[derive(Debug, Args)]
pub struct AdoptHandover {
    /// The outbox table
    pub table: String,
    /// Seconds to wait for the connector and the table lock before giving up and undoing the
    /// handover
    #[arg(long, value_name = "SECONDS", default_value = "60", value_parser = parse_deadline)]
    pub deadline: Duration,
    /// The audit fields.
    #[command(flatten)]
    pub why: CutoverJustification,
}

fn parse_deadline(text: &str) -> Result<Duration, &'static str> {
    let seconds = text.parse().ok().filter(|seconds| (1..=3600).contains(seconds));
    seconds.map(Duration::from_secs).ok_or("must be from 1 to 3600")
}

fn parse_offset(text: &str) -> Result<Map<String, Value>, &'static str> {
    let offset = serde_json::from_str::<Map<String, Value>>(text).ok();
    let offset = offset.filter(|offset| offset.get("lsn").is_some_and(Value::is_u64));
    offset.ok_or(r#"must be Debezium's offset object, such as {"lsn":64,"lsn_commit":8,"txId":7,"messageType":"INSERT"}"#)
}
