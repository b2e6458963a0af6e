//! A user of a client crate can name every type that its signatures mention, without an internal
//! crate. The test reads the crates' rustdoc JSON. An item's *key* is its kind and the path of its
//! definition, such as `struct countersign::Contract`.

mod docs;

use crate::libraries::{Libraries, Package};
use crate::release::{root, run};
use docs::{Crate, Definition, exports, mentions, variant};
use std::collections::{BTreeMap, BTreeSet};
use std::process::Command;

/// Users only construct this and pass it on. Its other methods serve the adapters.
const OPAQUE: &str = "::PostgresStore";

/// An item that some crate exports, with every public path that leads to it.
struct Exported<'a> {
    definition: Definition<'a>,
    paths: Vec<String>,
}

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
    let exported = exported_by_key(&crates);

    let clients = crates.iter().filter(|one| one.name.starts_with("countersign"));
    let missing: BTreeSet<_> =
        clients.flat_map(|client| unnameable_types(client, &crates, &exported)).collect();
    assert!(missing.is_empty(), "{missing:#?}");
}

fn exported_by_key(crates: &[Crate]) -> BTreeMap<String, Exported<'_>> {
    let mut exported = BTreeMap::new();
    for (path, definition) in exports(crates) {
        if let Some((home, item)) = definition
            && let Some(key) = home.key(&item["id"])
        {
            let without_paths = Exported { definition: (home, item), paths: Vec::new() };
            exported.entry(key).or_insert(without_paths).paths.push(path);
        }
    }
    exported
}

/// Follows the signatures of a client's exports, and describes each type that it fails to export.
fn unnameable_types(
    client: &Crate,
    crates: &[Crate],
    exported: &BTreeMap<String, Exported<'_>>,
) -> BTreeSet<String> {
    let is_exported_by = |key: &String, name: &str| {
        exported[key].paths.iter().any(|path| path.starts_with(&format!("{name}::")))
    };
    let mut pending: Vec<_> =
        exported.keys().filter(|key| is_exported_by(key, &client.name)).cloned().collect();
    assert!(!pending.is_empty(), "{}", client.name);

    let mut missing = BTreeSet::new();
    let mut visited = BTreeSet::from_iter(pending.clone());
    while let Some(key) = pending.pop() {
        let mut mentioned = BTreeSet::new();
        if !key.ends_with(OPAQUE) {
            signatures(exported[&key].definition, &mut mentioned);
        }

        // Every type of the workspace must be exported by some crate.
        let is_private = |other: &&String| {
            crates.iter().any(|one| other.contains(&format!(" {}::", one.name)))
                && !exported.contains_key(*other)
        };

        missing.extend(
            mentioned
                .iter()
                .filter(is_private)
                .map(|other| format!("no crate exports {other}, in {key}")),
        );

        // Event types derive their trait from `countersign`, so every user has that crate.
        mentioned.retain(|other| {
            exported.contains_key(other)
                && !is_exported_by(other, "countersign")
                && visited.insert(other.clone())
        });

        for other in mentioned {
            missing
                .insert(format!("{} lacks {}, in {key}", client.name, exported[&other].paths[0]));
            pending.push(other);
        }
    }
    missing
}

/// Collects the types in an item, its fields and variants, and its inherent or required methods.
fn signatures((home, item): Definition<'_>, keys: &mut BTreeSet<String>) {
    let (kind, inner) = variant(&item["inner"]);
    // Only the implementation of a trait has the field `trait`.
    if kind == "module" || !inner["trait"].is_null() {
        return;
    }
    mentions(home, inner, keys);

    // `shape` has the fields of a struct or a variant: as a list for a tuple, or else in `fields`.
    let (_, shape) = variant(&inner["kind"]);
    for ids in [&inner["items"], &inner["impls"], &inner["variants"], shape, &shape["fields"]] {
        home.items(ids).for_each(|child| signatures((home, child), keys));
    }
}
