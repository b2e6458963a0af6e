//! Finds the record in a schema whose root is either a record or a union of records.

use super::names::split;
use super::{Kind, Schema, read_long};
use crate::error::SchemaError;

/// The record that events are written as.
pub(super) struct EventRecord {
    /// Its index in the schema's `types`, whose first element is the root.
    pub(super) index: usize,
    /// Its position in the root, if that is a union.
    pub(super) branch: Option<i64>,
}

impl Schema {
    /// The root record, or else the record in the root union that `self.message` names. A full name
    /// takes precedence over a short one. With no name, the union must have exactly one record.
    pub(super) fn event(&self) -> Result<EventRecord, SchemaError> {
        let branches = match &self.types[0].kind {
            Kind::Record(_) => {
                return Ok(EventRecord { index: 0, branch: None });
            }
            Kind::Union { branches, .. } => &branches[..],
            _ => &[],
        };

        let records = || {
            (0..).zip(branches).filter_map(|(branch, &index)| {
                Some((self.record_name(index)?, EventRecord { index, branch: Some(branch) }))
            })
        };
        if let Some((_, event)) = records().find(|(name, _)| *name == self.message) {
            return Ok(event);
        }

        let mut candidates = records().filter(|(name, _)| {
            let (_namespace, short_name) = split(name);
            self.message.is_empty() || short_name == self.message
        });
        let names = Vec::from_iter(records().map(|(name, _)| name));

        match (candidates.next(), candidates.next()) {
            (Some((_, event)), None) => Ok(event),
            _ if names.is_empty() => Err(SchemaError(format!(
                "an event must be an Avro record, but the schema's type is {}",
                self.types[0].name
            ))),
            _ => Err(SchemaError(format!(
                "choose one of the union's records with --message: {}",
                names.join(", ")
            ))),
        }
    }

    /// The full name of the record in a body, and whether its JSON is wrapped in that name.
    pub(crate) fn record_type(&self, mut body: &[u8]) -> Option<(String, bool)> {
        let (index, is_wrapped) = match &self.types[0].kind {
            Kind::Union { branches, is_tagged } => {
                let branch = usize::try_from(read_long(&mut body).ok()?).ok()?;
                (*branches.get(branch)?, *is_tagged)
            }
            _ => (0, false),
        };
        Some((self.record_name(index)?.to_owned(), is_wrapped))
    }

    fn record_name(&self, index: usize) -> Option<&str> {
        let own = &self.types[index];
        matches!(own.kind, Kind::Record(_)).then_some(own.name.as_str())
    }
}
