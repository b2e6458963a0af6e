//! `bundle diff`: lists the changes between two bundles, and marks those that break a caller or a
//! peer.
//!
//! Invariant: every field of the model is compared or explicitly passed over. The model's structs
//! are destructured without `..`, and a test holds [`fields`] against the profile's schema.

mod fields;
mod operations;
mod profile;
mod resources;
mod sides;

use crate::bundle::{Bundle, Refused};
use crate::documents::Node;
use crate::model::{Contract, Model};
use crate::schema::Identity;
use serde::Serialize;
use serde_json::Value;
use sides::Sides;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

/// A difference between two bundles.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub struct Change {
    /// Whether the change breaks a caller or a linked counterpart.
    pub breaks: bool,
    /// The contract, and the operation or other part if it is about one.
    pub subject: String,
    /// A description of the change.
    pub text: String,
}

impl fmt::Display for Change {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let breaks = if self.breaks { "breaks: " } else { "" };
        write!(f, "{breaks}{}: {}", self.subject, self.text)
    }
}

/// One version of a contract.
#[derive(Clone, Copy)]
struct Version<'m, 'a> {
    model: &'m Model<'a>,
    contract: &'m Contract<'a>,
}

/// Whether a change breaks a caller or a linked counterpart.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Impact {
    Breaking,
    Compatible,
}

/// Collects the changes to one subject: a contract, or a part of one.
struct Diff<'d, 'm, 'a> {
    versions: Sides<Version<'m, 'a>>,
    subject: String,
    changes: &'d mut Vec<Change>,
}

impl Bundle {
    /// Lists the changes in a newer bundle.
    pub fn changes(&self, newer: &Self) -> Result<Vec<Change>, Refused> {
        // A draft model needs only valid names, references and token types, and no current lock.
        let models = Sides { old: self.draft()?, new: newer.draft()? };
        let Sides { old: before, new: after } = by_name(&models);

        let mut changes = Vec::new();
        for id in before.keys().chain(after.keys()).collect::<BTreeSet<_>>() {
            let subject = id.clone();
            if let (Some(&old), Some(&new)) = (before.get(id), after.get(id)) {
                Diff { versions: Sides { old, new }, subject, changes: &mut changes }.contract();
            } else {
                let is_gone = before.contains_key(id);
                let text = if is_gone { "removed" } else { "added" }.to_owned();
                changes.push(Change { breaks: is_gone, subject, text });
            }
        }
        Ok(changes)
    }
}

impl<'m, 'a> Diff<'_, 'm, 'a> {
    /// Compares a contract's version, operations, profile, streams and consumers.
    fn contract(&mut self) {
        let Sides { old, new } = self.versions.map(|version| version.contract);
        let Contract {
            version,
            sha256,
            root,
            operations,
            // A contract is matched by its id, and its file may move.
            id: _,
            file: _,
            // These are compared for each operation or input that uses them.
            channels: _,
            domains: _,
            // This is compared as the JSON in `root`.
            profile: _,
            ignored: _,
        } = old;

        if *version != new.version {
            self.compatible(format!("version changed from {version} to {}", new.version));
        } else if *sha256 != new.sha256 {
            self.breaking(format!("content changed, but the version is still {version}"));
        }

        for name in operations.keys().chain(new.operations.keys()).collect::<BTreeSet<_>>() {
            let mut diff = self.about(name);
            match (old.own(name), new.own(name)) {
                (Some(old), Some(new)) => diff.operation(Sides { old, new }),
                (Some(_), None) => diff.breaking("removed"),
                (None, _) => diff.compatible("added"),
            }
        }

        let profiles =
            Sides { old: root, new: &new.root }.map(|root| root.value.get("x-nats-contract"));
        let root_path = "";
        self.field(&fields::PROFILE, root_path, profiles);
        self.resources();
    }

    /// Collects the changes to a part of this subject.
    fn about(&mut self, part: &str) -> Diff<'_, 'm, 'a> {
        let subject = format!("{} {part}", self.subject);
        Diff { versions: self.versions, subject, changes: self.changes }
    }

    fn breaking(&mut self, text: impl Into<String>) {
        self.add(Impact::Breaking, text.into());
    }

    fn compatible(&mut self, text: impl Into<String>) {
        self.add(Impact::Compatible, text.into());
    }

    /// Reports two values if they differ.
    fn value<V: Into<Value>>(&mut self, impact: Impact, name: &str, values: Sides<Option<V>>) {
        let values = values.map(|value| value.map(Into::into));
        if values.differ() {
            let Sides { old, new } =
                values.map(|it| it.map_or("unset".to_owned(), |it| it.to_string()));
            self.add(impact, format!("{name} changed from {old} to {new}"));
        }
    }

    fn add(&mut self, impact: Impact, text: String) {
        let breaks = impact == Impact::Breaking;

        // Keep a malicious key from sending control sequences to the terminal.
        let text = text.trim_start().replace(char::is_control, "\u{fffd}");
        self.changes.push(Change { breaks, subject: self.subject.clone(), text });
    }
}

impl<'a> Version<'_, 'a> {
    /// A digest that differs for different schemas. Two recursive schemas have the same one only if
    /// their references are arranged in the same way.
    fn fingerprint(&self, schema: &Node<'a>) -> Option<Identity> {
        // A recursive schema has no identity, so its text with all definitions is hashed instead.
        self.model.schemas.identity(schema).ok().or_else(|| {
            let copy = crate::runtime::self_contained(schema).ok()?;
            Some(Identity::of(copy.to_string().as_bytes()))
        })
    }
}

/// Each bundle's contracts by id. Several versions of one contract are named by version too.
fn by_name<'m, 'a>(models: &'m Sides<Model<'a>>) -> Sides<BTreeMap<String, Version<'m, 'a>>> {
    let mut ids_with_several_versions = BTreeSet::new();
    for model in [&models.old, &models.new] {
        let mut seen = BTreeSet::new();
        let ids = model.contracts.iter().map(|contract| contract.id);
        ids_with_several_versions.extend(ids.filter(|id| !seen.insert(*id)));
    }

    let name = |contract: &Contract<'_>| {
        if ids_with_several_versions.contains(contract.id) {
            format!("{} {}", contract.id, contract.version)
        } else {
            contract.id.to_owned()
        }
    };
    Sides { old: &models.old, new: &models.new }.map(|model| {
        let contracts = model.contracts.iter();
        contracts.map(|contract| (name(contract), Version { model, contract })).collect()
    })
}
