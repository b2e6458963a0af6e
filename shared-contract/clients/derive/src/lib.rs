//! `#[derive(Event)]`: a type that can be appended to the outbox, with its contract compiled in.
//!
//! Use it through the crate `countersign`.
#![forbid(unsafe_code)]

mod attribute;

use attribute::Declared;
use proc_macro2::TokenStream;
use quote::quote;
use std::path::{Path, PathBuf};
use syn::{DeriveInput, LitStr};

/// Binds a type to its contract:
/// `#[event("shop.order.placed", version = 1, to = "shop-events", aggregate = "order")]`.
///
/// `version` is 1 by default. You can omit `to` and `aggregate` once the contract exists.
///
/// The macro reads the contract from `messaging/contracts`, in the crate's directory or in a parent of it. Compilation fails
/// if the contract is missing, or if it has another destination or aggregate type.
///
/// **The macro does not compare the type's fields with the schema.** A renamed field compiles, and then every append is
/// rejected. Catch that in a test, with `countersign_testing::assert_matches_contract`.
#[proc_macro_derive(Event, attributes(event))]
pub fn event(input: proc_macro::TokenStream) -> proc_macro::TokenStream {
    let input = syn::parse_macro_input!(input as DeriveInput);
    let source = input.ident.span().unwrap().file();
    // The trait is there in any case, so that what is wrong is told once and not at every append.
    let body = body(&input, &source).unwrap_or_else(|error| {
        let error = error.into_compile_error();
        quote!(#error ::core::unreachable!())
    });
    let name = &input.ident;
    let (generics, arguments, bounds) = input.generics.split_for_impl();
    let implementation = quote! {
        impl #generics ::countersign::Event for #name #arguments #bounds {
            fn contract() -> &'static ::countersign::Contract {
                #body
            }
        }
    };
    implementation.into()
}

/// The contract, with its files compiled in.
fn body(input: &DeriveInput, source: &str) -> syn::Result<TokenStream> {
    let name = &input.ident;
    let declared = Declared::of(name, &input.attrs)?;
    let wrong = |text: String| syn::Error::new(declared.contract.span(), text);
    let stem = declared.stem();
    let (schema, terms) = find(&stem).ok_or_else(|| {
        wrong(format!(
            "cannot find messaging/contracts/{stem}.schema.json and its .toml file; \
             generate both with\n \
             countersign contracts add {source} {name}"
        ))
    })?;
    let text = std::fs::read_to_string(&terms)
        .map_err(|error| wrong(format!("{}: {error}", terms.display())))?;
    for (key, said) in [
        ("destination", &declared.to),
        ("aggregate", &declared.aggregate),
    ] {
        if let (Some(said), Some(stated)) = (said, value(&text, key))
            && said.value() != stated
        {
            let text = format!(
                "does not match {stem}.toml, which has {key} = \"{stated}\"; make them the same"
            );
            return Err(syn::Error::new(said.span(), text));
        }
    }

    let (contract, version) = (&declared.contract, declared.version);
    let (schema, terms) = (literal(&schema), literal(&terms));
    Ok(quote! {
        // Named here so that a change of the file compiles the type again.
        const _: &str = include_str!(#terms);
        static CONTRACT: ::countersign::Contract =
            ::countersign::Contract::new(#contract, #version, include_str!(#schema));
        &CONTRACT
    })
}

/// Schema and contract file, in the crate's folder or the nearest one above it that has both.
fn find(stem: &str) -> Option<(PathBuf, PathBuf)> {
    let crate_folder = PathBuf::from(std::env::var_os("CARGO_MANIFEST_DIR")?);
    let folders = crate_folder
        .ancestors()
        .map(|folder| folder.join("messaging/contracts"));
    folders
        .map(|folder| {
            (
                folder.join(format!("{stem}.schema.json")),
                folder.join(format!("{stem}.toml")),
            )
        })
        .find(|(schema, terms)| schema.is_file() && terms.is_file())
}

/// The text of a key. `countersign contracts check` reads the file properly; here a contradiction is to
/// be noticed, not a mistake of form.
fn value<'t>(terms: &'t str, key: &str) -> Option<&'t str> {
    terms.lines().find_map(|line| {
        let (name, value) = line.split_once('=')?;
        let value = value.trim().strip_prefix('"')?;
        (name.trim() == key).then(|| value.split('"').next())?
    })
}

fn literal(path: &Path) -> LitStr {
    LitStr::new(&path.display().to_string(), proc_macro2::Span::call_site())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// What becomes of the attribute; the golden contracts lie two folders above this crate.
    fn derived(attribute: TokenStream) -> String {
        let input = syn::parse2(quote!(#attribute struct OrderPlaced;)).expect("a type");
        let expanded = body(&input, "src/events.rs");
        expanded.map_or_else(|error| error.to_string(), |tokens| tokens.to_string())
    }

    #[test]
    fn a_type_without_its_contract_does_not_compile() {
        for (attribute, said) in [
            (quote!(), "add one such as #[event("),
            (quote!(#[event]), "expected attribute arguments"),
            (
                quote!(#[event("shop.order.placed", topic = "a")]),
                "expected `version`, `to` or `aggregate`",
            ),
            (
                quote!(#[event("shop.order.lost")]),
                "contracts add src/events.rs OrderPlaced",
            ),
            (
                quote!(#[event("shop.order.placed", version = 3)]),
                "shop.order.placed.v3.schema.json",
            ),
            (
                quote!(#[event("shop.order.placed", to = "a")]),
                "v1.toml, which has destination = \"shop-events\"",
            ),
            (
                quote!(#[event("shop.order.placed", aggregate = "a")]),
                "v1.toml, which has aggregate = \"order\"",
            ),
        ] {
            let told = derived(attribute);
            assert!(told.contains(said), "{said}: {told}");
        }
        let whole = quote!(#[event("shop.order.placed", version = 2, to = "shop-events", aggregate = "order",)]);
        for attribute in [whole, quote!(#[event("shop.order.placed")])] {
            assert!(derived(attribute).contains("Contract :: new"));
        }
    }
}
