//! The commands of the `countersign` binary: their arguments, logic and output.
//!
//! Data goes to standard output and messages to standard error.
//! The composition root supplies every connection.
//!
//! `docs/guides/concepts.md`, `docs/components/nats-operations.md` and the modules of
//! `application-core` define the shared terms.
#![forbid(unsafe_code)]

mod command;
mod convert;
mod debezium;
mod exit;
mod health;
mod history;
mod inbox;
mod init;
mod manual;
mod migrate;
mod nats;
mod operator;
mod output;
mod relay;
mod status;

pub use command::{Command, ConfigCommand, Database, GlobalOptions, SecretRef};
pub use convert::ConvertedProfile;
pub use debezium::adopt::{
    AdoptAction, AdoptFiles, AdoptHandover, AdoptPlan, AdoptRepair, NewProfile, adopt_status,
    discard_quarantined, retry_quarantined,
};
pub use debezium::cdc::{CdcCommand, CdcSession};
pub use debezium::cutover::{CutoverCommand, CutoverJustification, CutoverPrinter, CutoverSession};
pub use exit::Exit;
pub use health::describe;
pub use history::reconciliation::Reconciliation;
pub use init::init;
pub use manual::{print_completions, write_man_pages};
pub use migrate::script::MigrationScript;
pub use migrate::{Migrate, migrate};
pub use nats::OperationCommand;
pub use operator::scheduled::Scheduled;
pub use operator::suggestion::{aimed, remember_target, remembered_target};
pub use operator::{Endpoint, Group, OperatorCommand, Session};
pub use output::{divert_prose, print_line, print_stderr};
pub use relay::compatibility::RequiredCompatibility;
pub use relay::contract::Add as AddContract;
pub use relay::contract::{Binding, ContractsCommand, Project};
pub use status::StatusCommand;
