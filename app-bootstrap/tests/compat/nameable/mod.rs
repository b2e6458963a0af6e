//! A user of a client crate can name every type that its signatures mention, without an internal
//! crate.

mod docs;

use crate::libraries::{Libraries, Package};
use crate::release::{root, run};
use docs::{Crate, Definition, exports, mentions, variant};
use std::collections::{BTreeMap, BTreeSet};
use std::process::Command;

/// Users only construct this and pass it on. Its other methods serve the adapters.
const OPAQUE: &str = "::PostgresStore";

#[test]
fn client_crates_export_every_type_in_their_signatures() {
    // rustdoc and the build scripts write beside the sources.
    let tree = tempfile::tempdir().unwrap();
    let copy = r#"git ls-files -zco --exclude-standard | tar --null --ignore-failed-read -cT - | tar -xC "$0""#;
    run(Command::new("sh").args(["-c", copy]).arg(tree.path()).current_dir(root()));
    let (libraries, mut packages) = (Libraries::current(), Package::all(tree.path()));
    packages.retain(|package| !package.directory.starts_with(tree.path().join("examples")));

    let crates: Vec<_> =
        packages.iter().map(|package| Crate::document(&libraries, package)).collect();
    let mut definitions = BTreeMap::<_, (Definition<'_>, Vec<String>)>::new();
    for (path, definition) in exports(&crates) {
        if let Some((home, item)) = definition
            && let Some(key) = home.key(&item["id"])
        {
            definitions.entry(key).or_insert(((home, item), Vec::new())).1.push(path);
        }
    }

    let mut missing = BTreeSet::new();
    for client in crates.iter().filter(|one| one.name.starts_with("countersign")) {
        let is_in = |key: &String, name: &str| {
            definitions[key].1.iter().any(|path| path.starts_with(&format!("{name}::")))
        };
        let mut pending: Vec<_> =
            definitions.keys().filter(|key| is_in(key, &client.name)).cloned().collect();
        assert!(!pending.is_empty(), "{}", client.name);

        let mut seen = BTreeSet::from_iter(pending.clone());
        while let Some(key) = pending.pop() {
            let mut mentioned = BTreeSet::new();
            if !key.ends_with(OPAQUE) {
                signatures(definitions[&key].0, &mut mentioned);
            }

            // `SendHandler` is a bound that every suitable closure meets.
            let is_private = |other: &&String| {
                crates.iter().any(|one| other.contains(&format!(" {}::", one.name)))
                    && !definitions.contains_key(*other)
                    && !other.ends_with("::SendHandler")
            };

            missing.extend(
                mentioned
                    .iter()
                    .filter(is_private)
                    .map(|other| format!("no crate exports {other}, in {key}")),
            );

            // Event types derive their trait from `countersign`, so every user has that crate.
            mentioned.retain(|other| {
                definitions.contains_key(other)
                    && !is_in(other, "countersign")
                    && seen.insert(other.clone())
            });

            for other in mentioned {
                missing.insert(format!(
                    "{} lacks {}, in {key}",
                    client.name, definitions[&other].1[0]
                ));
                pending.push(other);
            }
        }
    }
    assert!(missing.is_empty(), "{missing:#?}");
}

/// Collects the types in an item, its fields and variants, and its inherent or required methods.
fn signatures((home, item): Definition<'_>, keys: &mut BTreeSet<String>) {
    let (kind, inner) = variant(&item["inner"]);
    if kind == "module" || !inner["trait"].is_null() {
        return;
    }
    mentions(home, inner, keys);
    let shape = variant(&inner["kind"]).1;
    for ids in [&inner["items"], &inner["impls"], &inner["variants"], shape, &shape["fields"]] {
        home.items(ids).for_each(|child| signatures((home, child), keys));
    }
}
