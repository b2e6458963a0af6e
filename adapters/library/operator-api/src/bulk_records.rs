//! Bulk actions on held records.

use crate::timestamp;
use domain_core::audit::AuditRow;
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

/// The audited request that created or approved a bulk action or a replay.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Requested {
    /// The operator.
    pub by: String,
    /// When it was made.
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

impl Requested {
    /// The approvals of the action with this id, oldest first. `rows` are newest first.
    pub fn approvals(id: &str, rows: &[AuditRow]) -> Vec<Self> {
        rows.iter().rev().filter(|row| row.entry.subject == id).map(Self::from).collect()
    }
}

impl fmt::Display for Requested {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { by, at, reason, reference } = self;
        write!(f, "by {by} at {at}: {reason} ({reference})")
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
