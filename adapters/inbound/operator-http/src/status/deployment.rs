//! The Deployment page: relay processes, destinations, contracts and adopted tables.

use super::problems;
use crate::console::context::{Context, url};
use crate::console::page::{ErrorPage, badge, command, count, duration, page};
use crate::console::table::table;
use axum::response::Response;
use library_operator_api::status::{
    AdoptedTableLine, ContractLine, DeploymentStatus, DestinationLine, RelayLine,
};
use maud::{Markup, html};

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

fn relays(relays: &[RelayLine]) -> Markup {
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

fn destinations(destinations: &[DestinationLine]) -> Markup {
    let head = html! {
        th { "Destination" } th { "State" } th { "Topic" } th.number { "Partitions" } th.number { "Relays" }
        th.number { "Pending" } th.number { "Oldest" } th.number { "Failed" }
    };

    let rows = html! { @for one in destinations {
        @let only = [("destination", one.name.as_str())];
        tr {
            td.name { a href=(url("/console/history", &only)) { (one.name) } }
            td { (badge(&one.state)) }
            td.line.wrap data-prefix="topic" { (one.topic) }
            td.number data-label="partitions" { (one.partitions) }
            td.number data-label="relays" { (one.relays) }
            td.number data-label="pending" { (count(one.pending)) }
            td.number data-prefix="oldest" { @if one.pending > 0 { (duration(one.oldest_seconds)) } }
            td.number data-label="failed" {
                @if one.failed == 0 { "0" }
                @else { a.blocks href=(url("/console/events", &only)) aria-label={ (one.failed) " failed events" } { (count(one.failed)) } }
            }
        }
    } };
    table("Destinations", &head, &rows)
}

fn contracts(contracts: &[ContractLine]) -> Markup {
    let head = html! {
        th { "Contract" } th.number { "Version" } th { "Aggregate" } th { "Order" } th { "Sensitivity" } th { "Destination" }
    };

    let rows = html! { @for one in contracts {
        tr {
            td.name { a href=(url("/console/history", &[("contract", one.name.as_str())])) { (one.name) } @if one.retired { " " (badge("RETIRED")) } }
            td.number data-prefix="version" { (one.version) }
            td data-prefix="aggregate" { (one.aggregate_type) }
            td { @if one.ordered { "ordered" } @else { "unordered" } }
            td data-prefix="sensitivity" { (one.sensitivity.to_lowercase()) }
            td.line data-prefix="to" { (one.destination) }
        }
    } };
    table("Contracts", &head, &rows)
}

fn adopted_tables(tables: &[AdoptedTableLine]) -> Markup {
    let head =
        html! { th { "Table" } th { "State" } th.number { "Queued" } th.number { "Quarantined" } };
    let rows = html! { @for one in tables {
        tr {
            td.name { (one.table) }
            td { (badge(&one.state)) }
            td.number data-label="queued" { (count(one.queued)) }
            td.number data-label="quarantined" { span.blocks[one.quarantined > 0] { (count(one.quarantined)) } }
        }
    } };
    table("Adopted tables", &head, &rows)
}
