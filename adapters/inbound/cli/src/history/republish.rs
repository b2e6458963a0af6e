//! `countersign events republish`: sends delivered events again. It is a *bulk action*: the command
//! previews the matching events, asks for confirmation, starts the action and waits for it.

use crate::Exit;
use crate::operator::action::Justification;
use crate::operator::bulk;
use crate::operator::session::Session;
use clap::Args;
use library_operator_api::republish::{RepublishFilter, RepublishRequest};

#[derive(Debug, Args)]
pub struct Republish {
    #[command(flatten)]
    filter: Delivered,
    /// Pause after this many events, at the end of an aggregate, until `bulk resume`; 0 never
    /// pauses
    #[arg(long, value_name = "NUMBER", default_value_t = 0)]
    canary: u32,
    /// Maximum events per second; 0 is unlimited
    #[arg(long, value_name = "NUMBER", default_value_t = 0)]
    rate: u32,
    /// Send an event even if a subscription lacks it and has applied a later one of its aggregate
    #[arg(long)]
    out_of_order: bool,
    /// Do not ask for confirmation
    #[arg(long)]
    no_input: bool,
    #[command(flatten)]
    why: Justification,
    /// Show the preview without sending anything
    #[arg(long)]
    dry_run: bool,
}

#[derive(Debug, Args)]
#[group(required = true, multiple = true)]
struct Delivered {
    /// Events that this `outbox verify` report lists as missing or different
    #[arg(long, value_name = "ID")]
    report: Option<String>,
    /// Filter by destination
    #[arg(long, value_name = "NAME")]
    destination: Option<String>,
    /// Filter by tenant
    #[arg(long)]
    tenant: Option<String>,
    /// Filter by aggregate ID, without the aggregate type
    #[arg(long, value_name = "ID")]
    aggregate: Option<String>,
    /// Only events appended at or after this time, such as 2026-01-31T03:00:00Z
    #[arg(long, value_name = "TIME")]
    since: Option<String>,
    /// Only events appended before this time; later events of their aggregates are still sent
    #[arg(long, value_name = "TIME")]
    until: Option<String>,
}

impl Republish {
    pub(crate) async fn run(self, session: &Session) -> anyhow::Result<Exit> {
        let filter = self.filter;
        let why = &self.why;
        let request = RepublishRequest {
            events: RepublishFilter {
                destination: filter.destination,
                tenant: filter.tenant,
                aggregate: filter.aggregate,
                since: filter.since,
                until: filter.until,
                report: filter.report,
            },
            canary: self.canary,
            rate: self.rate,
            out_of_order: self.out_of_order,
            ..why.request()
        };

        let dry_run = self.dry_run;
        let no_input = self.no_input;
        bulk::create_and_apply(session, PATH, &request, why, dry_run, no_input).await
    }
}

/// The API route that creates a republish's preview.
pub(crate) const PATH: &str = "republications";
