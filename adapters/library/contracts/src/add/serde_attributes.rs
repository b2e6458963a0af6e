//! Parses the `#[serde(…)]` attributes that change a Rust type's JSON, so that `contracts add` can
//! derive its schema.

use syn::{Attribute, LitStr, Token};

#[derive(Debug, Default)]
pub(super) struct Serde {
    pub(super) rename: Option<String>,
    pub(super) rename_all: Option<String>,
    pub(super) rename_all_fields: Option<String>,
    pub(super) tag: Option<String>,
    pub(super) content: Option<String>,
    pub(super) with: Option<String>,
    /// The type that is serialized instead.
    pub(super) into: Option<String>,
    /// The only field is serialized in place of the struct.
    pub(super) transparent: bool,
    pub(super) untagged: bool,
    pub(super) flatten: bool,
    /// Never serialized.
    pub(super) skipped: bool,
    /// Serialized only under a condition.
    pub(super) sometimes: bool,
}

/// What an identifier names, which decides how it is split into words.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Named {
    /// In `snake_case`.
    Field,
    /// In `PascalCase`.
    Variant,
}

impl Serde {
    /// Parses the attributes. Invalid ones are left for the compiler to report.
    pub(super) fn of(attributes: &[Attribute]) -> Self {
        let mut serde = Self::default();
        for attribute in attributes.iter().filter(|attribute| attribute.path().is_ident("serde")) {
            let _understood = attribute.parse_nested_meta(|meta| {
                let mut value = None;
                if meta.input.peek(Token![=]) {
                    value = Some(meta.value()?.parse::<LitStr>()?.value());
                } else if meta.input.peek(syn::token::Paren) {
                    // `rename(serialize = "…", deserialize = "…")`
                    meta.parse_nested_meta(|nested| {
                        let text = nested.value()?.parse::<LitStr>()?.value();
                        if nested.path.is_ident("serialize") {
                            value = Some(text);
                        }
                        Ok(())
                    })?;
                }

                let name = meta.path.get_ident().map(ToString::to_string).unwrap_or_default();
                match name.as_str() {
                    "rename" => serde.rename = value,
                    "rename_all" => serde.rename_all = value,
                    "rename_all_fields" => serde.rename_all_fields = value,
                    "tag" => serde.tag = value,
                    "content" => serde.content = value,
                    "with" | "serialize_with" => serde.with = value,
                    "into" => serde.into = value,
                    "transparent" => serde.transparent = true,
                    "untagged" => serde.untagged = true,
                    "flatten" => serde.flatten = true,
                    "skip" | "skip_serializing" => serde.skipped = true,
                    "skip_serializing_if" => serde.sometimes = true,
                    _ => {}
                }
                Ok(())
            });
        }
        serde
    }

    /// The serialized name of a field or variant: its own `rename`, or else its identifier under
    /// `rule`, the container's `rename_all`.
    pub(super) fn name(&self, ident: &str, rule: Option<&str>, named: Named) -> String {
        if let Some(name) = &self.rename {
            return name.clone();
        }

        let words = words(ident, named);
        let capital = |word: &String| {
            let mut letters = word.chars();
            letters
                .next()
                .map(|first| first.to_uppercase().chain(letters).collect::<String>())
                .unwrap_or_default()
        };
        let capitals: Vec<String> = words.iter().map(capital).collect();

        match rule {
            Some("lowercase") if named == Named::Variant => words.concat(),
            Some("UPPERCASE") if named == Named::Variant => words.concat().to_uppercase(),
            Some("PascalCase") => capitals.concat(),
            Some("camelCase") => {
                words.iter().take(1).chain(capitals.iter().skip(1)).map(String::as_str).collect()
            }
            Some("snake_case") => words.join("_"),
            Some("UPPERCASE" | "SCREAMING_SNAKE_CASE") => words.join("_").to_uppercase(),
            Some("kebab-case") => words.join("-"),
            Some("SCREAMING-KEBAB-CASE") => words.join("-").to_uppercase(),
            _ => ident.to_owned(),
        }
    }
}

/// The name of an attribute that can change the JSON form, and that [`Serde::of`] does not
/// evaluate.
pub(super) fn unevaluated(attribute: &Attribute) -> Option<String> {
    let name = attribute.path().segments.last()?.ident.to_string();
    let arguments =
        attribute.meta.require_list().map(|list| list.tokens.to_string()).unwrap_or_default();
    let arguments = arguments.replace(char::is_whitespace, "");
    let changes_json = match name.as_str() {
        "serde_as" => !arguments.is_empty(),
        "skip_serializing_none" | "cfg" => true,
        "cfg_attr" => ["serde(", "serde_as(", "skip_serializing_none"]
            .iter()
            .any(|inner| arguments.contains(inner)),
        _ => false,
    };
    changes_json.then_some(name)
}

fn words(ident: &str, named: Named) -> Vec<String> {
    if named == Named::Field {
        return ident.split('_').map(str::to_owned).collect();
    }

    let mut words: Vec<String> = Vec::new();
    for letter in ident.chars() {
        match words.last_mut() {
            Some(word) if !letter.is_uppercase() => word.push(letter),
            _ => words.push(letter.to_lowercase().collect()),
        }
    }
    words
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_as_serde_writes_them() {
        let name = |ident, rule, named| Serde::default().name(ident, Some(rule), named);
        for (rule, field, variant) in [
            ("lowercase", "order_id", "paidlate"),
            ("UPPERCASE", "ORDER_ID", "PAIDLATE"),
            ("PascalCase", "OrderId", "PaidLate"),
            ("camelCase", "orderId", "paidLate"),
            ("snake_case", "order_id", "paid_late"),
            ("SCREAMING_SNAKE_CASE", "ORDER_ID", "PAID_LATE"),
            ("kebab-case", "order-id", "paid-late"),
            ("SCREAMING-KEBAB-CASE", "ORDER-ID", "PAID-LATE"),
        ] {
            assert_eq!(name("order_id", rule, Named::Field), field);
            assert_eq!(name("PaidLate", rule, Named::Variant), variant);
        }
    }
}
