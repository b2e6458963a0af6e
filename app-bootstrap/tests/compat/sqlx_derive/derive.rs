//! `#[derive(FromRow)]` as far as releases 0.1.2 to 0.1.4 use it: named columns, the lifetime `'r`
//! and `#[sqlx(flatten)]`.
//!
//! The compatibility suite compiles old releases against the test build's sqlx, which has no
//! macros. `Libraries::with_sqlx_derive` supplies this substitute.

extern crate proc_macro;

use proc_macro::{Spacing, TokenStream, TokenTree};

#[proc_macro_derive(FromRow, attributes(sqlx))]
pub fn derive(input: TokenStream) -> TokenStream {
    let tokens = input.into_iter();
    let tokens = tokens.skip_while(|token| token.to_string() != "struct");
    let mut name: Vec<_> = tokens.skip(1).collect();
    let Some(TokenTree::Group(body)) = name.pop() else {
        panic!("a row needs named fields");
    };

    let (name, body) = (TokenStream::from_iter(name), Vec::from_iter(body.stream()));
    let (mut fields, mut is_flattened) = (String::new(), false);

    for pair in body.windows(2) {
        match pair {
            [TokenTree::Group(attribute), _] => {
                is_flattened |= attribute.to_string() == "[sqlx(flatten)]";
            }
            [TokenTree::Ident(field), TokenTree::Punct(colon)]
                if *colon == ':' && colon.spacing() == Spacing::Alone =>
            {
                fields += &if std::mem::take(&mut is_flattened) {
                    format!("{field}: sqlx::FromRow::from_row(row)?,")
                } else {
                    format!("{field}: sqlx::Row::try_get(row, \"{field}\")?,")
                };
            }
            _ => {}
        }
    }

    let implementation = format!(
        "impl<'r> sqlx::FromRow<'r, sqlx::postgres::PgRow> for {name} {{
             fn from_row(row: &'r sqlx::postgres::PgRow) -> sqlx::Result<Self> {{ Ok(Self {{ {fields} }}) }}
         }}"
    );
    implementation.parse().unwrap()
}
