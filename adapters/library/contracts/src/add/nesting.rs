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

fn admit_at(tokens: TokenStream, depth: usize) -> Result<(), TooDeep> {
    // Open `<`, and prefixes such as `&`, `*const` and `fn() ->`.
    let mut angles = 0_usize;
    let mut prefixes = 0;

    let mut previous = ' ';
    for token in tokens {
        let level = depth + angles + prefixes;
        if level > MAXIMUM_DEPTH {
            return Err(TooDeep);
        }

        let (mark, ends_type) = match token {
            TokenTree::Group(group) => {
                admit_at(group.stream(), level + 1)?;
                (' ', group.delimiter() == Delimiter::Brace)
            }
            TokenTree::Punct(mark) => (mark.as_char(), mark.as_char() == ';'),
            // In `1 << 4` and `size < 10`, no `>` follows.
            TokenTree::Literal(_) => (' ', true),
            TokenTree::Ident(_) => (' ', false),
        };

        match mark {
            _ if ends_type => (angles, prefixes) = (0, 0),
            '<' => angles += 1,
            '>' if previous != '-' => angles = angles.saturating_sub(1),
            '&' | '*' | '-' => prefixes += 1,
            ',' if angles == 0 => prefixes = 0,
            _ => {}
        }
        previous = mark;
    }
    Ok(())
}
