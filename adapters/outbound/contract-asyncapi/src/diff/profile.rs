//! Compares two versions of a profile (the `x-nats-contract` extension), as [`fields`] prescribes.

use super::Diff;
use super::fields::{self, Field, Target};
use serde_json::Value;
use std::collections::BTreeSet;

impl Diff<'_, '_, '_> {
    /// Reports the differences in one field. `path` names it within the current subject.
    pub(super) fn field(&mut self, field: &Field, path: &str, values: [Option<&Value>; 2]) {
        match (field, values) {
            (Field::Ignored | Field::Indirect(_), _) | (_, [None, None]) => {}
            (Field::Breaking, _) => self.value(true, path, values),
            (Field::Compatible, _) => self.value(false, path, values),
            (Field::Named(kind, member), _) => self.named(kind, member, values),
            (_, [Some(_), None]) => self.breaking(format!("{path} removed")),
            (_, [None, Some(_)]) => self.breaking(format!("{path} added")),
            (Field::Object(members), _) => {
                for (key, member) in *members {
                    self.field(member, &below(path, key), values.map(|it| it?.get(key)));
                }
            }
            (Field::Each(member), _) => {
                for key in keys(values) {
                    self.field(member, &below(path, &key), members(values, &key));
                }
            }
            (Field::Reference(target), [Some(old), Some(new)]) => {
                self.reference(*target, path, [old, new].map(|it| it.as_str().unwrap_or_default()));
            }
        }
    }

    fn named(&mut self, kind: &str, field: &Field, maps: [Option<&Value>; 2]) {
        for name in keys(maps) {
            let mut diff = self.about(&format!("{kind} {name}"));
            match members(maps, &name) {
                [None, _] => diff.compatible("added"),
                [_, None] => diff.breaking("removed"),
                values => diff.field(field, "", values),
            }
        }
    }

    /// Compares the things that two names stand for, so that renaming one is no change.
    fn reference(&mut self, target: Target, path: &str, names: [&str; 2]) {
        let [old, new] = self.versions;
        let sides = [(old, names[0]), (new, names[1])];

        let is_equal = match target {
            Target::Schema => {
                let [old, new] = sides.map(|(it, name)| it.fingerprint(&it.contract.schema(name)?));
                old == new
            }
            Target::TokenType => {
                let [old, new] = sides.map(|(it, name)| it.contract.domains.get(name));
                old == new
            }
            Target::Import => {
                let ids =
                    sides.map(|(it, name)| it.contract.setting("imports", name)?.get("contract"));
                return self.value(true, path, ids);
            }
            Target::Adapter => {
                let adapters = sides.map(|(it, name)| it.contract.setting("adapters", name));
                return self.field(&fields::ADAPTER, path, adapters);
            }
        };
        if !is_equal {
            self.breaking(format!("{path} changed"));
        }
    }
}

fn below(path: &str, key: &str) -> String {
    if path.is_empty() { key.to_owned() } else { format!("{path}.{key}") }
}

/// The keys of two maps, or the positions of two lists.
fn keys(values: [Option<&Value>; 2]) -> BTreeSet<String> {
    let mut keys = BTreeSet::new();
    for value in values.into_iter().flatten() {
        keys.extend(value.as_object().into_iter().flat_map(|members| members.keys().cloned()));
        keys.extend((0..value.as_array().map_or(0, Vec::len)).map(|index| index.to_string()));
    }
    keys
}

fn members<'v>(values: [Option<&'v Value>; 2], key: &str) -> [Option<&'v Value>; 2] {
    values.map(|value| match value? {
        Value::Array(items) => items.get(key.parse::<usize>().ok()?),
        map => map.get(key),
    })
}
