//! Parses `#[event("shop.order.placed", version = 1, to = "shop-events", aggregate = "order")]`.
//!
//! `countersign contracts add` includes this file too, so that it parses the attribute as the macro
//! does.

use syn::parse::{Parse, ParseStream};
use syn::{Attribute, Ident, LitInt, LitStr, Token};

/// The attribute's arguments.
pub(crate) struct Declared {
    pub(crate) contract: LitStr,
    /// The payload version, which is 1 by default.
    pub(crate) version: i32,
    /// The destination.
    pub(crate) to: Option<LitStr>,
    /// The aggregate type.
    pub(crate) aggregate: Option<LitStr>,
}

impl Declared {
    /// Finds the attribute of a type.
    pub(crate) fn of(name: &Ident, attributes: &[Attribute]) -> syn::Result<Self> {
        let attribute = attributes.iter().find(|attribute| attribute.path().is_ident("event"));
        let Some(attribute) = attribute else {
            let form = r#"#[event("shop.order.placed", version = 1, to = "shop-events", aggregate = "order")]"#;
            let message = format!(
                "missing attribute that names the event's contract; add one such as {form}"
            );
            return Err(syn::Error::new(name.span(), message));
        };
        attribute.parse_args()
    }

    /// `NAME.vN`, which the contract's files are named after.
    pub(crate) fn stem(&self) -> String {
        format!("{}.v{}", self.contract.value(), self.version)
    }
}

impl Parse for Declared {
    fn parse(input: ParseStream<'_>) -> syn::Result<Self> {
        let mut declared = Self { contract: input.parse()?, version: 1, to: None, aggregate: None };
        while !input.is_empty() {
            input.parse::<Token![,]>()?;
            if input.is_empty() {
                break;
            }

            let name: Ident = input.parse()?;
            input.parse::<Token![=]>()?;
            if name == "version" {
                declared.version = input.parse::<LitInt>()?.base10_parse()?;
            } else if name == "to" {
                declared.to = Some(input.parse()?);
            } else if name == "aggregate" {
                declared.aggregate = Some(input.parse()?);
            } else {
                return Err(syn::Error::new(
                    name.span(),
                    "unknown argument; expected `version`, `to` or `aggregate`",
                ));
            }
        }
        Ok(declared)
    }
}
