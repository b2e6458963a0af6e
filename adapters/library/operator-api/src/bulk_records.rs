//! Bulk actions on held records.

use crate::bulk::BulkProgress;
use crate::timestamp;
use domain_core::audit::AuditRow;
use domain_core::bulk::BulkState;
use domain_core::delivery::Disposition;
use serde::{Deserialize, Serialize};
use std::fmt;
use utoipa::ToSchema;

/// Selects held records. An absent member matches every record.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields, default)]
pub struct RecordFilter {
    /// The subscription's name.
    pub subscription: Option<String>,
    /// The topic.
    #[schema(max_length = 249)]
    pub topic: Option<String>,
    /// The failure class, such as `HANDLER_FAILED`.
    pub failure: Option<String>,
    /// The contract.
    pub contract: Option<String>,
    /// The tenant.
    pub tenant: Option<String>,
    /// Stored before this time.
    #[schema(format = DateTime)]
    pub before: Option<String>,
}

/// The audited request that created a bulk action.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Requested {
    /// The operator.
    pub by: String,
    /// When the preview was made.
    pub at: String,
    /// The operator's reason.
    pub reason: String,
    /// The incident or change ticket.
    pub reference: String,
}

impl From<&AuditRow> for Requested {
    fn from(row: &AuditRow) -> Self {
        Self {
            by: row.entry.operator.clone(),
            at: timestamp::format(row.acted_at),
            reason: row.entry.reason.clone().unwrap_or_default(),
            reference: row.entry.reference.clone().unwrap_or_default(),
        }
    }
}

/// The latest bulk actions.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[schema(as = Selections)]
pub struct BulkList {
    /// Newest first, without their `refusals`.
    pub selections: Vec<BulkProgress>,
}

impl BulkProgress {
    /// Whether a second operator must approve it before it starts.
    pub fn needs_approval(&self) -> bool {
        match &self.republish {
            Some(republish) => republish.needs_approval,
            None => {
                Disposition::from_name(&self.disposition).is_some_and(Disposition::is_destructive)
            }
        }
    }

    /// The filter in words. Empty if there is none.
    pub fn filter(&self) -> String {
        if self.listed.is_some() {
            return format!("only {}", self.listed_ids().collect::<Vec<_>>().join(", "));
        }
        if let Some(version) = self.to_version {
            return format!("{}, re-appended as version {version}", self.events);
        }

        match (&self.records, &self.republish) {
            (Some(records), _) => records.to_string(),
            (_, Some(republish)) => republish.events.to_string(),
            _ => self.events.to_string(),
        }
    }

    /// The ids of the listed events or records, without their versions.
    /// Empty for a selection by filter.
    pub fn listed_ids(&self) -> impl Iterator<Item = &str> {
        let targets = self.listed.iter().flatten();
        targets.filter_map(|target| Some(target.rsplit_once('@')?.0))
    }

    /// For a preview of failed events, the parameters of the event list that shows them. The list
    /// can have more: those outside the requester's roles, and unverified ones.
    pub fn list_filter(&self) -> Option<Vec<(&'static str, &str)>> {
        fn only(values: Option<&[String]>) -> Option<&String> {
            values.filter(|all| all.len() == 1)?.first()
        }

        let events = &self.events;
        let requested_at = self.requested.as_ref().map(|request| &request.at);
        let members = [
            ("state", events.state.as_ref()),
            ("failure", events.failure.as_ref()),
            ("contract", events.contract.as_ref()),
            ("destination", only(events.destinations.as_deref())),
            ("tenant", only(events.tenants.as_deref())),
            ("aggregate", events.aggregate.as_ref()),
            ("before", events.before.as_ref().or(requested_at)),
        ];
        let present = members.into_iter().filter_map(|(name, value)| Some((name, value?.as_str())));

        let is_preview = self.state == BulkState::Previewed.as_str();
        (is_preview && self.records.is_none() && self.republish.is_none() && self.listed.is_none())
            .then(|| present.collect())
    }

    /// Whether it is about to abandon or replace failed events, so that an export should be
    /// offered.
    pub fn offers_export(&self) -> bool {
        self.state == BulkState::Previewed.as_str()
            && self.records.is_none()
            && self.republish.is_none()
            && self.needs_approval()
    }

    /// The plural noun for the selected items.
    pub fn noun(&self) -> &'static str {
        self.records.as_ref().map_or("events", |_| "held records")
    }
}

impl fmt::Display for RecordFilter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.subscription {
            Some(name) => write!(f, "subscription {name}")?,
            None => f.write_str("all subscriptions")?,
        }

        for (name, value) in [
            ("topic", &self.topic),
            ("failure", &self.failure),
            ("contract", &self.contract),
            ("tenant", &self.tenant),
            ("before", &self.before),
        ] {
            if let Some(value) = value {
                write!(f, ", {name} {value}")?;
            }
        }
        Ok(())
    }
}
