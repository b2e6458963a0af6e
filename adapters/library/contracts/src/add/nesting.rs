//! Limits the nesting of Rust source before it reaches the parser, which is recursive.

use crate::Findings;
use proc_macro2::{Delimiter, TokenStream, TokenTree};

/// The levels of brackets, type arguments and references in a file, and of types that contain each
/// other.
pub(super) const MAXIMUM_DEPTH: usize = 128;

/// The source exceeds [`MAXIMUM_DEPTH`].
pub(super) struct TooDeep;

impl From<TooDeep> for Findings {
    fn from(_: TooDeep) -> Self {
        format!(
            "the Rust source exceeds the limit of {MAXIMUM_DEPTH} levels of nested types and brackets; flatten the \
             event's types, or move them to a file of their own"
        )
        .into()
    }
}

/// Text that cannot be tokenized passes, because the parser reports it.
pub(super) fn admit(source: &str) -> Result<(), TooDeep> {
    source.parse().map_or(Ok(()), |tokens| admit_at(tokens, 0))
}

/// Checks the tokens inside `depth` levels. `level` adds the nesting of the type being scanned.
fn admit_at(tokens: TokenStream, depth: usize) -> Result<(), TooDeep> {
    let tokens = Vec::from_iter(tokens);
    let mut level = depth;
    // The level inside each `<` that is still open.
    let mut angles = Vec::new();

    for (index, token) in tokens.iter().enumerate() {
        if level > MAXIMUM_DEPTH {
            return Err(TooDeep);
        }
        if let TokenTree::Group(group) = token {
            admit_at(group.stream(), level + 1)?;
        }

        let before = &tokens[..index];
        if ends_every_type(before, token, tokens.get(index + 1)) {
            angles.clear();
            level = depth;
        }

        match (punctuation(before.last()), punctuation(Some(token))) {
            (_, '<') => {
                level += 1;
                angles.push(level);
            }
            // The arrow of a return type closes no `<`.
            ('-', '>') => {}
            (_, '>') => level = angles.pop().map_or(level, |inside| inside - 1),
            (_, ',') => level = angles.last().copied().unwrap_or(depth),
            // These prefixes nest too, as in `&&T`, `*const T`, `fn() -> T` and `!!flag`.
            (_, '&' | '*' | '-') | ('!', '!') => level += 1,
            _ => {}
        }
    }
    Ok(())
}

/// Whether a token cannot be part of a type, so that any open `<` was an operator.
fn ends_every_type(before: &[TokenTree], token: &TokenTree, next: Option<&TokenTree>) -> bool {
    // A constant can be a type's argument, as in `A<1, B>` and `A<{ N }>`.
    let is_argument = matches!(punctuation(next), ',' | '>');

    match (before, token) {
        // The ABI in `extern "C" fn()` is part of a type.
        ([.., TokenTree::Ident(word)], TokenTree::Literal(_)) if word == "extern" => false,
        // A literal after `<<` or `<=` is an operand.
        ([.., first, second], TokenTree::Literal(_))
            if punctuation(Some(first)) == '<'
                && matches!(punctuation(Some(second)), '<' | '=') =>
        {
            true
        }
        (_, TokenTree::Literal(_)) => !is_argument,
        (_, TokenTree::Group(group)) => {
            // A macro can be a type, as in `<m!{} as Trait>`.
            let is_macro = punctuation(before.last()) == '!'
                && matches!(next, Some(TokenTree::Ident(word)) if word == "as");
            group.delimiter() == Delimiter::Brace && !is_argument && !is_macro
        }
        _ => punctuation(Some(token)) == ';',
    }
}

/// A punctuation token's character, and otherwise a space.
fn punctuation(token: Option<&TokenTree>) -> char {
    match token {
        Some(TokenTree::Punct(punctuation)) => punctuation.as_char(),
        _ => ' ',
    }
}
