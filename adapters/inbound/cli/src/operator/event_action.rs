//! Operator actions on events, selected by ID or by filter.

use super::action::{Justification, apply_to_each, with_retry_hint};
use super::session::{Session, id_defect, segment};
use super::suggestion;
use super::{bulk, render};
use crate::{Exit, print_line, print_stderr};
use clap::Args;
use domain_core::delivery::Disposition;
use library_operator_api::CallError;
use library_operator_api::event_actions::EventActions;
use library_operator_api::view::{EventDetails, EventFilter};
use library_operator_api::wire::{BulkRequest, EventActionRequest, LegalHoldRequest};
use serde_json::Value;
use std::str::FromStr;

const ID_HELP: &str = "Event IDs. With ID@GENERATION.VERSION, the action is rejected if the event has changed since that version";

#[derive(Debug, Args)]
pub struct ById {
    #[arg(required = true, value_name = "ID", help = ID_HELP)]
    ids: Vec<EventRef>,
    #[command(flatten)]
    why: Justification,
    /// Show the affected events without changing them
    #[arg(long)]
    dry_run: bool,
}

#[derive(Debug, Args)]
pub struct ByIdOrFilter {
    #[arg(required_unless_present = "all", conflicts_with_all = ["all", "Filter"], value_name = "ID", help = ID_HELP)]
    ids: Vec<EventRef>,
    /// Run a bulk action on every failed or unverified event that matches the filters, after a
    /// preview
    #[arg(long)]
    all: bool,
    #[command(flatten)]
    filter: Filter,
    /// With --all: pause after this many events, until `bulk resume`; 0 never pauses
    #[arg(long, value_name = "NUMBER", default_value_t = 0)]
    canary: u32,
    /// With --all: maximum events per second; 0 is unlimited
    #[arg(long, value_name = "NUMBER", default_value_t = 0)]
    rate: u32,
    /// With --all: do not ask for confirmation
    #[arg(long)]
    no_input: bool,
    #[command(flatten)]
    why: Justification,
    /// Show the affected events without changing them
    #[arg(long)]
    dry_run: bool,
}

#[derive(Debug, Args)]
pub struct Filter {
    /// Filter by state, such as EXHAUSTED, HOLD or SKIPPED
    #[arg(long)]
    state: Option<String>,
    /// Filter by failure class, such as RECORD_TOO_LARGE
    #[arg(long, value_name = "CLASS")]
    failure: Option<String>,
    /// Filter by contract name
    #[arg(long)]
    contract: Option<String>,
    /// Filter by destination
    #[arg(long)]
    destination: Option<String>,
    /// Filter by tenant
    #[arg(long)]
    tenant: Option<String>,
    /// Only events that entered their state before this time, such as 2026-01-31T03:00:00Z
    #[arg(long, value_name = "TIME")]
    before: Option<String>,
    /// Filter by aggregate ID, without the aggregate type
    #[arg(long, value_name = "ID")]
    aggregate: Option<String>,
}

/// The change to make to each event.
#[derive(Clone, Copy)]
pub(crate) enum Change<'a> {
    /// A state change, with the compensating event's ID if there is one.
    State(Disposition, Option<&'a str>),
    /// Places (`true`) or removes (`false`) a legal hold, which exempts the event from retention.
    LegalHold(bool),
}

/// `ID` or `ID@GENERATION.VERSION`.
#[derive(Debug, Clone)]
struct EventRef {
    id: String,
    /// The expected version. If absent, the current one is fetched.
    version: Option<EventVersion>,
}

/// The version of an event. The API rejects a state change if the event has another one by now.
#[derive(Debug, Clone, Copy)]
struct EventVersion {
    /// Each requeue advances it.
    delivery_generation: i64,
    row_version: i64,
}

pub(crate) fn path(id: &str) -> String {
    format!("outbox/{}", segment(id))
}

/// Prints an event, with those next steps that can succeed.
pub(crate) async fn show(session: &Session, id: &str) -> anyhow::Result<Exit> {
    if session.json {
        return session.show(&path(id), Value::to_string).await;
    }

    // An unknown ID may be an aggregate's, unless it has a defect such as a stray line break.
    let mut event = session.get(&path(id)).await;
    if let Err(CallError::Refused(problem)) = &mut event
        && matches!(problem.status, 400 | 404)
        && id_defect(&path(id)).is_none()
    {
        problem.detail +=
            " For an aggregate's events, use `countersign events history --aggregate ID`.";
    }

    let event = event?;
    print_line(render::event_details(available_actions(session, id).await.as_ref(), &event))?;
    if let Some(reason) = super::pending::reason(session, &event).await {
        print_line(format_args!("\n{reason}"))?;
    }
    Ok(Exit::Done)
}

/// `None` if the server is too old to tell.
async fn available_actions(session: &Session, id: &str) -> Option<EventActions> {
    session.get(&(path(id) + "/actions")).await.ok()
}

impl ByIdOrFilter {
    pub(crate) async fn run(
        self,
        session: &Session,
        disposition: Disposition,
    ) -> anyhow::Result<Exit> {
        let ids = self.ids;
        let why = self.why;
        let dry_run = self.dry_run;
        if !self.all {
            let change = Change::State(disposition, None);
            return ById { ids, why, dry_run }.run(session, change).await;
        }

        let request = BulkRequest {
            disposition: disposition.to_string(),
            events: EventFilter::from(self.filter).into(),
            canary: self.canary,
            rate: self.rate,
            ..why.request()
        };
        bulk::create_and_apply(session, "bulk", &request, &why, dry_run, self.no_input).await
    }
}

impl ById {
    pub(crate) async fn run(self, session: &Session, change: Change<'_>) -> anyhow::Result<Exit> {
        let is_destructive =
            matches!(change, Change::State(disposition, _) if disposition.is_destructive());
        apply_to_each(
            is_destructive,
            &self.why,
            &self.ids,
            |event| &event.id,
            async |event, key| self.apply(session, event, key, change).await,
        )
        .await
    }

    /// Changes one event under the idempotency `key`, or with `--dry-run` only prints it.
    async fn apply(
        &self,
        session: &Session,
        event: &EventRef,
        key: &str,
        change: Change<'_>,
    ) -> anyhow::Result<()> {
        let id = &event.id;
        let (verb, confirmation) = match change {
            Change::State(disposition, _) => render::verb(disposition),
            Change::LegalHold(true) => ("place a legal hold on", "legal hold placed"),
            Change::LegalHold(false) => ("remove the legal hold from", "legal hold removed"),
        };

        if self.dry_run {
            return print_dry_run(session, id, verb, change).await;
        }

        let outcome = match change {
            Change::State(disposition, compensating_event_id) => {
                let EventVersion { delivery_generation, row_version } = match event.version {
                    Some(version) => version,
                    None => {
                        let mut current = session.get::<EventDetails>(&path(id)).await;
                        if let Err(CallError::Refused(problem)) = &mut current
                            && problem.permission.is_some()
                        {
                            problem.detail += " To act without reading the event, give its version \
                                               as ID@GENERATION.VERSION.";
                        }
                        let current = current?;
                        EventVersion {
                            delivery_generation: current.delivery_generation,
                            row_version: current.row_version,
                        }
                    }
                };

                let request = EventActionRequest {
                    disposition: disposition.to_string(),
                    delivery_generation,
                    row_version,
                    compensating_event_id: compensating_event_id.map(str::to_owned),
                    ..self.why.request()
                };

                let path = path(id) + "/dispositions";
                let target = format!("{id}@{delivery_generation}.{row_version}");
                with_retry_hint(session.post(&path, key, &request).await, Some(&target), key)?
            }
            Change::LegalHold(held) => {
                let request = LegalHoldRequest { held, ..self.why.request() };
                let path = path(id) + "/legal-hold";
                with_retry_hint(session.post(&path, key, &request).await, Some(id), key)?
            }
        };

        session.print(&outcome, |_| {
            format!("{id}: {confirmation}; see `{}`", suggestion::read_of("events show", id))
        })
    }
}

/// Prints the event that `change` would affect, and the reason if it cannot be requeued.
async fn print_dry_run(
    session: &Session,
    id: &str,
    verb: &str,
    change: Change<'_>,
) -> anyhow::Result<()> {
    let EventDetails { state, blocks, .. } = session.get::<EventDetails>(&path(id)).await?;
    // `blocks` counts the later events of its aggregate that are *parked* behind it.
    let parked = render::parked(blocks);
    print_line(format_args!("would {verb} {id}  {state}  {parked}"))?;
    if let Change::State(Disposition::Requeue, _) = change
        && let Some(actions) = available_actions(session, id).await
        && let Some(reason) = actions.requeue_unavailable
    {
        print_stderr(format_args!("{id}: {reason}"));
    }
    Ok(())
}

impl From<Filter> for EventFilter {
    fn from(filter: Filter) -> Self {
        Self {
            state: filter.state,
            failure: filter.failure,
            contract: filter.contract,
            destination: filter.destination,
            tenant: filter.tenant,
            before: filter.before,
            aggregate: filter.aggregate,
            ..Self::default()
        }
    }
}

impl FromStr for EventRef {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let parse = |version: &str| {
            let (generation, version) = version.split_once('.')?;
            Some(EventVersion {
                delivery_generation: generation.parse().ok()?,
                row_version: version.parse().ok()?,
            })
        };

        let (id, version) = match text.split_once('@') {
            Some((id, version)) => {
                let version = parse(version).ok_or("expected ID or ID@GENERATION.VERSION")?;
                (id, Some(version))
            }
            None => (text, None),
        };
        let id = id.to_owned();
        Ok(Self { id, version })
    }
}
