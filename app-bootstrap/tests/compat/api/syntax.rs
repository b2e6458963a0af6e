//! Renders rustdoc's JSON types and generics as Rust source. `program.rs` uses it to write out each
//! released signature in a program that must still compile against the current crates. For example,
//! `{"slice": {"primitive": "u8"}}` becomes `[u8]`.
//!
//! Invariant: every path is public.
//! A rendering is `None` if it would need an item that users cannot name.

use super::docs::{Crate, Names, list, text, variant};
use serde_json::Value;

/// The context in which a type is rendered.
#[derive(Clone, Copy)]
pub(super) struct Syntax<'a> {
    /// The public path of each item.
    pub(super) names: &'a Names,
    /// The crate whose JSON is being rendered. Item ids are valid only within it.
    pub(super) home: &'a Crate,
    /// Replaces `Self`.
    pub(super) this: &'a str,
    /// Replaces elided lifetimes.
    pub(super) elided: &'a str,
}

/// Generic parameters and their predicates, which may come from several declarations.
#[derive(Clone, Default)]
pub(super) struct Generics {
    lifetimes: Vec<String>,
    /// The declaration and the name of each type and const parameter.
    others: Vec<(String, String)>,
    pub(super) predicates: Vec<String>,
}

impl Generics {
    pub(super) fn add_lifetime(&mut self, name: &str) {
        self.lifetimes.push(name.to_owned());
    }

    pub(super) fn add_type(&mut self, name: &str) {
        self.others.push((name.to_owned(), name.to_owned()));
    }

    pub(super) fn and(&self, other: &Self) -> Self {
        Self {
            lifetimes: [&self.lifetimes[..], &other.lifetimes].concat(),
            others: [&self.others[..], &other.others].concat(),
            predicates: [&self.predicates[..], &other.predicates].concat(),
        }
    }

    /// `<'a, T: Bound>`
    pub(super) fn declared(&self) -> String {
        let others = self.others.iter().map(|(declaration, _)| declaration);
        in_angle_brackets(self.lifetimes.iter().chain(others).cloned())
    }

    /// `<'a, T>`
    pub(super) fn applied(&self) -> String {
        let others = self.others.iter().map(|(_, name)| name);
        in_angle_brackets(self.lifetimes.iter().chain(others).cloned())
    }

    /// `::<T>`, because a function's lifetimes cannot always be passed.
    pub(super) fn turbofish(&self) -> String {
        let names = in_angle_brackets(self.others.iter().map(|(_, name)| name.clone()));
        prefixed("::", &names)
    }

    pub(super) fn where_clause(&self) -> String {
        prefixed(" where ", &self.predicates.join(", "))
    }
}

impl Syntax<'_> {
    pub(super) fn generics(self, declared: &Value) -> Option<Generics> {
        let mut generics = Generics::default();
        for parameter in list(&declared["params"]) {
            let name = text(&parameter["name"]);
            let declaration = match variant(&parameter["kind"]) {
                ("lifetime", _) if name == "'_" => continue,
                ("lifetime", kind) => {
                    generics.add_lifetime(name);
                    let outlived = list(&kind["outlives"]).map(text);
                    let predicates = outlived.map(|other| format!("{name}: {other}"));
                    generics.predicates.extend(predicates);
                    continue;
                }
                // An `impl Trait` argument, which is rendered in place.
                ("type", kind) if kind["is_synthetic"] == true => continue,
                ("type", kind) => name.to_owned() + &prefixed(": ", &self.bounds(&kind["bounds"])?),
                (_, kind) => format!("const {name}: {}", self.ty(&kind["type"])?),
            };
            generics.others.push((declaration, name.to_owned()));
        }

        for predicate in list(&declared["where_predicates"]) {
            generics.predicates.push(match variant(predicate) {
                ("bound_predicate", it) => {
                    let (ty, bounds) = (self.ty(&it["type"])?, self.bounds(&it["bounds"])?);
                    format!("{}{ty}: {bounds}", binder(it))
                }
                ("lifetime_predicate", it) => {
                    let outlived: Vec<_> = list(&it["outlives"]).map(text).collect();
                    format!("{}: {}", text(&it["lifetime"]), outlived.join(" + "))
                }
                _ => panic!("unsupported predicate {predicate}"),
            });
        }
        Some(generics)
    }

    pub(super) fn ty(self, ty: &Value) -> Option<String> {
        Some(match variant(ty) {
            ("resolved_path", path) => self.path(path)?,
            ("generic", name) if name == "Self" => self.this.to_owned(),
            ("primitive", name) if name == "never" => "!".to_owned(),
            ("generic" | "primitive", name) => text(name).to_owned(),
            ("tuple", types) => match list(types).count() {
                1 => format!("({},)", self.types(types)?),
                _ => format!("({})", self.types(types)?),
            },
            ("slice", element) => format!("[{}]", self.ty(element)?),
            ("array", it) => format!("[{}; {}]", self.ty(&it["type"])?, text(&it["len"])),
            ("borrowed_ref", it) => {
                let lifetime = match self.lifetime(&it["lifetime"]) {
                    "'_" => String::new(),
                    name => format!("{name} "),
                };
                let mutable = if it["is_mutable"] == true { "mut " } else { "" };
                format!("&{lifetime}{mutable}{}", self.operand(&it["type"])?)
            }
            ("raw_pointer", it) if it["is_mutable"] == true => {
                format!("*mut {}", self.operand(&it["type"])?)
            }
            ("raw_pointer", it) => format!("*const {}", self.operand(&it["type"])?),
            ("impl_trait", bounds) => format!("impl {}", self.bounds(bounds)?),
            ("dyn_trait", it) => {
                let traits = join(list(&it["traits"]), " + ", |one| self.trait_bound(one))?;
                match &it["lifetime"] {
                    Value::Null => format!("dyn {traits}"),
                    lifetime => format!("dyn {traits} + {}", self.lifetime(lifetime)),
                }
            }
            ("function_pointer", it) => {
                let inputs = list(&it["sig"]["inputs"]).map(|input| &input[1]);
                format!("{}fn{}", binder(it), self.call(inputs, &it["sig"]["output"])?)
            }
            ("qualified_path", it) => {
                let (owner, name) = (self.ty(&it["self_type"])?, text(&it["name"]));
                let arguments = self.arguments(&it["args"])?;
                // For the shorthand `T::Name`, rustdoc omits the trait's arguments.
                match it["trait"]["path"].as_str() {
                    None | Some("") => format!("{owner}::{name}{arguments}"),
                    _ => format!("<{owner} as {}>::{name}{arguments}", self.path(&it["trait"])?),
                }
            }
            _ => panic!("unsupported type {ty}"),
        })
    }

    pub(super) fn path(self, path: &Value) -> Option<String> {
        let name = self.names.of(self.home, &path["id"])?;
        Some(format!("{name}{}", self.arguments(&path["args"])?))
    }

    pub(super) fn bounds(self, bounds: &Value) -> Option<String> {
        join(list(bounds), " + ", |bound| match variant(bound) {
            ("trait_bound", it) => self.trait_bound(it),
            ("outlives", lifetime) => Some(self.lifetime(lifetime).to_owned()),
            (_, captures) => {
                let capture = |one| match variant(one) {
                    ("lifetime", name) => Some(self.lifetime(name).to_owned()),
                    (_, name) => Some(text(name).to_owned()),
                };
                Some(format!("use<{}>", join(list(captures), ", ", capture)?))
            }
        })
    }

    /// ` -> Type`, or nothing for a function without a result.
    pub(super) fn output(self, ty: &Value) -> Option<String> {
        match ty {
            Value::Null => Some(String::new()),
            ty => Some(format!(" -> {}", self.ty(ty)?)),
        }
    }

    fn trait_bound(self, bound: &Value) -> Option<String> {
        let maybe = if bound["modifier"] == "maybe" { "?" } else { "" };
        Some(format!("{}{maybe}{}", binder(bound), self.path(&bound["trait"])?))
    }

    fn arguments(self, arguments: &Value) -> Option<String> {
        if arguments.is_null() {
            return Some(String::new());
        }

        let (style, it) = variant(arguments);
        if style == "parenthesized" {
            return self.call(list(&it["inputs"]), &it["output"]);
        }

        let arguments = list(&it["args"]).map(|argument| match variant(argument) {
            ("lifetime", name) => Some(self.lifetime(name).to_owned()),
            ("type", ty) => self.ty(ty),
            (_, constant) => Some(text(&constant["expr"]).to_owned()),
        });

        let constraints = list(&it["constraints"]).map(|constraint| {
            let name = text(&constraint["name"]);
            Some(match variant(&constraint["binding"]) {
                ("equality", term) => format!("{name} = {}", self.ty(&term["type"])?),
                (_, bounds) => format!("{name}: {}", self.bounds(bounds)?),
            })
        });
        let all: Option<Vec<_>> = arguments.chain(constraints).collect();
        Some(in_angle_brackets(all?.into_iter()))
    }

    /// `(A, B) -> C`, which has its own scope of elided lifetimes.
    fn call<'v>(self, inputs: impl Iterator<Item = &'v Value>, output: &Value) -> Option<String> {
        let inner = Self { elided: "'_", ..self };
        let inputs = join(inputs, ", ", |ty| inner.ty(ty))?;
        Some(format!("({inputs}){}", inner.output(output)?))
    }

    fn types(self, types: &Value) -> Option<String> {
        join(list(types), ", ", |ty| self.ty(ty))
    }

    /// A type after `&` or `*`, where `+` needs parentheses.
    fn operand(self, ty: &Value) -> Option<String> {
        match variant(ty).0 {
            "dyn_trait" | "impl_trait" => Some(format!("({})", self.ty(ty)?)),
            _ => self.ty(ty),
        }
    }

    fn lifetime<'v>(&'v self, name: &'v Value) -> &'v str {
        name.as_str().filter(|name| *name != "'_").unwrap_or(self.elided)
    }
}

pub(super) fn join<T>(
    items: impl Iterator<Item = T>,
    separator: &str,
    render: impl FnMut(T) -> Option<String>,
) -> Option<String> {
    Some(items.map(render).collect::<Option<Vec<_>>>()?.join(separator))
}

/// The text after a prefix, or nothing if it is empty.
pub(super) fn prefixed(prefix: &str, text: &str) -> String {
    match text {
        "" => String::new(),
        _ => format!("{prefix}{text}"),
    }
}

fn in_angle_brackets(items: impl Iterator<Item = String>) -> String {
    match Vec::from_iter(items).join(", ").as_str() {
        "" => String::new(),
        items => format!("<{items}>"),
    }
}

/// `for<'a> `
fn binder(owner: &Value) -> String {
    let names = list(&owner["generic_params"]).map(|one| text(&one["name"]).to_owned());
    match in_angle_brackets(names).as_str() {
        "" => String::new(),
        names => format!("for{names} "),
    }
}
