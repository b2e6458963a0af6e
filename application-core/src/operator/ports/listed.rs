//! A destructive bulk action on events or held records that an operator lists by id, instead of
//! matching a filter.
//!
//! Invariant: the bulk action contains exactly the listed items, in the versions that the operator
//! saw.

use super::{ActionContext, Filter, HeldRecord};
use domain_core::command::Command;
use domain_core::delivery::Disposition;
use domain_core::identity::{CommandId, CommandName, EventId};
use serde_json::{Value, json};

/// The preview of such a bulk action. It is approved and applied like any other.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ListedSelection {
    /// The events or records.
    pub items: ListedItems,
    /// [`Disposition::Skip`] or, for events, [`Disposition::AcceptLegacy`].
    pub disposition: Disposition,
    /// The destinations and tenants that the events must belong to.
    pub filter: Filter,
}

/// The items of a [`ListedSelection`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ListedItems {
    /// Failed events.
    Events(Vec<ListedEvent>),
    /// Held records, each with its row version.
    HeldRecords(Vec<(HeldRecord, i64)>),
}

/// An event, in the version that the operator saw.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ListedEvent {
    /// Its id.
    pub id: EventId,
    /// Its delivery generation, which a requeue raises.
    pub generation: i64,
    /// The version of its delivery state.
    pub row_version: i64,
}

impl ListedSelection {
    /// The name in the audit log.
    pub const ACTION: &str = "select_listed";

    /// The items as the CLI writes them: `ID@GENERATION.VERSION` or `RECORD@VERSION`.
    pub fn targets(&self) -> Vec<String> {
        match &self.items {
            ListedItems::Events(events) => events
                .iter()
                .map(|event| format!("{}@{}.{}", event.id, event.generation, event.row_version))
                .collect(),
            ListedItems::HeldRecords(records) => {
                records.iter().map(|(record, version)| format!("{record}@{version}")).collect()
            }
        }
    }

    /// The arguments as stored and audited.
    pub fn arguments(&self) -> Value {
        json!({ "disposition": self.disposition.as_str(), "listed": self.targets() })
    }

    /// The stored request, which identifies a duplicate.
    pub fn command(&self, id: &CommandId, context: &ActionContext) -> Command {
        let name = CommandName::parse(Self::ACTION).expect("a valid literal");
        context.command(id, name, id.as_str(), &self.arguments())
    }
}
