//! Reads the crates' rustdoc JSON, and finds the public paths of their items.

use crate::libraries::{Libraries, Package};
use crate::release::{read, run};
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};

/// A crate's rustdoc JSON. A variable named `home` is the crate that defines the item at hand.
pub(super) struct Crate {
    pub(super) name: String,
    json: Value,
}

/// An item with the crate that defines it.
pub(super) type Definition<'a> = (&'a Crate, &'a Value);

/// A public path. It has no definition if it re-exports another project's item.
pub(super) type Export<'a> = (String, Option<Definition<'a>>);

impl Crate {
    /// The JSON format is unstable, so rustdoc alone runs with `RUSTC_BOOTSTRAP`.
    /// Hidden items are left out.
    pub(super) fn document(libraries: &Libraries, package: &Package) -> Self {
        run(libraries.library("rustdoc", package).env("RUSTC_BOOTSTRAP", "1").args([
            "-Zunstable-options",
            "--output-format=json",
            "-o",
            "doc",
        ]));
        let json = read(package.directory.join(format!("doc/{}.json", package.name)));
        Self { name: package.name.clone(), json: serde_json::from_str(&json).unwrap() }
    }

    fn item(&self, id: &Value) -> &Value {
        &self.json["index"][id.to_string()]
    }

    pub(super) fn items<'a>(&'a self, ids: &'a Value) -> impl Iterator<Item = &'a Value> {
        list(ids).map(|id| self.item(id))
    }

    /// The items that this crate defines, for which rustdoc uses the crate id 0.
    fn own_items(&self) -> impl Iterator<Item = &Value> {
        let all = self.json["index"].as_object().unwrap().values();
        all.filter(|item| item["crate_id"] == 0 && item["inner"]["impl"]["blanket_impl"].is_null())
    }

    /// An item's kind and the path of its definition, which are the same in every crate's JSON.
    pub(super) fn key(&self, id: &Value) -> Option<String> {
        let summary = self.json["paths"].get(id.to_string())?;
        let path: Vec<_> = list(&summary["path"]).map(text).collect();
        Some(format!("{} {}", text(&summary["kind"]), path.join("::")))
    }
}

/// Every public path of the crates, following re-exports also from one crate to another.
pub(super) fn exports(crates: &[Crate]) -> Vec<Export<'_>> {
    let mut definitions = BTreeMap::new();
    for home in crates {
        for item in home.own_items() {
            definitions.extend(home.key(&item["id"]).map(|key| (key, (home, item))));
        }
    }

    // The modules still to visit, each with the public path that leads to it.
    let mut modules: Vec<_> = crates
        .iter()
        .map(|home| (home.name.clone(), (home.item(&home.json["root"]), home)))
        .collect();

    let mut exports = Vec::new();
    while let Some((prefix, (module, home))) = modules.pop() {
        for item in home.items(&module["inner"]["module"]["items"]) {
            let (name, definition) = match item["inner"].get("use") {
                _ if item["visibility"] != "public" => continue,
                Some(import) => {
                    let definition = match home.item(&import["id"]) {
                        local if local["crate_id"] == 0 => Some((home, local)),
                        _ => home.key(&import["id"]).and_then(|key| definitions.get(&key).copied()),
                    };
                    if import["is_glob"] == true {
                        let (home, module) = definition.expect("a glob of a workspace module");
                        modules.push((prefix.clone(), (module, home)));
                        continue;
                    }
                    (text(&import["name"]), definition)
                }
                None => (text(&item["name"]), Some((home, item))),
            };
            let path = format!("{prefix}::{name}");

            if let Some((home, item)) = definition
                && let ("module", _) = variant(&item["inner"])
            {
                modules.push((path.clone(), (item, home)));
            }
            exports.push((path, definition));
        }
    }

    exports.sort_by(|(path, _), (other, _)| path.cmp(other));
    exports
}

/// Adds the [`Crate::key`] of every item that `value` refers to, at any depth.
pub(super) fn mentions(home: &Crate, value: &Value, keys: &mut BTreeSet<String>) {
    if value.get("path").is_some() {
        keys.extend(home.key(&value["id"]));
    }
    let fields = value.as_object().into_iter().flat_map(|object| object.values());
    for child in fields.chain(list(value)) {
        mentions(home, child, keys);
    }
}

/// The name and the content of a serialized enum.
pub(super) fn variant(value: &Value) -> (&str, &Value) {
    match value.as_object().and_then(|fields| fields.iter().next()) {
        Some((name, content)) => (name, content),
        None => (value.as_str().unwrap_or_default(), &Value::Null),
    }
}

fn list(value: &Value) -> impl Iterator<Item = &Value> {
    value.as_array().into_iter().flatten()
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap()
}
