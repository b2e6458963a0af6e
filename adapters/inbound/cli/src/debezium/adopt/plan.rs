//! `countersign adopt plan`: prepares to take over an outbox table from Debezium or a poller. It
//! turns the connector's settings, or a view, into a *plan* that maps rows to the same Kafka
//! records. A *remark* reports a difference, and a blocking one prevents the plan.

use super::providers::{self, Syntax};
use super::{AdoptFiles, NewProfile, connector_file};
use crate::{Exit, print_line, print_stderr};
use anyhow::{Context as _, bail, ensure};
use application_core::clock::Timer;
use application_core::debezium::adopt::Replication;
use application_core::debezium::adopt::{
    Connector, Plan, Planner, Remark, Request, TableLists, View,
};
use application_core::debezium::ports::connect::{ConnectError, ConnectorConfig, KafkaConnect};
use clap::Args;
use clap::builder::PossibleValuesParser;
use domain_core::lane::Partitioner;
use serde_json::json;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

/// How often a request is repeated while Kafka Connect is unavailable.
const CONNECT_RETRIES: u32 = 10;
const CONNECT_RETRY_DELAY: Duration = Duration::from_secs(1);

/// The arguments of `adopt plan`.
#[derive(Debug, Args)]
pub struct AdoptPlan {
    /// The outbox table, such as public.outbox
    table: String,
    /// The connector: its REST address, such as http://connect:8083/connectors/outbox, or its JSON,
    /// .properties, Strimzi or Debezium Server file
    #[arg(long, value_name = "URL|FILE")]
    connector: Option<String>,
    /// For a table that a poller publishes: the view that declares each row's record and status
    #[arg(long, conflicts_with = "connector")]
    view: Option<String>,
    /// With --view: the table's unique column that the view has as row_id or id
    #[arg(long, value_name = "COLUMN", default_value = "id", requires = "view")]
    id_column: String,
    /// With --view: how long the table must go without updates before its poller counts as stopped
    #[arg(long, value_name = "SECONDS", default_value_t = 15, requires = "view", value_parser = clap::value_parser!(u32).range(..=3600))]
    quiet_seconds: u32,
    /// Set a connector property; repeatable. Without --connector, router properties have no prefix
    #[arg(long, value_name = "KEY=VALUE", value_parser = parse_property)]
    set: Vec<(String, String)>,
    /// Follow a renamed column in the existing plan; repeatable
    #[arg(long, value_name = "OLD=NEW", value_parser = parse_property, conflicts_with_all = ["connector", "view", "set"])]
    rename_column: Vec<(String, String)>,
    /// Accept the difference that is reported for this setting; repeatable
    #[arg(long, value_name = "KEY")]
    ignore: Vec<String>,
    /// Allow a topic that neither the table's rows nor Kafka Connect show; repeatable
    #[arg(long, value_name = "NAME")]
    topic: Vec<String>,
    /// Leave out a topic that is no longer used; repeatable
    #[arg(long, value_name = "NAME")]
    without_topic: Vec<String>,
    /// Partitioner of the new destinations, if the table's publisher was not a Java producer
    #[arg(long, value_name = "NAME", value_parser = PossibleValuesParser::new(Partitioner::ALL.iter().map(|one| one.as_str())))]
    partitioner: Option<String>,
    /// Bootstrap servers for a new profile, separated by commas
    #[arg(long, value_name = "HOST:PORT", value_delimiter = ',', default_value = "localhost:9092")]
    brokers: Vec<String>,
}

impl AdoptPlan {
    /// Plans the adoption and writes its files. `database` is the reference that a new profile
    /// gets, and `connect` opens a Kafka Connect cluster by its URL.
    ///
    /// # Errors
    /// The table or the connector cannot be read, or a file cannot be written.
    pub async fn run(
        self,
        tables: &dyn Replication,
        connect: impl FnOnce(&str) -> anyhow::Result<Arc<dyn KafkaConnect>>,
        timer: &dyn Timer,
        files: &AdoptFiles,
        database: &str,
        json: bool,
    ) -> anyhow::Result<Exit> {
        let mut request = Request {
            table: self.table,
            topics: self.topic,
            without_topics: self.without_topic,
            ignored: self.ignore,
            ..Request::default()
        };

        // Gather the connector's settings: from its address or file, and then from --set.
        let mut syntax = Syntax::Connect;
        match self.connector {
            Some(address) if address.contains("://") => {
                read_from_connect(&address, connect, timer, &mut request).await?;
            }
            Some(file) => (request.config, syntax) = connector_file::read(&file)?,
            None => {}
        }

        let ConnectorConfig(settings) = &mut request.config;
        if !settings.is_empty() {
            require_router_prefix(&self.set)?;
        }
        settings.extend(self.set);
        let has_settings = !settings.is_empty();
        let resolved_placeholders = providers::resolve(&mut request.config, &syntax)?;

        // Load the existing plan, which is filed under the name that the table was adopted with.
        let adopted_as = follow_rename(tables, &mut request).await?;
        let table = tables.describe(&request.table).await?;
        let name = table.as_ref().map_or(&request.table, |table| &table.name);
        request.previous = files.read_plan(adopted_as.as_ref().unwrap_or(name))?;
        rename_columns(&mut request, &self.rename_column)?;
        request.destinations = files.destinations.clone();

        // Draft the plan. A table that a poller publishes is planned through a view: the one that
        // --view names or, if there are only new settings, the one in the existing plan.
        let named_view = self.view.map(|name| View {
            name,
            // The planner determines it.
            row_column: String::new(),
            table_column: self.id_column,
            quiet_seconds: self.quiet_seconds,
        });
        let plan_to_update = request.previous.as_ref().filter(|_| has_settings);
        let view = named_view.or_else(|| plan_to_update?.mapping.view.clone());
        // The planner consumes the request, and the settings are needed again below.
        let config = request.config.clone();
        let mut draft = match view {
            Some(view) => Planner { tables }.plan_polled(request, view).await?,
            None => Planner { tables }.plan(request).await?,
        };

        // Write the files. The draft has no plan if a remark blocks it.
        let brokers = &self.brokers;
        let mut written = Vec::new();
        if let Some(plan) = &mut draft.plan {
            // The connector's table filters are saved beside the plan.
            let lists = TableLists::of(tables, plan, &config, &mut draft.remarks).await?;

            plan.table = adopted_as.unwrap_or_else(|| plan.table.clone());
            written = files.write_files(
                plan,
                &NewProfile { database, brokers },
                self.partitioner.as_deref(),
            )?;
            written.extend(lists.map(|lists| files.write_lists(&plan.table, &lists)).transpose()?);
        }

        // Report the result.
        providers::annotate(resolved_placeholders, &mut draft.remarks);
        if json {
            print_line(json!({ "plan": draft.plan, "remarks": draft.remarks, "files": written }))?;
        } else {
            print_report(draft.plan.as_ref(), &draft.remarks, &written)?;
        }

        if draft.plan.is_some() {
            return Ok(Exit::Done);
        }

        print_stderr(
            "nothing was written, because the settings marked `!` cannot be reproduced. Change them on the connector, \
             override them with --set KEY=VALUE, or accept the difference with --ignore KEY",
        );
        Ok(Exit::Failed)
    }
}

/// Points the request at a renamed table's current name, and returns the name under which it was
/// adopted, which its plan keeps.
async fn follow_rename(
    tables: &dyn Replication,
    request: &mut Request,
) -> anyhow::Result<Option<String>> {
    let Some((adopted_as, current)) = tables.renamed_table(&request.table).await? else {
        return Ok(None);
    };

    // Add the new name so that the table counts as captured: the connector was stopped before the
    // rename.
    if let Some(list) = request.config.0.get_mut("table.include.list") {
        // The list holds regular expressions, in which a dot matches any special character.
        let is_special = |letter: char| !letter.is_alphanumeric() && letter != '_';
        let pattern = current.replace('"', "").replace(is_special, ".");
        *list += &format!(",{pattern}");
    }

    request.table = current;
    Ok(Some(adopted_as))
}

/// Applies each `--rename-column OLD=NEW` to the table's existing plan.
fn rename_columns(request: &mut Request, renames: &[(String, String)]) -> anyhow::Result<()> {
    for (old, new) in renames {
        let plan = request
            .previous
            .as_mut()
            .context("--rename-column changes an existing plan, and this table has none")?;

        // A view keeps its own column names when the table's change.
        match plan.mapping.view.as_mut().filter(|view| view.table_column == *old) {
            Some(view) => view.table_column.clone_from(new),
            None => ensure!(
                plan.mapping.rename_column(old, new),
                "--rename-column: the plan does not use a column {old}"
            ),
        }
    }
    Ok(())
}

fn print_report(
    plan: Option<&Plan>,
    remarks: &[Remark],
    written: &[PathBuf],
) -> std::io::Result<()> {
    if let Some(Plan { table, mapping, .. }) = plan {
        let headers: Vec<_> = mapping.headers.iter().map(|header| header.name.as_str()).collect();
        print_line(format_args!("table    {table}"))?;
        print_line(format_args!("key      column {}", mapping.key.column))?;
        print_line(format_args!("value    column {}", mapping.payload.column))?;
        print_line(format_args!("headers  {}", headers.join(", ")))?;
        for topic in mapping.topics.keys() {
            print_line(format_args!("topic    {topic}"))?;
        }
    }

    for remark in remarks {
        let mark = if remark.blocking { '!' } else { '?' };
        print_line(format_args!("{mark} {}: {}", remark.setting, remark.text))?;
    }

    for file in written {
        print_line(format_args!("wrote {}", file.display()))?;
    }

    let Some(plan) = plan else {
        return Ok(());
    };

    print_line("\nRows for any other topic will be quarantined; add it with --topic.")?;
    if plan.source.as_ref().is_some_and(|source| source.connector.is_none()) {
        print_line(
            "The plan has no REST address, so `adopt apply` will ask you to stop the connector.",
        )?;
        print_line(
            "Check that its topic PREFIX.message is unused: pg_logical_emit_message events will no longer be forwarded.",
        )?;
    }

    print_line(
        "Next: create any missing topic. Run `countersign migrate` and `countersign serve` if you have not yet, then `countersign adopt apply`.",
    )
}

/// Retries, because Kafka Connect rejects requests while its workers rebalance.
async fn fetch_config(
    client: &dyn KafkaConnect,
    name: &str,
    timer: &dyn Timer,
) -> Result<Option<ConnectorConfig>, ConnectError> {
    for _ in 0..CONNECT_RETRIES {
        match client.config(name).await {
            Err(ConnectError::Unavailable(_)) => timer.sleep(CONNECT_RETRY_DELAY).await,
            result => return result,
        }
    }
    client.config(name).await
}

fn parse_property(text: &str) -> Result<(String, String), &'static str> {
    let (key, value) = text.split_once('=').ok_or("must have the form KEY=VALUE")?;
    Ok((key.to_owned(), value.to_owned()))
}

/// Adds the address, settings and topics of a running connector to `request`.
async fn read_from_connect(
    address: &str,
    connect: impl FnOnce(&str) -> anyhow::Result<Arc<dyn KafkaConnect>>,
    timer: &dyn Timer,
    request: &mut Request,
) -> anyhow::Result<()> {
    let connector = parse_address(address)?;
    let client = connect(&connector.url)?;
    let name = &connector.name;
    let config = fetch_config(client.as_ref(), name, timer).await?;
    request.config =
        config.with_context(|| format!("Kafka Connect has no connector named {name}"))?;

    match client.topics(name).await {
        Ok(topics) => request.active_topics = topics,
        Err(error) => print_stderr(format_args!(
            "the connector's topics are unknown, so check the list below: {error}"
        )),
    }
    request.connector = Some(connector);
    Ok(())
}

/// Rejects a setting of Debezium's event router that lacks the prefix which it has in a connector.
fn require_router_prefix(settings: &[(String, String)]) -> anyhow::Result<()> {
    for (key, _) in settings {
        let is_router_setting = ["route.", "table.field", "table.expand.", "table.json."]
            .iter()
            .any(|start| key.starts_with(start));
        ensure!(
            !is_router_setting,
            "--set {key}: with --connector, write the router's prefix too, as in transforms.outbox.{key}"
        );
    }
    Ok(())
}

/// Splits a connector's REST address into the URL of Kafka Connect and the connector's name.
fn parse_address(address: &str) -> anyhow::Result<Connector> {
    let path = address.trim_end_matches('/');
    let Some((url, name)) = path.rsplit_once("/connectors/") else {
        bail!("--connector: the address must end in /connectors/NAME");
    };
    let name = name.strip_suffix("/config").unwrap_or(name);
    Ok(Connector { url: url.to_owned(), name: name.replace("%20", " ") })
}
