//! `countersign scopes`: aggregates whose events stand still, why, and holding or releasing one.

use super::{Family, Opened, Why, list, outbox, told};
use clap::{Args, Subcommand};
use inbound_operator_http::api::view::ScopeQuery;
use std::process::ExitCode;

#[derive(Debug, Subcommand)]
pub(crate) enum Scopes {
    /// List aggregates whose events stand still: why, since when, how many, and what to do next
    List {
        /// At most so many
        #[arg(long, value_name = "COUNT", default_value_t = 100)]
        limit: usize,
    },
    /// Keep an aggregate's events from being sent, whatever their state
    Hold(Scope),
    /// Let them go again, first and in order
    Release(Scope),
}

#[derive(Debug, Args)]
pub(crate) struct Scope {
    /// The record key of the aggregate's events, as `countersign events show` tells it
    #[arg(value_name = "KEY")]
    record_key: String,
    #[command(flatten)]
    why: Why,
}

impl Family for Scopes {
    async fn run(self, opened: &Opened, json: bool) -> anyhow::Result<ExitCode> {
        let caller = &opened.caller;
        let (scope, raised) = match self {
            Self::List { limit } => {
                let all = ScopeQuery::default();
                return list(caller, ("scopes", "events"), &all, limit, json, told::scope).await;
            }
            Self::Hold(scope) => (scope, true),
            Self::Release(scope) => (scope, false),
        };
        let what = ("SCOPE", scope.record_key);
        outbox::fence(caller, what, raised, &scope.why, json).await
    }
}
