//! `bundle lock --update-imports`: makes the digests and versions that contracts pin match the
//! bundle's files.

use crate::bundle::Refused;
use crate::code::RESOLVE_IMPORT;
use crate::documents::is_application;
use crate::edit;
use crate::files::Files;
use crate::finding::Findings;
use crate::strict::escaped;
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

/// A contract's reference to an exact version of another file: an import of a contract, or an
/// artifact such as a stream's configuration.
struct Pin {
    /// The JSON pointer of the reference within its contract.
    pointer: String,
    /// The path of the other file within the bundle.
    path: String,
    sha256: Value,
    /// Only imports have one.
    version: Option<Value>,
}

/// Updates every stale pin in the bundle's contracts, and returns the paths of the files that
/// changed.
///
/// Unreadable documents, missing files and import cycles are left for [`Bundle`](crate::Bundle) to
/// report.
///
/// # Errors
/// If the folder cannot be read or written, or a value cannot be edited in place.
/// In the second case nothing is written.
pub fn update_imports(folder: &Path) -> Result<Vec<String>, Refused> {
    // These findings are not reported here, because reading the bundle reports them.
    let mut sizes = Findings::default();
    let mut paths = Findings::default();
    let mut files = Files::open(folder, &mut sizes, &mut paths)
        .map_err(|error| Refused::Folder(folder.to_owned(), error))?;
    let mut pins = BTreeMap::new();
    let mut versions = BTreeMap::new();
    for path in files.0.keys().filter(|path| is_application(path)) {
        if let Some(document) = files.text(path).as_deref().and_then(edit::parse) {
            let version = document.pointer("/info/version").and_then(Value::as_str);
            versions.extend(version.map(|version| (path.clone(), version.to_owned())));
            pins.insert(path.clone(), pins_of(&document));
        }
    }

    let mut changed = Vec::new();
    let mut findings = Findings::default();
    for path in imported_first(&pins) {
        let changes = stale_values(&pins[path], &files, &versions);
        let Some((first_pointer, _)) = changes.first() else {
            continue;
        };

        let edited = files.text(path).and_then(|text| edit::replace(&text, &changes));
        if let Some(text) = edited {
            files.0.insert(path.to_owned(), text.into_bytes());
            changed.push(path.to_owned());
        } else {
            let reason = "A digest or version in this file cannot be edited in place; write each as a quoted \
                string on one line, such as sha256: ''.";
            findings.add(RESOLVE_IMPORT, (path, first_pointer), reason);
        }
    }

    if !findings.is_empty() {
        return Err(Refused::Findings(findings.located(|file| files.text(file))));
    }

    for path in &changed {
        let target = folder.join(path);
        std::fs::write(&target, &files.0[path]).map_err(|error| Refused::Folder(target, error))?;
    }
    Ok(changed)
}

/// The JSON pointer and the correct value of each digest or version that is out of date.
fn stale_values(
    pins: &[Pin],
    files: &Files,
    versions: &BTreeMap<String, String>,
) -> Vec<(String, String)> {
    let mut changes = Vec::new();
    for pin in pins {
        let digest = files.sha256(&pin.path);
        let version = versions.get(&pin.path).cloned();
        for (field, pinned, actual) in
            [("sha256", Some(&pin.sha256), digest), ("version", pin.version.as_ref(), version)]
        {
            if let (Some(pinned), Some(actual)) = (pinned, actual)
                && *pinned != actual
            {
                changes.push((format!("{}/{field}", pin.pointer), actual));
            }
        }
    }
    changes
}

fn pins_of(document: &Value) -> Vec<Pin> {
    let mut pins = Vec::new();
    // Each section that can have pins, with the JSON pointer of the pin within one of its members.
    for (section, inside) in [
        ("imports", ""),
        ("streams", "/artifact"),
        ("consumers", "/artifact"),
        ("workflows", "/artifact"),
    ] {
        let members = document["x-nats-contract"][section].as_object();
        pins.extend(members.into_iter().flatten().filter_map(|(name, member)| {
            let pin = member.pointer(inside)?;
            Some(Pin {
                pointer: format!("/x-nats-contract/{section}/{}{inside}", escaped(name)),
                path: pin.get("path")?.as_str()?.to_owned(),
                sha256: pin.get("sha256")?.clone(),
                version: pin.get("version").cloned(),
            })
        }));
    }
    pins
}

/// Orders contracts after those that they import, because an edit changes a contract's own digest.
fn imported_first(pins: &BTreeMap<String, Vec<Pin>>) -> Vec<&str> {
    let mut order = Vec::new();
    let mut seen = BTreeSet::new();
    // A depth-first search. A contract is pushed again below its imports, and listed when it is
    // popped for the second time.
    let mut stack: Vec<_> = pins.keys().map(|path| (path.as_str(), false)).collect();
    while let Some((path, imports_are_listed)) = stack.pop() {
        if imports_are_listed {
            order.push(path);
        } else if let Some(imports) = pins.get(path).filter(|_| seen.insert(path)) {
            stack.push((path, true));
            stack.extend(imports.iter().map(|pin| (pin.path.as_str(), false)));
        }
    }
    order
}
