//! Derives the schema of a Rust type's `serde_json` output.
//!
//! Invariant: only the type's own file is read.
//! Types from other files are left for the user to specify. Throughout, `at` is the path of the
//! field or variant being read, such as `Order.total`, for notes to the user.

#[path = "../../../../../shared-contract/clients/derive/src/attribute.rs"]
mod attribute;

use super::nesting::{self, MAXIMUM_DEPTH, TooDeep};
use super::serde_attributes::{Named, Serde, unevaluated};
use super::written::{Fields, Json, decimal, kind, nullable, object, text_of, unknown};
use super::{Draft, WARNING, document};
use crate::Findings;
use attribute::Declared;
use domain_core::identity::MAXIMUM_SAFE_INTEGER;
use std::collections::{BTreeMap, BTreeSet};
use syn::ext::IdentExt;
use syn::{
    FieldsNamed, GenericArgument, Item, ItemEnum, PathArguments, PathSegment, Type, Variant,
};

/// Drafts the contract that the type names in `#[event(…)]`.
pub(crate) fn from_source(source: &str, type_name: &str) -> Result<Draft, Findings> {
    nesting::admit(source)?;
    let file = syn::parse_file(source).map_err(|error| {
        Findings::from(format!("cannot parse the file as Rust source: {error}"))
    })?;
    let mut types = BTreeMap::new();
    collect(&file.items, &mut types);

    let item = *types.get(type_name).ok_or_else(|| {
        Findings::from(format!("type {type_name} was not found in the source file"))
    })?;
    let declared = match item {
        Item::Struct(item) => Declared::of(&item.ident, &item.attrs),
        Item::Enum(item) => Declared::of(&item.ident, &item.attrs),
        _ => return Err(format!("{type_name} must be a struct or an enum").into()),
    };
    let declared = declared.map_err(|error| Findings::from(format!("{type_name}: {error}")))?;

    let mut reader = Reader {
        types,
        started: BTreeSet::new(),
        definitions: Vec::new(),
        notes: Vec::new(),
        depth: Ok(0),
    };
    let schema = reader.item(item, type_name);

    reader.depth?;
    Ok(Draft {
        stem: declared.stem(),
        destination: declared.to.map(|text| text.value()),
        aggregate: declared.aggregate.map(|text| text.value()),
        schema: document(schema, reader.definitions),
        notes: reader.notes,
    })
}

fn collect<'f>(items: &'f [Item], types: &mut BTreeMap<String, &'f Item>) {
    for item in items {
        let name = match item {
            Item::Struct(item) => &item.ident,
            Item::Enum(item) => &item.ident,
            Item::Type(item) => &item.ident,
            Item::Mod(module) => {
                let inside = module.content.as_ref();
                collect(inside.map_or(&[], |(_, items)| items), types);
                continue;
            }
            _ => continue,
        };
        types.insert(name.to_string(), item);
    }
}

struct Reader<'f> {
    types: BTreeMap<String, &'f Item>,
    /// The types whose definitions are complete or in progress. A type may be recursive.
    started: BTreeSet<String>,
    definitions: Vec<(String, Json)>,
    notes: Vec<String>,
    /// The number of types around the current one. After an error, nothing more is read.
    depth: Result<usize, TooDeep>,
}

impl Reader<'_> {
    /// Reads a type within the current one, unless that exceeds the limit.
    fn nested<T>(&mut self, read: impl FnOnce(&mut Self) -> T) -> Option<T> {
        let Ok(depth @ ..MAXIMUM_DEPTH) = self.depth else {
            self.depth = Err(TooDeep);
            return None;
        };
        self.depth = Ok(depth + 1);
        let inner = read(self);
        if let Ok(current) = &mut self.depth {
            *current = depth;
        }
        Some(inner)
    }

    /// Warns about the attributes of a type, its variants and its fields that the draft does not
    /// follow.
    fn warn_about_attributes(&mut self, item: &Item) {
        let parts = match item {
            Item::Struct(item) => vec![(item.ident.to_string(), &item.attrs, Some(&item.fields))],
            Item::Enum(item) => {
                let variants = item.variants.iter().map(|variant| {
                    (
                        format!("{}::{}", item.ident, variant.ident),
                        &variant.attrs,
                        Some(&variant.fields),
                    )
                });
                variants.chain([(item.ident.to_string(), &item.attrs, None)]).collect()
            }
            _ => Vec::new(),
        };

        for (part, attributes, fields) in parts {
            let fields =
                fields.into_iter().flatten().enumerate().map(|(index, field)| match &field.ident {
                    Some(name) => (format!("{part}.{name}"), &field.attrs),
                    None => (format!("{part}.{index}"), &field.attrs),
                });

            for (at, attributes) in fields.chain([(part.clone(), attributes)]) {
                self.notes.extend(attributes.iter().filter_map(unevaluated).map(|name| {
                    format!(
                        "{at}: warning: #[{name}] is not evaluated; \
                         make the schema match the JSON that your build writes"
                    )
                }));
            }
        }
    }

    fn item(&mut self, item: &Item, at: &str) -> Json {
        self.warn_about_attributes(item);
        let serde = Serde::of(match item {
            Item::Struct(item) => &item.attrs,
            Item::Enum(item) => &item.attrs,
            _ => &[],
        });

        if let Some(into) = serde.into {
            let written = nesting::admit(&into).ok().and_then(|()| syn::parse_str(&into).ok());
            return match written {
                Some(written) => self.schema_of(&written, at),
                None => self.cannot_infer(at, "the serialized type"),
            };
        }

        match item {
            Item::Struct(item) => match &item.fields {
                syn::Fields::Named(fields) => {
                    let one = fields.named.iter().find(|field| !Serde::of(&field.attrs).skipped);
                    match one.filter(|_| serde.transparent) {
                        Some(field) => self.schema_of(&field.ty, at),
                        None => self.fields(fields, serde.rename_all.as_deref(), at).closed(),
                    }
                }
                syn::Fields::Unnamed(fields) => {
                    self.tuple(fields.unnamed.iter().map(|field| &field.ty), at)
                }
                syn::Fields::Unit => kind("null"),
            },
            Item::Enum(item) => self.variants(item, at),
            Item::Type(item) => self.schema_of(&item.ty, at),
            _ => unknown(),
        }
    }

    fn fields(&mut self, fields: &FieldsNamed, rename_rule: Option<&str>, at: &str) -> Fields {
        let mut all = Fields::none();
        for field in &fields.named {
            let serde = Serde::of(&field.attrs);
            let Some(ident) = field.ident.as_ref().filter(|_| !serde.skipped) else {
                continue;
            };

            let name = serde.name(&ident.unraw().to_string(), rename_rule, Named::Field);
            let at = format!("{at}.{ident}");
            if serde.flatten {
                self.flatten(&mut all, &field.ty, &at);
                continue;
            }

            let inner = option_argument(&field.ty);
            let written = inner.unwrap_or(&field.ty);
            let schema = match &serde.with {
                Some(with) => self.with(with, &at),
                None => self.nested_schema(written, &at),
            };
            let schema =
                if inner.is_some() && !serde.sometimes { nullable(schema) } else { schema };
            all.add(&name, schema, inner.is_none() && !serde.sometimes);
        }
        all
    }

    /// Adds the fields of a flattened struct or map.
    fn flatten(&mut self, all: &mut Fields, ty: &Type, at: &str) {
        let inner = option_argument(ty);
        if let Some(more) = self.struct_fields(inner.unwrap_or(ty), at) {
            all.properties.extend(more.properties);
            if more.further != Json::Bool(false) {
                all.further = more.further;
            }
            if inner.is_none() {
                all.required.extend(more.required);
            }
        } else if let Some(value) =
            last_segment(ty).filter(|segment| segment.ident.to_string().ends_with("Map"))
        {
            all.further =
                arguments(value).get(1).map_or_else(unknown, |value| self.schema_of(value, at));
        } else {
            all.further = self.cannot_infer(at, "the flattened fields");
        }
    }

    fn struct_fields(&mut self, ty: &Type, at: &str) -> Option<Fields> {
        let item = *self.types.get(&last_segment(ty)?.ident.to_string())?;
        self.warn_about_attributes(item);
        match item {
            Item::Struct(item) => match &item.fields {
                syn::Fields::Named(fields) => {
                    let rename_rule = Serde::of(&item.attrs).rename_all;
                    self.nested(|reader| reader.fields(fields, rename_rule.as_deref(), at))
                }
                _ => None,
            },
            _ => None,
        }
    }

    /// The schema of an enum in any of serde's four representations.
    fn variants(&mut self, item: &ItemEnum, at: &str) -> Json {
        let serde = Serde::of(&item.attrs);
        let variants: Vec<_> = item
            .variants
            .iter()
            .map(|variant| (variant, Serde::of(&variant.attrs)))
            .filter(|(_, variant_serde)| !variant_serde.skipped)
            .collect();

        let name = |(variant, variant_serde): &(&Variant, Serde)| {
            variant_serde.name(
                &variant.ident.unraw().to_string(),
                serde.rename_all.as_deref(),
                Named::Variant,
            )
        };
        let has_only_unit_variants =
            variants.iter().all(|(variant, _)| matches!(variant.fields, syn::Fields::Unit));
        if has_only_unit_variants && serde.tag.is_none() && !serde.untagged {
            let names = variants.iter().map(|variant| Json::Text(name(variant))).collect();
            return object([("type", "string".into()), ("enum", Json::List(names))]);
        }

        let mut forms = Vec::new();
        for one in &variants {
            let (variant, variant_serde) = one;
            let rename_rule =
                variant_serde.rename_all.as_deref().or(serde.rename_all_fields.as_deref());
            let at = format!("{at}::{}", variant.ident);

            let variant_name = object([("const", Json::Text(name(one)))]);

            // Internally tagged: the tag is one of the variant's fields.
            if let (Some(tag), None) = (&serde.tag, &serde.content) {
                let mut fields = Fields::none();
                fields.add_required(tag, variant_name);
                match &variant.fields {
                    syn::Fields::Unit => {}
                    syn::Fields::Named(inside) => {
                        let inside = self.fields(inside, rename_rule, &at);
                        fields.properties.extend(inside.properties);
                        fields.required.extend(inside.required);
                    }
                    syn::Fields::Unnamed(inside) => {
                        for field in &inside.unnamed {
                            self.flatten(&mut fields, &field.ty, &at);
                        }
                    }
                }

                forms.push(fields.closed());
                continue;
            }

            let inside = match &variant.fields {
                syn::Fields::Unit => None,
                syn::Fields::Named(fields) => Some(self.fields(fields, rename_rule, &at).closed()),
                syn::Fields::Unnamed(fields) => {
                    Some(self.tuple(fields.unnamed.iter().map(|field| &field.ty), &at))
                }
            };

            let mut fields = Fields::none();
            forms.push(match (&serde.tag, &serde.content, inside) {
                // Adjacently tagged.
                (Some(tag), Some(content), inside) => {
                    fields.add_required(tag, variant_name);
                    inside.into_iter().for_each(|inside| fields.add_required(content, inside));
                    fields.closed()
                }
                (_, _, inside) if serde.untagged => inside.unwrap_or_else(|| kind("null")),
                // Externally tagged: a unit variant is its name, and any other is wrapped in it.
                (_, _, None) => variant_name,
                (_, _, Some(inside)) => {
                    fields.add_required(&name(one), inside);
                    fields.closed()
                }
            });
        }

        let keyword = if serde.untagged { "anyOf" } else { "oneOf" };
        object([(keyword, Json::List(forms))])
    }

    /// A single type is serialized as itself, and several as an array.
    fn tuple<'t>(&mut self, types: impl ExactSizeIterator<Item = &'t Type>, at: &str) -> Json {
        let count = types.len();
        let mut items: Vec<Json> = types.map(|element| self.schema_of(element, at)).collect();
        if count == 1 {
            return items.remove(0);
        }

        object([
            ("type", "array".into()),
            ("prefixItems", Json::List(items)),
            ("items", Json::Bool(false)),
            ("minItems", Json::Number(i64::try_from(count).unwrap_or(i64::MAX))),
        ])
    }

    /// The schema of a type. An `Option` also allows null.
    fn schema_of(&mut self, ty: &Type, at: &str) -> Json {
        match option_argument(ty) {
            Some(inner) => nullable(self.nested_schema(inner, at)),
            None => self.nested_schema(ty, at),
        }
    }

    fn nested_schema(&mut self, ty: &Type, at: &str) -> Json {
        self.nested(|reader| reader.describe(ty, at)).unwrap_or_else(unknown)
    }

    fn describe(&mut self, ty: &Type, at: &str) -> Json {
        let list = |items| object([("type", "array".into()), ("items", items)]);
        let segment = match ty {
            Type::Reference(ty) => return self.schema_of(&ty.elem, at),
            Type::Paren(ty) => return self.schema_of(&ty.elem, at),
            Type::Slice(ty) => return list(self.schema_of(&ty.elem, at)),
            Type::Array(ty) => return list(self.schema_of(&ty.elem, at)),
            Type::Tuple(ty) => return self.tuple(ty.elems.iter(), at),
            _ => last_segment(ty),
        };
        let Some(segment) = segment else {
            return self.cannot_infer(at, "the type");
        };

        let name = segment.ident.to_string();
        // A type in this file shadows a well-known type of the same name.
        if let Some(item) = self.types.get(&name).copied() {
            if self.started.insert(name.clone()) {
                let definition = self.item(item, &name);
                self.definitions.push((name.clone(), definition));
            }
            return object([("$ref", Json::Text(format!("#/$defs/{name}")))]);
        }

        let arguments = arguments(segment);
        let between = |least, greatest| {
            object([
                ("type", "integer".into()),
                ("minimum", Json::Number(least)),
                ("maximum", Json::Number(greatest)),
            ])
        };

        match (name.as_str(), arguments.as_slice()) {
            ("String" | "str" | "char", _) => kind("string"),
            ("bool", _) => kind("boolean"),
            ("f32" | "f64", _) => kind("number"),
            ("i8", _) => between(i8::MIN.into(), i8::MAX.into()),
            ("i16", _) => between(i16::MIN.into(), i16::MAX.into()),
            ("i32", _) => between(i32::MIN.into(), i32::MAX.into()),
            ("u8", _) => between(0, u8::MAX.into()),
            ("u16", _) => between(0, u16::MAX.into()),
            ("u32", _) => between(0, u32::MAX.into()),
            ("i64" | "i128" | "isize" | "u64" | "u128" | "usize", _) => {
                self.notes.push(format!(
                    "{WARNING}{at}: `{name}` is limited to {MAXIMUM_SAFE_INTEGER}, because some JSON parsers round larger \
                     integers; if it can be larger, serialize it as a string"
                ));
                let least = if name.starts_with('i') { -MAXIMUM_SAFE_INTEGER } else { 0 };
                between(least, MAXIMUM_SAFE_INTEGER)
            }
            ("Uuid", _) => text_of("uuid"),
            ("Decimal" | "BigDecimal", _) => decimal(),
            ("DateTime", _) => text_of("date-time"),
            ("NaiveDate", _) => text_of("date"),
            ("Url", _) => text_of("uri"),
            ("Value", _) => Json::Bool(true),
            ("OffsetDateTime", _) => {
                self.notes.push(format!(
                    "{at}: `time` does not serialize as RFC 3339 by default; add #[serde(with = \
                     \"time::serde::rfc3339\")]"
                ));
                text_of("date-time")
            }
            ("Box" | "Rc" | "Arc" | "Cow", [inner]) => self.schema_of(inner, at),
            ("Vec" | "VecDeque" | "HashSet" | "BTreeSet", [item, ..]) => {
                list(self.schema_of(item, at))
            }
            ("HashMap" | "BTreeMap" | "IndexMap", [_, value, ..]) => {
                let value = self.schema_of(value, at);
                object([("type", "object".into()), ("additionalProperties", value)])
            }
            _ => self.cannot_infer(at, &format!("the JSON form of `{name}`")),
        }
    }

    /// The schemas of common `#[serde(with = "…")]` modules.
    fn with(&mut self, module: &str, at: &str) -> Json {
        let has = |part: &str| module.contains(part);
        if has("rfc3339") {
            text_of("date-time")
        } else if has("timestamp") || has("chrono::serde::ts_") {
            kind("integer")
        } else if has("rust_decimal::serde::str") {
            decimal()
        } else if has("rust_decimal::serde::") {
            kind("number")
        } else {
            self.cannot_infer(at, &format!("the output of `{module}`"))
        }
    }

    fn cannot_infer(&mut self, at: &str, what: &str) -> Json {
        self.notes.push(format!(
            "{at}: cannot infer {what} from this source file; specify it in the schema"
        ));
        unknown()
    }
}

fn last_segment(ty: &Type) -> Option<&PathSegment> {
    match ty {
        Type::Path(path) => path.path.segments.last(),
        _ => None,
    }
}

fn arguments(segment: &PathSegment) -> Vec<&Type> {
    let PathArguments::AngleBracketed(arguments) = &segment.arguments else {
        return Vec::new();
    };
    let types = arguments.args.iter().filter_map(|argument| match argument {
        GenericArgument::Type(one) => Some(one),
        _ => None,
    });
    types.collect()
}

fn option_argument(ty: &Type) -> Option<&Type> {
    let option = last_segment(ty).filter(|segment| segment.ident == "Option")?;
    arguments(option).first().copied()
}
