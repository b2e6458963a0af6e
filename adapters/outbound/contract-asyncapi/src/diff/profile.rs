//! Compares two versions of a profile (the `x-nats-contract` extension), as [`fields`] prescribes.

use super::fields::{self, Field, Target};
use super::{Diff, Impact, Sides};
use serde_json::Value;
use std::collections::BTreeSet;

impl Diff<'_, '_, '_> {
    /// Reports the differences in one field. `path` names it within the current subject.
    pub(super) fn field(&mut self, field: &Field, path: &str, values: Sides<Option<&Value>>) {
        match (field, values.old, values.new) {
            (Field::Ignored | Field::Indirect(_), ..) | (_, None, None) => {}
            (Field::Breaking, ..) => {
                self.value(Impact::Breaking, path, values.map(Option::<&Value>::cloned))
            }
            (Field::Compatible, ..) => {
                self.value(Impact::Compatible, path, values.map(Option::<&Value>::cloned))
            }
            (Field::Named(kind, member), ..) => self.named_members(kind, member, values),
            (_, Some(_), None) => self.breaking(format!("{path} removed")),
            (_, None, Some(_)) => self.breaking(format!("{path} added")),
            (Field::Object(members), ..) => {
                for (key, member) in *members {
                    self.field(member, &child_path(path, key), values.map(|value| value?.get(key)));
                }
            }
            (Field::Each(member), ..) => {
                for key in keys(values) {
                    self.field(member, &child_path(path, &key), members(values, &key));
                }
            }
            (Field::Reference(target), Some(old), Some(new)) => {
                let names = Sides { old, new }.map(|value| value.as_str().unwrap_or_default());
                self.reference(*target, path, names);
            }
        }
    }

    /// Compares two maps of named things, such as interactions. Adding one is compatible.
    fn named_members(&mut self, kind: &str, field: &Field, maps: Sides<Option<&Value>>) {
        for name in keys(maps) {
            let mut diff = self.about(&format!("{kind} {name}"));
            match members(maps, &name) {
                Sides { old: None, .. } => diff.compatible("added"),
                Sides { new: None, .. } => diff.breaking("removed"),
                values => diff.field(field, "", values),
            }
        }
    }

    /// Compares the things that two names stand for, so that renaming one is no change.
    fn reference(&mut self, target: Target, path: &str, names: Sides<&str>) {
        let versions = self.versions;
        let has_changed = match target {
            Target::Schema => versions
                .map_with(names, |version, name| {
                    version.fingerprint(&version.contract.schema(name)?)
                })
                .differ(),
            Target::TokenType => versions
                .map_with(names, |version, name| version.contract.domains.get(name))
                .differ(),
            Target::Import => {
                let ids = versions.map_with(names, |version, name| {
                    version.contract.setting("imports", name)?.get("contract").cloned()
                });
                return self.value(Impact::Breaking, path, ids);
            }
            Target::Adapter => {
                let adapters = versions
                    .map_with(names, |version, name| version.contract.setting("adapters", name));
                return self.field(&fields::ADAPTER, path, adapters);
            }
        };
        if has_changed {
            self.breaking(format!("{path} changed"));
        }
    }
}

fn child_path(path: &str, key: &str) -> String {
    if path.is_empty() { key.to_owned() } else { format!("{path}.{key}") }
}

/// The keys of two maps, or the positions of two lists.
fn keys(values: Sides<Option<&Value>>) -> BTreeSet<String> {
    let mut keys = BTreeSet::new();
    for value in values.old.into_iter().chain(values.new) {
        keys.extend(value.as_object().into_iter().flat_map(|members| members.keys().cloned()));
        keys.extend((0..value.as_array().map_or(0, Vec::len)).map(|index| index.to_string()));
    }
    keys
}

/// The member with this key or position on each side.
fn members<'v>(values: Sides<Option<&'v Value>>, key: &str) -> Sides<Option<&'v Value>> {
    values.map(|value| match value? {
        Value::Array(items) => items.get(key.parse::<usize>().ok()?),
        map => map.get(key),
    })
}
