//! Generates a program that uses every public item of a release, one check per line.
//!
//! Invariant: a line states what a user can write, not how the item is defined. It still compiles
//! when its path becomes a re-export or a type alias, and when other items are added.

use super::docs::{Crate, Names, exports, identifier, list, text, variant};
use super::syntax::{Generics, Syntax, join, prefixed};
use crate::libraries::Libraries;
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};

/// `of(value).is::<T>()` compares types without coercion.
pub(super) const PRELUDE: &str = "\
// Generated from a release's rustdoc output. See docs/reference/compatibility.md.
struct Of<T: ?Sized>(std::marker::PhantomData<T>);
trait Same<T: ?Sized> {}
impl<T: ?Sized> Same<T> for T {}
impl<T: ?Sized> Of<T> { fn is<U: ?Sized>(self) where T: Same<U> {} }
fn of<T: ?Sized>(_: &T) -> Of<T> { loop {} }
fn send(_: impl Send) {}
";
/// The auto traits that a release promises.
const AUTO_TRAITS: [&str; 3] = ["Send", "Sync", "Unpin"];

#[derive(Default)]
struct Program {
    lines: BTreeSet<String>,
    /// Lines that are kept if they compile. Rustdoc does not say whether a future is `Send`, or
    /// whether a trait object must name the associated types of a supertrait.
    candidates: BTreeSet<String>,
    /// The traits of each type that has no generic parameters.
    traits: BTreeMap<String, BTreeSet<String>>,
}

/// `libraries` must hold the documented crates.
pub(super) fn generate(crates: &[Crate], libraries: &Libraries) -> String {
    let exports = exports(crates);
    let names = Names::new(crates, &exports, libraries);
    let syntax = |home| Syntax { names: &names, home, this: "Self", elided: "'_" };
    let mut program = Program::default();
    for (path, definition) in &exports {
        program.lines.insert(format!("use {path} as _;"));
        if let Some((home, item)) = definition {
            let checked = program.item(syntax(home), path, item);
            program.note_if_unchecked(checked, path);
        }
    }

    for home in crates {
        for block in home.impls() {
            // Users cannot name the implementations of private types and traits either.
            let _ = match block["trait"] {
                Value::Null => program.inherent_impl(syntax(home), block),
                _ => program.trait_impl(syntax(home), block),
            };
        }
    }

    for (ty, traits) in std::mem::take(&mut program.traits) {
        let traits = Vec::from_iter(traits).join(" + ");
        program.add(&format!("fn f() where {ty}: {traits} {{}}"));
    }

    let selected = super::compiling(libraries, program.candidates);
    super::source(program.lines.iter().chain(&selected))
}

impl Program {
    fn add(&mut self, items: &str) {
        self.lines.insert(scoped(items));
    }

    fn note_if_unchecked(&mut self, checked: Option<()>, path: &str) {
        if checked.is_none() {
            self.lines.insert(format!("// Mentions an item without a public path: {path}"));
        }
    }

    fn item(&mut self, syntax: Syntax<'_>, path: &str, item: &Value) -> Option<()> {
        let (kind, it) = variant(&item["inner"]);
        if kind == "function" {
            return self.function(syntax, &Generics::default(), path, it);
        }

        let generics = syntax.generics(&it["generics"])?;
        let (declared, applied, clause) =
            (generics.declared(), generics.applied(), generics.where_clause());
        let this = format!("{path}{applied}");
        let with_value = |body: &str| format!("fn f{declared}(v: &{this}){clause} {{ {body} }}");
        let primary = syntax.names.of(syntax.home, &item["id"]).unwrap_or(path);
        let own = Syntax { this: &this, ..syntax };

        let open = list(&item["attrs"]).any(|attribute| attribute == "non_exhaustive");
        match kind {
            "struct" | "enum" | "type_alias" if primary != path => {
                self.add(&with_value(&format!("of(v).is::<{primary}{applied}>()")));
            }
            "type_alias" => {
                self.add(&with_value(&format!("of(v).is::<{}>()", own.ty(&it["type"])?)))
            }
            "struct" => {
                let (pattern, checks) = fields(own, &it["kind"], open, true);
                self.add(&with_value(&format!("let {path}{pattern} = *v;{checks}")));
            }
            "enum" => {
                let mut arms = String::new();
                for case in syntax.home.items(&it["variants"]) {
                    let open = list(&case["attrs"]).any(|attribute| attribute == "non_exhaustive");
                    let (pattern, checks) =
                        fields(own, &case["inner"]["variant"]["kind"], open, open);
                    arms += &format!(" {path}::{}{pattern} => {{{checks} }}", text(&case["name"]));
                }

                if open || it["has_stripped_variants"] == true {
                    arms += " _ => {}";
                }
                self.add(&with_value(&format!("match *v {{{arms} }}")));
            }
            "trait" => return self.trait_definition(syntax, path, it),
            "constant" => self.add(&format!("const _: {} = {path};", syntax.ty(&it["type"])?)),
            "static" => {
                self.add(&format!("fn f() {{ of(&{path}).is::<{}>() }}", syntax.ty(&it["type"])?))
            }
            _ => {}
        }
        Some(())
    }

    /// Calls a function from one with the released signature.
    fn function(
        &mut self,
        syntax: Syntax<'_>,
        outer: &Generics,
        path: &str,
        it: &Value,
    ) -> Option<()> {
        let own = syntax.generics(&it["generics"])?;
        let mut generics = outer.and(&own);
        let inputs = &it["sig"]["inputs"];

        // A result borrows from `&self`, which a free function must spell out.
        let mut receiver = syntax;
        if inputs[0][0] == "self"
            && let Some(reference) = inputs[0][1].get("borrowed_ref")
        {
            receiver.elided = reference["lifetime"].as_str().unwrap_or("'_");
            if receiver.elided == "'_" {
                receiver.elided = "'this";
                generics.add_lifetime("'this");
            }
        }

        let parameters = join(list(inputs).enumerate(), ", ", |(index, input)| {
            let syntax = if index == 0 { receiver } else { syntax };
            Some(format!("a{index}: {}", syntax.ty(&input[1])?))
        })?;
        let arguments = (0..list(inputs).count()).map(|index| format!("a{index}"));
        let mut call =
            format!("{path}{}({})", own.turbofish(), Vec::from_iter(arguments).join(", "));
        if it["header"]["is_unsafe"] == true {
            call = format!("(unsafe {{ {call} }})");
        }

        let (head, clause) =
            (format!("fn f{}({parameters})", generics.declared()), generics.where_clause());
        let signature = format!("{head}{}{clause}", receiver.output(&it["sig"]["output"])?);
        if it["header"]["is_async"] == true {
            self.add(&format!("async {signature} {{ {call}.await }}"));
            self.candidates.insert(scoped(&format!("{head}{clause} {{ send({call}) }}")));
        } else if it["header"]["is_const"] == true {
            self.add(&format!("const {signature} {{ {call} }}"));
        } else {
            self.add(&format!("{signature} {{ {call} }}"));
        }
        Some(())
    }

    fn inherent_impl(&mut self, syntax: Syntax<'_>, block: &Value) -> Option<()> {
        let this = Syntax { elided: "'any", ..syntax }.ty(&block["for"])?;
        let syntax = Syntax { this: &this, ..syntax };
        let mut generics = syntax.generics(&block["generics"])?;
        if this.contains("'any") {
            generics.add_lifetime("'any");
        }

        for item in syntax.home.items(&block["items"]) {
            let path = format!("<{this}>::{}", identifier(text(&item["name"])));
            let checked = match variant(&item["inner"]) {
                ("function", it) => self.function(syntax, &generics, &path, it),
                (_, constant) => syntax.ty(&constant["type"]).map(|ty| {
                    let (declared, clause) = (generics.declared(), generics.where_clause());
                    self.add(&format!("fn f{declared}(){clause} {{ of(&{path}).is::<{ty}>() }}"));
                }),
            };
            self.note_if_unchecked(checked, &path);
        }
        Some(())
    }

    fn trait_impl(&mut self, syntax: Syntax<'_>, block: &Value) -> Option<()> {
        let is_auto = block["is_synthetic"] == true;
        if block["is_negative"] == true
            || is_auto && !AUTO_TRAITS.contains(&text(&block["trait"]["path"]))
        {
            return Some(());
        }

        let syntax = Syntax { elided: "'any", ..syntax };
        let this = syntax.ty(&block["for"])?;
        let syntax = Syntax { this: &this, ..syntax };
        let mut generics = syntax.generics(&block["generics"])?;
        if is_auto {
            // These omit the bounds that the type itself declares.
            let ty = syntax.home.item(&block["for"]["resolved_path"]["id"]);
            let mut declared = syntax.generics(&variant(&ty["inner"]).1["generics"])?;
            declared.predicates.append(&mut generics.predicates);
            generics = declared;
        }

        let mut bound = syntax.path(&block["trait"])?;
        for item in syntax.home.items(&block["items"]) {
            if let Some(ty) = item["inner"].get("assoc_type").and_then(|it| syntax.ty(&it["type"]))
            {
                let start = bound
                    .strip_suffix('>')
                    .map_or(format!("{bound}<"), |start| format!("{start}, "));
                bound = format!("{start}{} = {ty}>", text(&item["name"]));
            }
        }

        if this.contains("'any") || bound.contains("'any") {
            generics.add_lifetime("'any");
        }
        if generics.declared().is_empty() {
            self.traits.entry(this.clone()).or_default().insert(bound);
        } else {
            self.add(&implies(&generics, &format!("{this}: {bound}")));
        }
        Some(())
    }

    /// Uses a trait as a bound, as an object and through its methods, and implements it.
    fn trait_definition(&mut self, syntax: Syntax<'_>, path: &str, it: &Value) -> Option<()> {
        let on_parameter = Syntax { this: "This", ..syntax };
        let own = on_parameter.generics(&it["generics"])?;
        let bound = format!("{path}{}", own.applied());
        let mut user = own.clone();
        user.add_type("This");
        user.predicates.push(format!("This: {bound}"));

        for item in syntax.home.items(&it["items"]) {
            if let Some(function) = item["inner"].get("function") {
                let method = format!("<This as {bound}>::{}", identifier(text(&item["name"])));
                let checked = self.function(on_parameter, &user, &method, function);
                self.note_if_unchecked(checked, &method);
            }
        }

        if it["is_dyn_compatible"] == true {
            let (declared, clause) = (own.declared(), own.where_clause());
            let object = format!("fn f{declared}(_: &dyn {bound}){clause} {{}}");
            self.candidates.insert(scoped(&object));
        }

        // A sealed trait ends here, because its supertrait has no public path.
        self.add(&implies(&user, &format!("This: {}", on_parameter.bounds(&it["bounds"])?)));

        let mut implementations = syntax.home.items(&it["implementations"]);
        if implementations.any(|block| block["inner"]["impl"]["for"]["generic"].is_string()) {
            // Users get this trait from its blanket implementation.
            return Some(());
        }
        self.implement(syntax, &bound, it)
    }

    /// Implements a trait with its required items, and again with all of them.
    fn implement(&mut self, syntax: Syntax<'_>, bound: &str, it: &Value) -> Option<()> {
        let mut generics = syntax.generics(&it["generics"])?;
        let mut parameters = vec!["This".to_owned()];
        generics.predicates.push(format!("Self: {}", syntax.bounds(&it["bounds"])?));

        let (mut required, mut provided) = (String::new(), String::new());
        for item in syntax.home.items(&it["items"]) {
            let name = identifier(text(&item["name"]));
            let (has_default, definition) = match variant(&item["inner"]) {
                ("function", it) => (it["has_body"] == true, method(syntax, &name, it)?),
                ("assoc_const", it) => (
                    !it["value"].is_null(),
                    format!(" const {name}: {} = panic!();", syntax.ty(&it["type"])?),
                ),
                (_, it) => {
                    parameters.push(format!("Any{name}"));
                    generics
                        .predicates
                        .push(format!("Any{name}: {}", syntax.bounds(&it["bounds"])?));
                    (false, format!(" type {name} = Any{name};"))
                }
            };
            *(if has_default { &mut provided } else { &mut required }) += &definition;
        }

        parameters.iter().for_each(|name| generics.add_type(name));
        // The type is generic so that its supertraits can be assumed instead of implemented.
        let (declared, clause, parameters) =
            (generics.declared(), generics.where_clause(), parameters.join(", "));
        for optional in ["", &provided] {
            self.add(&format!(
                "struct User<T>(T); impl{declared} {bound} for User<({parameters},)>{clause} {{{required}{optional} }}"
            ));
        }
        Some(())
    }
}

/// The pattern of a struct or variant, and the statements that check the types of its fields. Only
/// the braced form works through a type alias of a struct.
fn fields(syntax: Syntax<'_>, kind: &Value, mut open: bool, braced: bool) -> (String, String) {
    let (shape, it) = variant(kind);
    open |= it["has_stripped_fields"] == true;
    let (mut bindings, mut checks) = (Vec::new(), String::new());
    let named = braced || !it.is_array();
    for (index, id) in list(it.get("fields").unwrap_or(it)).enumerate() {
        let field = syntax.home.item(id);
        if field.is_null() {
            open = true;
            continue;
        }
        let label = format!("{}: ", identifier(text(&field["name"])));
        bindings.push(format!("{}ref f{index}", if named { &label } else { "" }));
        if let Some(ty) = syntax.ty(&field["inner"]["struct_field"]) {
            checks += &format!(" of(f{index}).is::<{ty}>();");
        }
    }

    bindings.extend(open.then(|| "..".to_owned()));
    let pattern = match (shape, named) {
        ("plain", _) if it.is_null() && !braced => String::new(),
        (_, true) => format!(" {{{} }}", prefixed(" ", &bindings.join(", "))),
        (_, false) => format!("({})", bindings.join(", ")),
    };
    (pattern, checks)
}

/// A trait method's implementation.
fn method(syntax: Syntax<'_>, name: &str, it: &Value) -> Option<String> {
    let generics = syntax.generics(&it["generics"])?;
    let parameters = join(list(&it["sig"]["inputs"]), ", ", |input| {
        let name = if input[0] == "self" { "self" } else { "_" };
        Some(format!("{name}: {}", syntax.ty(&input[1])?))
    })?;

    let output = syntax.output(&it["sig"]["output"])?;
    let body = match output.strip_prefix(" -> impl ") {
        Some(bounds) if bounds.contains("::Future<") => "async { loop {} }",
        Some(_) => "std::iter::empty()",
        None => "loop {}",
    };
    let qualifier = if it["header"]["is_async"] == true { " async" } else { "" };
    let (declared, clause) = (generics.declared(), generics.where_clause());
    Some(format!("{qualifier} fn {name}{declared}({parameters}){output}{clause} {{ {body} }}"))
}

/// Checks that a predicate follows from those of `generics`.
fn implies(generics: &Generics, predicate: &str) -> String {
    let mut stronger = generics.clone();
    stronger.predicates.push(predicate.to_owned());
    let (declared, applied) = (generics.declared(), generics.applied());
    format!(
        "fn g{declared}(){} {{}} fn f{declared}(){} {{ g::{applied}() }}",
        stronger.where_clause(),
        generics.where_clause()
    )
}

fn scoped(items: &str) -> String {
    format!("const _: () = {{ {items} }};")
}
