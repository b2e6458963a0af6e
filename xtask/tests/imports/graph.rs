//! Which file of a crate imports which, read from its production code.
//!
//! A file imports the file that defines an item it names. Re-exports are followed, and neither they
//! nor `mod` declarations count as imports. Paths inside macro calls are not seen.

use std::collections::{BTreeMap, BTreeSet};

use syn::visit::{self, Visit};
use syn::{Attribute, Item, ItemUse, UseTree, Visibility};

/// A module or an item, from the crate root.
type ItemPath = Vec<String>;
/// Files by their path below `src/`, each with the files that it imports.
pub(crate) type Graph = BTreeMap<String, BTreeSet<String>>;

/// Following glob imports can lengthen a path without end, so a longer one is given up.
const MAX_PATH_SEGMENTS: usize = 16;

#[derive(Default)]
struct Module {
    file: String,
    /// The names that its items define.
    items: BTreeSet<String>,
    /// The names that its `use` declarations bind, with their paths as written.
    bindings: BTreeMap<String, ItemPath>,
    globs: Vec<ItemPath>,
    /// The paths that its code and its private `use` declarations name, as written.
    references: Vec<ItemPath>,
}

/// Builds the graph from each file's path below `src/` and its text.
pub(crate) fn build(files: &BTreeMap<String, String>) -> Graph {
    let mut modules = BTreeMap::new();
    for (file, text) in files {
        let syntax = syn::parse_file(text).unwrap_or_else(|error| panic!("{file}: {error}"));
        let path = file.trim_end_matches(".rs").split('/');
        let path = path.filter(|name| !["mod", "lib", "main"].contains(name));
        let mut reader =
            Reader { file, path: path.map(str::to_owned).collect(), modules: &mut modules };
        reader.module();
        reader.visit_file(&syntax);
    }

    let mut graph = Graph::new();
    for (path, module) in &modules {
        let targets = module.references.iter().filter_map(|reference| {
            let target = &modules[&resolve(&modules, path, reference, &mut Vec::new())?].file;
            (*target != module.file).then(|| target.clone())
        });
        graph.entry(module.file.clone()).or_default().extend(targets);
    }
    graph
}

/// The module that defines what `reference` names in `from`, unless that is in another crate.
/// `visited` has the lookups so far, which ends a cycle of glob imports.
fn resolve(
    modules: &BTreeMap<ItemPath, Module>,
    from: &[String],
    reference: &[String],
    visited: &mut Vec<(ItemPath, ItemPath)>,
) -> Option<ItemPath> {
    let step = (from.to_vec(), reference.to_vec());
    if visited.contains(&step) || reference.len() > MAX_PATH_SEGMENTS {
        return None;
    }

    visited.push(step);
    let module = modules.get(from)?;
    let Some((name, rest)) = reference.split_first() else {
        return Some(from.to_vec());
    };

    let child = [from, std::slice::from_ref(name)].concat();
    let mut follow = |from: &[String], path: &[String]| resolve(modules, from, path, visited);
    match name.as_str() {
        "crate" => follow(&[], rest),
        "self" => follow(from, rest),
        "super" => follow(from.split_last()?.1, rest),
        // A module can share its name with an item or an import, which wins at the end of a path.
        _ if module.items.contains(name) && rest.is_empty() => Some(from.to_vec()),
        _ if modules.contains_key(&child)
            && !(rest.is_empty() && module.bindings.contains_key(name)) =>
        {
            follow(&child, rest)
        }
        _ if module.items.contains(name) => Some(from.to_vec()),
        // The name is not defined here, so follow its `use` declaration, or else each glob import.
        _ => match module.bindings.get(name) {
            Some(path) => follow(from, &[path, rest].concat()),
            None => {
                (module.globs.iter()).find_map(|glob| follow(from, &[glob, reference].concat()))
            }
        },
    }
}

/// Visits one file, and records its modules' items, imports and references.
struct Reader<'a> {
    file: &'a str,
    path: ItemPath,
    modules: &'a mut BTreeMap<ItemPath, Module>,
}

impl Reader<'_> {
    /// The module that is being visited, which is created on first use.
    fn module(&mut self) -> &mut Module {
        let module = self.modules.entry(self.path.clone()).or_default();
        self.file.clone_into(&mut module.file);
        module
    }

    /// Records the names that a `use` tree binds. `is_import` is false for a re-export.
    fn read_use(&mut self, prefix: &[String], tree: &UseTree, is_import: bool) {
        let extended = |name: &syn::Ident| {
            if name == "self" && !prefix.is_empty() {
                prefix.to_vec()
            } else {
                [prefix, &[name.to_string()]].concat()
            }
        };

        let (path, alias) = match tree {
            UseTree::Path(path) => {
                return self.read_use(&extended(&path.ident), &path.tree, is_import);
            }
            UseTree::Group(group) => {
                return (group.items.iter())
                    .for_each(|tree| self.read_use(prefix, tree, is_import));
            }
            UseTree::Glob(_) => return self.module().globs.push(prefix.to_vec()),
            UseTree::Name(name) => (extended(&name.ident), None),
            UseTree::Rename(name) => (extended(&name.ident), Some(name.rename.to_string())),
        };

        let module = self.module();
        let name = alias.unwrap_or_else(|| path[path.len() - 1].clone());
        module.bindings.insert(name, path.clone());
        if is_import {
            module.references.push(path);
        }
    }
}

impl Visit<'_> for Reader<'_> {
    fn visit_item(&mut self, item: &Item) {
        let (attributes, name) = match item {
            Item::Const(item) => (&item.attrs, Some(&item.ident)),
            Item::Enum(item) => (&item.attrs, Some(&item.ident)),
            Item::Fn(item) => (&item.attrs, Some(&item.sig.ident)),
            Item::Static(item) => (&item.attrs, Some(&item.ident)),
            Item::Struct(item) => (&item.attrs, Some(&item.ident)),
            Item::Trait(item) => (&item.attrs, Some(&item.ident)),
            Item::Type(item) => (&item.attrs, Some(&item.ident)),
            Item::Impl(item) => (&item.attrs, None),
            Item::Mod(item) => (&item.attrs, None),
            Item::Use(item) => (&item.attrs, None),
            _ => return,
        };

        if !attributes.iter().any(is_test_only) {
            self.module().items.extend(name.map(ToString::to_string));
            visit::visit_item(self, item);
        }
    }

    fn visit_item_mod(&mut self, item: &syn::ItemMod) {
        if let Some((_, items)) = &item.content {
            self.path.push(item.ident.to_string());
            self.module();
            items.iter().for_each(|item| self.visit_item(item));
            self.path.pop();
        }
    }

    fn visit_item_use(&mut self, item: &ItemUse) {
        self.read_use(&[], &item.tree, matches!(item.vis, Visibility::Inherited));
    }

    // The path in `pub(crate)` or `pub(super)` is no reference.
    fn visit_visibility(&mut self, _: &Visibility) {}

    fn visit_path(&mut self, path: &syn::Path) {
        let names: ItemPath = path.segments.iter().map(|part| part.ident.to_string()).collect();
        // A single lowercase name is more likely a variable than a module or function.
        if names.len() > 1 || names[0].starts_with(char::is_uppercase) {
            self.module().references.push(names);
        }
        visit::visit_path(self, path);
    }
}

fn is_test_only(attribute: &Attribute) -> bool {
    let list = attribute.meta.require_list();
    list.is_ok_and(|list| list.path.is_ident("cfg") && list.tokens.to_string() == "test")
}

/// The groups of two or more nodes that all reach each other.
pub(crate) fn cycles(graph: &Graph) -> BTreeSet<BTreeSet<&str>> {
    // The nodes that each node reaches, directly or not.
    let reach: BTreeMap<&str, BTreeSet<&str>> = (graph.keys())
        .map(|start| {
            let (mut seen, mut next) = (BTreeSet::new(), vec![start]);
            while let Some(node) = next.pop() {
                let targets = graph.get(node).into_iter().flatten();
                next.extend(targets.filter(|target| seen.insert(target.as_str())));
            }
            (start.as_str(), seen)
        })
        .collect();

    let groups = reach.iter().map(|(node, reached)| {
        let returns = |other: &&str| reach.get(other).is_some_and(|back| back.contains(node));
        reached.iter().copied().filter(returns).collect::<BTreeSet<_>>()
    });
    groups.filter(|group| group.len() > 1).collect()
}
