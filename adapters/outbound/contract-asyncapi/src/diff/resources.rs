//! Compares the settings of a contract's JetStream streams and consumers between two bundles. No
//! change to them is breaking.

use super::{Diff, Impact, Sides, Version};
use crate::profile::{Native, Source};
use crate::rules::native;
use serde_json::{Map, Value};
use std::collections::{BTreeMap, BTreeSet};

impl Diff<'_, '_, '_> {
    pub(super) fn resources(&mut self) {
        let Sides { old: before, new: after } = self.versions.map(settings);
        for resource in before.keys().chain(after.keys()).collect::<BTreeSet<_>>() {
            let mut diff = self.about(resource);
            match (before.get(resource), after.get(resource)) {
                (Some(old), Some(new)) => {
                    for field in old.keys().chain(new.keys()).collect::<BTreeSet<_>>() {
                        let values = Sides { old, new }.map(|side| side.get(field).cloned());
                        diff.value(Impact::Compatible, field, values);
                    }
                }
                (Some(_), None) => diff.compatible("removed"),
                (None, _) => diff.compatible("added"),
            }
        }
    }
}

/// The settings of each stream and consumer of a contract, by kind and name.
fn settings(Version { model, contract }: Version<'_, '_>) -> BTreeMap<String, Map<String, Value>> {
    let profile = contract.profile;
    let mut all = BTreeMap::new();
    for (kind, resources) in [("stream", &profile.streams), ("consumer", &profile.consumers)] {
        for (name, resource) in resources {
            let config = native::config(model, resource).and_then(Value::as_object);
            let mut fields = config.cloned().unwrap_or_default();

            // Two more fields are compared: a consumer's stream, and the `authority`, which says
            // whether the settings are in the contract or in an external file.
            let Native { stream, source } = resource;
            let authority = match source {
                Source::Contract { .. } => "contract",
                Source::External { .. } => "external",
            };
            fields.insert("authority".to_owned(), authority.into());
            if let Some(stream) = stream {
                fields.insert("stream".to_owned(), stream.as_str().into());
            }
            all.insert(format!("{kind} {name}"), fields);
        }
    }
    all
}
