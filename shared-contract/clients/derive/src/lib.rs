//! `#[derive(Event)]`: a type that can be appended to the outbox, with its contract compiled in.
//!
//! Use it through the crate `countersign` or `countersign-append`.
#![forbid(unsafe_code)]
#![warn(missing_docs)]

mod attribute;
mod nearest;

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
/// The macro reads the contract from `messaging/contracts`, in the crate's directory or in a parent
/// of it. Compilation fails if the contract is missing, or if it has another destination or
/// aggregate type.
///
/// **The macro does not compare the type's fields with the schema.** A renamed field compiles, and
/// then every append is rejected. Catch that in a test, with
/// `countersign_testing::assert_matches_contract`.
#[proc_macro_derive(Event, attributes(event))]
pub fn event(input: proc_macro::TokenStream) -> proc_macro::TokenStream {
    derive(input, &quote!(::countersign))
}

/// Binds a type to its contract, with the same `#[event]` attribute as `countersign::Event`.
#[proc_macro_derive(PortEvent, attributes(event))]
pub fn port_event(input: proc_macro::TokenStream) -> proc_macro::TokenStream {
    derive(input, &quote!(::countersign_append))
}

/// `library` is the path of the crate through which the user's code reaches the trait.
fn derive(input: proc_macro::TokenStream, library: &TokenStream) -> proc_macro::TokenStream {
    let input = syn::parse_macro_input!(input as DeriveInput);
    // `Span::unwrap` converts to the compiler's span, which knows the source file.
    let source = input.ident.span().unwrap().file();

    // Implement the trait even after an error, so that the compiler reports it once instead of at
    // every append.
    let body = contract_body(&input, &source, library).unwrap_or_else(|error| {
        let error = error.into_compile_error();
        quote!(#error ::core::unreachable!())
    });

    let name = &input.ident;
    let (generics, arguments, bounds) = input.generics.split_for_impl();
    let implementation = quote! {
        impl #generics #library::Event for #name #arguments #bounds {
            fn contract() -> &'static #library::Contract {
                #body
            }
        }
    };
    implementation.into()
}

/// Generates the body of `Event::contract`, which embeds the contract's files.
fn contract_body(
    input: &DeriveInput,
    source: &str,
    library: &TokenStream,
) -> syn::Result<TokenStream> {
    let name = &input.ident;
    let declared = Declared::of(name, &input.attrs)?;
    let contract_error = |text: String| syn::Error::new(declared.contract.span(), text);
    let stem = declared.stem();
    let (schema, settings) = find_contract_files(&stem).ok_or_else(|| {
        let suggestion = nearest::suggestion(&declared.contract.value(), file_names());
        let suggestion = suggestion.map(|text| format!("{text}; correct the attribute, or "));
        let suggestion = suggestion.unwrap_or_default();
        contract_error(format!(
            "cannot find messaging/contracts/{stem}.schema.json and its .toml file; \
             {suggestion}generate both with\n \
             countersign contracts add {source} {name}"
        ))
    })?;
    // The schema is read only to report an unreadable file more clearly than `include_str!` does.
    read(&schema).map_err(contract_error)?;
    let text = read(&settings).map_err(contract_error)?;

    for (key, argument) in [("destination", &declared.to), ("aggregate", &declared.aggregate)] {
        if let (Some(argument), Some(in_file)) = (argument, setting_value(&text, key))
            && argument.value() != in_file
        {
            let text = format!(
                "does not match {stem}.toml, which has {key} = \"{in_file}\"; make them the same"
            );
            return Err(syn::Error::new(argument.span(), text));
        }
    }

    let contract = &declared.contract;
    let version = declared.version;
    let schema = path_literal(&schema);
    let settings = path_literal(&settings);
    Ok(quote! {
        // Including the file makes Cargo rebuild the crate when it changes.
        const _: &str = include_str!(#settings);
        static CONTRACT: #library::Contract =
            #library::Contract::new(#contract, #version, include_str!(#schema));
        &CONTRACT
    })
}

/// The text of a file that `include_str!` will embed, which accepts only UTF-8.
fn read(file: &Path) -> Result<String, String> {
    match std::fs::read_to_string(file) {
        Ok(text) => Ok(text.trim_start_matches('\u{feff}').to_owned()),
        Err(error) if error.kind() == std::io::ErrorKind::InvalidData => {
            Err(format!("{}: not valid UTF-8; save the file as UTF-8", file.display()))
        }
        Err(error) => Err(format!("{}: {error}", file.display())),
    }
}

/// Finds the contract's schema and `.toml` file, in the crate's directory or the nearest parent
/// that has both.
fn find_contract_files(stem: &str) -> Option<(PathBuf, PathBuf)> {
    folders()
        .into_iter()
        .map(|folder| {
            (folder.join(format!("{stem}.schema.json")), folder.join(format!("{stem}.toml")))
        })
        .find(|(schema, settings)| schema.is_file() && settings.is_file())
}

/// The directories that may hold contracts, nearest first.
fn folders() -> Vec<PathBuf> {
    let crate_folder = std::env::var_os("CARGO_MANIFEST_DIR").map(PathBuf::from);
    let parents = crate_folder.iter().flat_map(|folder| folder.ancestors());
    parents.map(|folder| folder.join("messaging/contracts")).collect()
}

fn file_names() -> impl Iterator<Item = String> {
    let entries = folders().into_iter().flat_map(std::fs::read_dir).flatten().flatten();
    entries.filter_map(|entry| entry.file_name().into_string().ok())
}

/// Reads a `key = "value"` line without a TOML parser. That is enough to detect a conflict with the
/// attribute; `countersign contracts check` validates the syntax.
fn setting_value<'t>(settings: &'t str, key: &str) -> Option<&'t str> {
    settings.lines().find_map(|line| {
        let (name, value) = line.split_once('=')?;
        let value = value.trim().strip_prefix('"')?;
        (name.trim() == key).then(|| value.split('"').next())?
    })
}

fn path_literal(path: &Path) -> LitStr {
    LitStr::new(&path.display().to_string(), proc_macro2::Span::call_site())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The macro's expansion or its error message.
    /// It uses the contracts in `shared-contract/messaging`.
    fn expand(attribute: TokenStream) -> String {
        let input = syn::parse2(quote!(#attribute struct OrderPlaced;)).expect("a type");
        let expanded = contract_body(&input, "src/events.rs", &quote!(::countersign));
        expanded.map_or_else(|error| error.to_string(), |tokens| tokens.to_string())
    }

    #[test]
    fn a_file_that_is_not_utf8_is_named_with_the_remedy() {
        let binary = std::env::current_exe().expect("the test's path");
        let expected = format!("{}: not valid UTF-8; save the file as UTF-8", binary.display());
        assert_eq!(read(&binary), Err(expected));
    }

    #[test]
    fn a_type_without_its_contract_does_not_compile() {
        for (attribute, expected) in [
            (quote!(), "add one such as #[event("),
            (quote!(#[event]), "expected attribute arguments"),
            (
                quote!(#[event("shop.order.placed", topic = "a")]),
                "expected `version`, `to` or `aggregate`",
            ),
            (quote!(#[event("shop.order.lost")]), "contracts add src/events.rs OrderPlaced"),
            (quote!(#[event("shop.ordr.placed")]), "directory is shop.order.placed; correct"),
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
            let message = expand(attribute);
            assert!(message.contains(expected), "{expected}: {message}");
        }

        let whole = quote!(#[event("shop.order.placed", version = 2, to = "shop-events", aggregate = "order",)]);
        for attribute in [whole, quote!(#[event("shop.order.placed")])] {
            assert!(expand(attribute).contains("Contract :: new"));
        }
    }
}
