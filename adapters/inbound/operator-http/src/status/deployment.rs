//! The Deployment page: relay processes, destinations, contracts and adopted tables.

use super::problems;
use crate::console::context::{Context, url};
use crate::console::page::{ErrorPage, badge, command, count, duration, page};
use crate::console::table::table;
use axum::response::Response;
use library_operator_api::status::{
    AdoptedTableLine, ContractLine, DeploymentStatus, DestinationLine, RelayLine,
};
use maud::{Html, html};

pub(crate) async fn show(context: Context) -> Result<Response, ErrorPage> {
    let status: DeploymentStatus = context.get("/status").await?;
    if status.is_unknown() {
        return Ok(page(&context, "Deployment", &problems::section(&context.who, &status)));
    }

    let body = html! {
        (problems::section(&context.who, &status))
        h2 #relays { "Relay processes" }
        @if status.relays.is_empty() { p.empty { "No relay is running." } }
        @else { (relays(&status.relays)) }
        h2 #destinations { "Destinations" }
        @if status.destinations.is_empty() { p.empty { "No destination is published." } }
        @else { (destinations(&status.destinations)) }
        h2 #contracts { "Contracts" }
        @if status.contracts.is_empty() { p.empty { "No contract is published." } }
        @else { (contracts(&status.contracts)) }
        @if !status.adopted_tables.is_empty() {
            h2 #adopted { "Adopted tables" }
            (adopted_tables(&status.adopted_tables))
        }
        (command("countersign status"))
    };
    Ok(page(&context, "Deployment", &body))
}

fn relays(relays: &[RelayLine]) -> Html {
    let has_clusters = relays.iter().any(|relay| relay.cluster_id.is_some());
    let head = html! {
        th { "Process" } th { "State" } th { "Version" } th.number { "Partitions" } th { "Destinations" }
        @if has_clusters { th.wide { "Kafka cluster" } }
    };

    let rows = html! { @for relay in relays {
        tr {
            td.name { (relay.name) }
            td { (badge(&relay.state)) }
            td data-prefix="version" { (relay.version.as_deref().unwrap_or("unknown")) }
            td.number data-label="partitions" { (count(relay.partitions)) }
            td.line.wrap { (relay.destinations.join(", ")) }
            @if has_clusters { td.wide { (relay.cluster_id.as_deref().unwrap_or_default()) } }
        }
    } };
    table("Relay processes", &head, &rows)
}

fn destinations(destinations: &[DestinationLine]) -> Html {
    let head = html! {
        th { "Destination" } th { "State" } th { "Topic" } th.number { "Partitions" } th.number { "Relays" }
        th.number { "Pending" } th.number { "Oldest" } th.number { "Failed" }
    };

    let rows = html! { @for item in destinations {
        @let filter = [("destination", item.name.as_str())];
        tr {
            td.name { a href=(url("/console/history", &filter)) { (item.name) } }
            td { (badge(&item.state)) }
            td.line.wrap data-prefix="topic" { (item.topic) }
            td.number data-label="partitions" { (item.partitions) }
            td.number data-label="relays" { (item.relays) }
            td.number data-label="pending" { (count(item.pending)) }
            td.number data-prefix="oldest" { @if item.pending > 0 { (duration(item.oldest_seconds)) } }
            td.number data-label="failed" {
                @if item.failed == 0 { "0" }
                @else { a.blocks href=(url("/console/events", &filter)) aria-label={ (item.failed) " failed events" } { (count(item.failed)) } }
            }
        }
    } };
    table("Destinations", &head, &rows)
}

fn contracts(contracts: &[ContractLine]) -> Html {
    let head = html! {
        th { "Contract" } th.number { "Version" } th { "Aggregate" } th { "Order" } th { "Sensitivity" } th { "Destination" }
    };

    let rows = html! { @for item in contracts {
        tr {
            td.name { a href=(url("/console/history", &[("contract", item.name.as_str())])) { (item.name) } @if item.retired { " " (badge("RETIRED")) } }
            td.number data-prefix="version" { (item.version) }
            td data-prefix="aggregate" { (item.aggregate_type) }
            td { @if item.ordered { "ordered" } @else { "unordered" } }
            td data-prefix="sensitivity" { (item.sensitivity.to_lowercase()) }
            td.line data-prefix="to" { (item.destination) }
        }
    } };
    table("Contracts", &head, &rows)
}

fn adopted_tables(tables: &[AdoptedTableLine]) -> Html {
    let head =
        html! { th { "Table" } th { "State" } th.number { "Queued" } th.number { "Quarantined" } };
    let rows = html! { @for item in tables {
        tr {
            td.name { (item.table) }
            td { (badge(&item.state)) }
            td.number data-label="queued" { (count(item.queued)) }
            td.number data-label="quarantined" { span.blocks[item.quarantined > 0] { (count(item.quarantined)) } }
        }
    } };
    table("Adopted tables", &head, &rows)
}
