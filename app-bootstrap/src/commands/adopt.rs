//! Wires `countersign adopt`, which takes an existing outbox table over from Debezium or a poller.
//! A trigger then captures its rows, and *quarantines* those that cannot become events. `plan`
//! writes the mapping to files; `apply` and `revert` run the *handover* as a cutover, a stored
//! sequence of steps that can be resumed.

use super::{cutover, operator};
use crate::commands::{preflight, publish};
use crate::config::{self, Profile, Secret};
use crate::runtime::process::ProcessTimer;
use anyhow::{Context as _, bail, ensure};
use application_core::debezium::adopt::{
    AdoptionQueue as _, CONTRACT_PREFIX, Capture as _, Handover, Kind, Lock, Plan, PollerTakeover,
    Ports, Replication as _, Revert, State, Status, TableInspector as _, Takeover, View,
};
use application_core::debezium::cutover::{CutoverStore, Procedure};
use application_core::debezium::ports::connect::KafkaConnect;
use application_core::operator::ports::ActionContext;
use inbound_cli::{
    AdoptAction, AdoptFiles, AdoptHandover, AdoptPlan, AdoptRepair, Database, Exit, print_line,
    print_stderr,
};
use outbound_kafka_connect::ConnectClient;
use outbound_persistence_postgres::{PostgresStore, TlsPolicy};
use secrecy::ExposeSecret as _;
use serde_json::{Map, Value, json};
use std::path::Path;
use std::process::ExitCode;
use std::sync::Arc;

/// The database of a command that has no profile yet.
const DEFAULT_VARIABLE: &str = "DATABASE_URL";

/// Holds `user:password` for Kafka Connect.
/// It is not a profile key, because `plan` runs before there is a profile.
const AUTH_VARIABLE: &str = "COUNTERSIGN_CONNECT_AUTH";

#[derive(Debug, clap::Args)]
#[command(
    after_help = "If Kafka Connect requires Basic authentication, set COUNTERSIGN_CONNECT_AUTH to user:password."
)]
pub(super) struct Adopt {
    /// Connect as another database user: secret://env/NAME or secret://file/PATH holding the
    /// connection URL
    #[arg(long, global = true, value_name = "SECRET", value_parser = <Secret as inbound_cli::SecretRef>::parse)]
    database: Option<Secret>,
    #[command(subcommand)]
    action: Action,
}

#[derive(Debug, clap::Subcommand)]
enum Action {
    #[command(flatten)]
    Main(AdoptAction),
    #[command(flatten)]
    Repair(AdoptRepair),
}

/// The dependencies of every subcommand but `plan`.
struct Adoption {
    profile: Profile,
    store: Arc<PostgresStore>,
    json: bool,
}

pub(super) async fn run(command: Adopt, profile: &Path, json: bool) -> anyhow::Result<Exit> {
    let database = command.database;
    let action = match command.action {
        Action::Main(AdoptAction::Plan(arguments)) => {
            return plan(arguments, profile, database, json).await;
        }
        action => action,
    };
    let profile = config::load(profile)?;
    profile.require_kafka("adoption")?;

    let store = cutover::store(&profile, &Database { database })?;
    let adoption = Adoption { profile, store, json };
    let store = adoption.store.as_ref();
    let session = || cutover::session(adoption.store.clone(), json);
    let action = match action {
        Action::Main(action) => action,
        Action::Repair(repair) => {
            let (table, why) = repair.target();
            let table = adoption.adopted(table).await?.table;
            return repair.run(store, &table, &session()?.action(why)?, json).await;
        }
    };

    match action {
        AdoptAction::Apply { handover, offset } => adoption.apply(handover, offset).await,
        AdoptAction::Status { limit } => inbound_cli::adopt_status(store, limit, json).await,
        AdoptAction::Retry { table, why } => {
            let table = adoption.adopted(&table).await?.table;
            inbound_cli::retry_quarantined(store, &table, session()?.action(&why)?, json).await
        }
        AdoptAction::Discard { table, ids, why } => {
            let table = adoption.adopted(&table).await?.table;
            inbound_cli::discard_quarantined(store, &table, &ids, session()?.action(&why)?, json)
                .await
        }
        AdoptAction::Revert { handover, without_connector } => {
            adoption.revert(handover, without_connector).await
        }
        AdoptAction::Plan(_) => unreachable!("`plan` has returned"),
    }
}

/// Rebuilds a handover in either direction from its stored parameters.
pub(super) fn procedure(
    kind: &str,
    parameters: &Value,
    store: &Arc<PostgresStore>,
) -> anyhow::Result<Box<dyn Procedure>> {
    build_procedure(kind, serde_json::from_value(parameters.clone())?, store)
}

fn build_procedure(
    kind: &str,
    handover: Handover,
    store: &Arc<PostgresStore>,
) -> anyhow::Result<Box<dyn Procedure>> {
    let ports = Ports {
        capture: store.clone(),
        slots: store.clone(),
        queue: store.clone(),
        connect: handover.connector().map(|connector| connect(&connector.url)).transpose()?,
    };
    Ok(match kind {
        Revert::KIND => Box::new(Revert { ports, handover }),
        PollerTakeover::KIND => Box::new(PollerTakeover::new(ports, store.clone(), handover)),
        _ => Box::new(Takeover { ports, handover }),
    })
}

/// A client for Kafka Connect.
fn connect(url: &str) -> anyhow::Result<Arc<dyn KafkaConnect>> {
    let client = ConnectClient::new(url)?;
    let auth = Secret::Variable(AUTH_VARIABLE.to_owned()).read();
    Ok(Arc::new(match auth {
        Ok(auth) => client.with_basic_auth(&auth),
        Err(_) => client,
    }))
}

fn files(profile: &Profile) -> AdoptFiles {
    let destinations = profile.destinations.iter();
    AdoptFiles {
        profile: profile.file.clone(),
        contracts: profile.contracts.clone(),
        destinations: destinations
            .map(|destination| (destination.id.to_string(), destination.topic.clone()))
            .collect(),
    }
}

async fn plan(
    arguments: AdoptPlan,
    profile: &Path,
    database: Option<Secret>,
    json: bool,
) -> anyhow::Result<Exit> {
    // The reference to the database's URL, for a profile that `plan` has to create.
    let reference = match &database {
        Some(Secret::File(path)) => format!("secret://file{}", path.display()),
        Some(Secret::Variable(name)) => format!("secret://env/{name}"),
        _ => format!("secret://env/{DEFAULT_VARIABLE}"),
    };

    let (store, files) = if profile.exists() {
        let profile = config::load(profile)?;
        profile.require_kafka("adoption")?;
        (operator::store(&profile, &Database { database })?, files(&profile))
    } else {
        let url = database.unwrap_or_else(|| Secret::Variable(DEFAULT_VARIABLE.to_owned()));
        let url = url
            .read()
            .context("there is no profile yet, so pass --database or set DATABASE_URL")?;
        (
            PostgresStore::at(url.expose_secret(), TlsPolicy::Optional, 1)?,
            AdoptFiles::without_profile(profile),
        )
    };

    let store = store.with_privilege_advice(
        "GRANT SELECT on the table or view, and USAGE on its schema, to the database user, \
         or select another user \
         with --database",
    );
    let exit = arguments.run(&store, connect, &ProcessTimer, &files, &reference, json).await?;
    // The profile that was written must be valid.
    if exit == Exit::Done {
        config::load(profile)?;
    }
    Ok(exit)
}

impl Adoption {
    /// A table's qualified name. A table that was dropped or renamed is known by the name that
    /// `adopt status` shows.
    async fn qualified_name(&self, table: &str) -> anyhow::Result<String> {
        if let Some((adopted_as, _)) = self.store.renamed_table(table).await? {
            return Ok(adopted_as);
        }
        let found = self.store.describe(table).await?;
        Ok(found.map_or_else(|| table.to_owned(), |table| table.name))
    }

    async fn status(&self, table: &str) -> anyhow::Result<Option<Status>> {
        let statuses = self.store.statuses().await?;
        Ok(statuses.into_iter().find(|status| status.table == table))
    }

    async fn adopted(&self, table: &str) -> anyhow::Result<Status> {
        let status = self.status(&self.qualified_name(table).await?).await?;
        status.with_context(|| {
            format!("table {table} is not adopted; see `countersign adopt status`")
        })
    }

    /// The parameters of the unfinished cutover, if it is this kind of handover of this table.
    async fn unfinished(&self, kind: &str, table: &str) -> anyhow::Result<Option<Handover>> {
        let latest = CutoverStore::find(self.store.as_ref(), None)
            .await?
            .filter(|cutover| cutover.kind == kind && !cutover.state.is_finished());
        let handover = latest.map(|cutover| serde_json::from_value::<Handover>(cutover.parameters));
        Ok(handover.transpose()?.filter(|handover| handover.plan.table == table))
    }

    async fn hand_over(
        &self,
        kind: &str,
        handover: Handover,
        arguments: &AdoptHandover,
    ) -> anyhow::Result<Exit> {
        let deadline = arguments.deadline;
        let procedure = build_procedure(kind, Handover { deadline, ..handover }, &self.store)?;
        let session = cutover::session(self.store.clone(), self.json)?;
        session.apply(procedure.as_ref(), &arguments.why).await
    }

    /// Starts or resumes the takeover of a table. For an adopted table, it updates the mapping.
    async fn apply(
        &self,
        arguments: AdoptHandover,
        offset: Option<Map<String, Value>>,
    ) -> anyhow::Result<Exit> {
        let table = self.qualified_name(&arguments.table).await?;
        let plan = files(&self.profile).read_plan(&table)?;
        let plan = plan.with_context(|| {
            format!("table {table} has no plan; run `countersign adopt plan` first")
        })?;
        // Only a polled table is read through a view.
        let kind = match plan.mapping.view {
            Some(_) => PollerTakeover::KIND,
            None => Takeover::KIND,
        };

        if self.unfinished(kind, &table).await?.is_none() {
            self.publish().await?;
            let lists = files(&self.profile).read_lists(&table)?;
            self.store.remember_source(&plan, lists.as_ref()).await?;
            if let Some(status) =
                self.status(&table).await?.filter(|status| status.state == State::Active)
            {
                let action =
                    cutover::session(self.store.clone(), self.json)?.action(&arguments.why)?;
                return self.update(&plan, &status, &action).await;
            }

            if preflight::preflight(&self.profile, self.json).await? != ExitCode::SUCCESS {
                print_stderr(
                    "the relay could not publish with this profile, so the table was not adopted",
                );
                return Ok(Exit::NotReady);
            }
        }

        let deadline = arguments.deadline;
        self.hand_over(kind, Handover { plan, offset, deadline }, &arguments).await
    }

    /// Publishes the contracts that `adopt plan` wrote, and no others.
    async fn publish(&self) -> anyhow::Result<()> {
        let mut contracts = contracts::load(&self.profile.contracts)
            .map_err(|findings| anyhow::anyhow!(findings.0.join("\n")))?;
        contracts.retain(|contract| contract.id.as_str().starts_with(CONTRACT_PREFIX));
        publish::publish(
            &self.profile,
            &self.store,
            &contracts,
            publish::PublishMode::Online,
            publish::AddedPartitions::Unused,
        )
        .await
        .map(drop)
    }

    /// Stores a changed mapping of an adopted table, and restores its trigger if that is missing.
    async fn update(
        &self,
        plan: &Plan,
        status: &Status,
        action: &ActionContext,
    ) -> anyhow::Result<Exit> {
        let table = &plan.table;
        let identity = |view: &View| (view.name.clone(), view.row_column.clone());
        ensure!(
            plan.mapping.view.as_ref().map(identity) == status.mapping.view.as_ref().map(identity),
            "adopted table {table} cannot change its view or id column; use CREATE OR REPLACE VIEW instead"
        );

        if let Some(view) = &plan.mapping.view
            && let Some(found) = self.store.describe(table).await?
        {
            // The id column may change only if the old one is gone, as after a rename.
            let has_id_column =
                |view: &View| found.columns.iter().any(|column| column.name == view.table_column);
            let mut old = status.mapping.view.iter();
            ensure!(
                has_id_column(view)
                    && old.all(|old| old.table_column == view.table_column || !has_id_column(old)),
                "adopted table {table} cannot change its id column; after a rename, run `adopt plan --rename-column OLD=NEW`"
            );
        }

        // A new table may number its rows from 1 again.
        let reused_ids = plan.mapping.id.kind == Kind::Number
            && self.store.lacks_adoption_trigger(table).await?;
        let reads_slot = false;
        let obstacles = self.store.obstacles(plan, reads_slot).await?;
        ensure!(obstacles.is_empty(), obstacles.join("\n"));

        if self.store.update(plan, action).await? == Lock::Busy {
            bail!(
                "an open transaction holds a lock on {table}, so its trigger was not restored; try again"
            );
        }

        let missed_rows = if status.trigger_enabled {
            None
        } else {
            Some(self.store.count_uncaptured_rows(table, reused_ids).await.with_context(|| {
                format!(
                    "restored the trigger of {table}, \
                         but cannot count the rows that it missed; \
                         see the runbook ADOPTION_TRIGGER"
                )
            })?)
        };

        match (self.json, missed_rows) {
            (true, _) => print_line(
                json!({ "updated": table, "triggerRestored": missed_rows.is_some(), "uncapturedRows": missed_rows }),
            )?,
            (false, None) => {
                print_line(format_args!("updated {table} and queued its quarantined rows again"))?
            }
            (false, Some(rows)) => print_line(format_args!(
                "updated {table} and restored its trigger; rows that were inserted without it are not published.\n\
                 Up to {rows} rows in the table were missed. List them with `SELECT countersign.uncaptured_rows('{}', {reused_ids})`, \
                 then delete and insert again those that are not history. `countersign status` reports the table until you \
                 run `countersign adopt acknowledge`; see the runbook ADOPTION_TRIGGER",
                table.replace('\'', "''")
            ))?,
        }
        Ok(Exit::Done)
    }

    async fn revert(
        &self,
        arguments: AdoptHandover,
        without_connector: bool,
    ) -> anyhow::Result<Exit> {
        let table = self.qualified_name(&arguments.table).await?;
        let handover = match self.unfinished(Revert::KIND, &table).await? {
            Some(handover) => handover,
            None => {
                let Status { source, mapping, .. } = self.adopted(&table).await?;
                let source = source.filter(|_| !without_connector);
                let plan = Plan { table, source, mapping };
                Handover { plan, offset: None, deadline: arguments.deadline }
            }
        };
        self.hand_over(Revert::KIND, handover, &arguments).await
    }
}
