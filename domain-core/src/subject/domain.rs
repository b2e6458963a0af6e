//! Set operations on domains.
//! A domain is the set of values that one dot-separated token of a NATS subject may take.
//!
//! Invariant: each set has one representation, so `==` compares sets. A rule that allows at most
//! 256 tokens is stored as those tokens, and a larger one with its tightest length bounds.

use std::collections::BTreeSet;
use std::fmt;
use std::ops::RangeInclusive;
use std::sync::Arc;

/// The longest token, in bytes.
const MAX_TOKEN_BYTES: usize = 128;
/// Sets up to this size are stored as an enumeration.
const MAX_ENUMERATED: u128 = 256;

/// Characters after the prefix. Each alphabet contains the ones before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Alphabet {
    /// `0-9 a-f`
    Hex,
    /// `a-z 0-9 _ -`
    Lower,
    /// `A-Z a-z 0-9 _ -`
    Ascii,
}

/// The constraint on the first character after the prefix.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum First {
    /// Any character of the alphabet, or none.
    Any,
    /// A letter is required.
    Letter,
}

/// A rule that tokens follow.
#[derive(Clone, Debug)]
pub struct Shape<'a> {
    /// The literal prefix of every token; may be empty.
    pub prefix: &'a str,
    /// The characters that are allowed after the prefix.
    pub alphabet: Alphabet,
    /// The constraint on the first of them.
    pub first: First,
    /// The length of the whole token, in bytes.
    pub length: RangeInclusive<usize>,
}

/// A nonempty finite set of tokens.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Domain(Set);

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
enum Set {
    /// Shared, because every pattern that uses a token type holds its domain.
    Values(Arc<BTreeSet<String>>),
    Rule(Rule),
}

/// A [`Shape`] with the tightest length bounds.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
struct Rule {
    prefix: String,
    alphabet: Alphabet,
    first: First,
    min: usize,
    max: usize,
}

/// Why a domain is invalid.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DomainError {
    /// No token follows the rule.
    #[error("no subject token can satisfy this rule")]
    Empty,
    /// A value or prefix is not a valid token.
    #[error("`{0}` is not a valid subject token; use 1 to 128 characters of A-Z a-z 0-9 _ -")]
    NoToken(String),
    /// A value is listed more than once.
    #[error("`{0}` is listed twice")]
    Repeated(String),
}

/// Whether `text` is 1 to 128 ASCII letters, digits, underscores and hyphens.
pub fn is_token(text: &str) -> bool {
    (1..=MAX_TOKEN_BYTES).contains(&text.len())
        && text.bytes().all(|byte| Alphabet::Ascii.has(byte))
}

impl Alphabet {
    fn has(self, byte: u8) -> bool {
        match self {
            Self::Hex => matches!(byte, b'0'..=b'9' | b'a'..=b'f'),
            Self::Lower => matches!(byte, b'0'..=b'9' | b'a'..=b'z' | b'_' | b'-'),
            Self::Ascii => byte.is_ascii_alphanumeric() || matches!(byte, b'_' | b'-'),
        }
    }

    /// Letters first, so that examples read well.
    fn characters(self, first: First) -> impl Iterator<Item = char> + Clone {
        let letters = ('a'..='z').chain('A'..='Z');
        let others = ('0'..='9').chain(['_', '-']).filter(move |_| first == First::Any);
        letters.chain(others).filter(move |character| self.has(*character as u8))
    }
}

impl Domain {
    /// The tokens that follow a rule.
    pub fn tokens(shape: &Shape<'_>) -> Result<Self, DomainError> {
        if !shape.prefix.is_empty() && !is_token(shape.prefix) {
            return Err(DomainError::NoToken(shape.prefix.to_owned()));
        }
        let least = *shape.length.start();
        let most = *shape.length.end();
        canonical(shape.prefix, shape.alphabet, shape.first, least, most).ok_or(DomainError::Empty)
    }

    /// Exactly these tokens.
    pub fn values<'a>(values: impl IntoIterator<Item = &'a str>) -> Result<Self, DomainError> {
        let mut set = BTreeSet::new();
        for value in values {
            if !is_token(value) {
                return Err(DomainError::NoToken(value.to_owned()));
            }
            if !set.insert(value.to_owned()) {
                return Err(DomainError::Repeated(value.to_owned()));
            }
        }
        Self::of(set).ok_or(DomainError::Empty)
    }

    fn of(set: BTreeSet<String>) -> Option<Self> {
        (!set.is_empty()).then_some(Self(Set::Values(Arc::new(set))))
    }

    /// Whether the domain contains the token.
    pub fn contains(&self, token: &str) -> bool {
        match &self.0 {
            Set::Values(values) => values.contains(token),
            Set::Rule(rule) => {
                let rest = token.strip_prefix(rule.prefix.as_str());
                (rule.min..=rule.max).contains(&token.len())
                    && rest.is_some_and(|rest| rule.allows_suffix(rest))
            }
        }
    }

    /// The tokens of both; `None` if there are none.
    pub fn intersection(&self, other: &Self) -> Option<Self> {
        match (&self.0, &other.0) {
            (Set::Values(values), _) => {
                Self::of(values.iter().filter(|value| other.contains(value)).cloned().collect())
            }
            (_, Set::Values(_)) => other.intersection(self),
            (Set::Rule(long), Set::Rule(short)) if long.prefix.len() > short.prefix.len() => {
                other.intersection(self)
            }
            (Set::Rule(short), Set::Rule(long)) => {
                let between = long.prefix.strip_prefix(short.prefix.as_str())?;
                // The shorter prefix's `first` constraint applies to the rest of the longer prefix
                // or, if the prefixes are equal, to the character after both.
                let first = if between.is_empty() {
                    short.first.max(long.first)
                } else if short.allows_suffix(between) {
                    long.first
                } else {
                    return None;
                };

                let alphabet = short.alphabet.min(long.alphabet);
                let min = short.min.max(long.min);
                let max = short.max.min(long.max);
                canonical(&long.prefix, alphabet, first, min, max)
            }
        }
    }

    /// Whether this domain is a subset of `other`.
    pub fn is_within(&self, other: &Self) -> bool {
        self.intersection(other).as_ref() == Some(self)
    }

    /// The one token, if there is only one.
    pub fn only(&self) -> Option<&str> {
        match &self.0 {
            Set::Values(values) if values.len() == 1 => values.first().map(String::as_str),
            _ => None,
        }
    }

    /// The listed values, unless the domain is kept by its rule.
    pub fn listed(&self) -> Option<&BTreeSet<String>> {
        match &self.0 {
            Set::Values(values) => Some(values),
            Set::Rule(_) => None,
        }
    }

    /// Bytes of the shortest token.
    pub fn shortest(&self) -> usize {
        match &self.0 {
            Set::Values(values) => values.iter().map(String::len).min().unwrap_or(0),
            Set::Rule(rule) => rule.min,
        }
    }

    /// Bytes of the longest token.
    pub fn longest(&self) -> usize {
        match &self.0 {
            Set::Values(values) => values.iter().map(String::len).max().unwrap_or(0),
            Set::Rule(rule) => rule.max,
        }
    }

    /// A short token of this domain.
    pub fn example(&self) -> String {
        self.candidates(0).next().unwrap_or_default()
    }

    /// A short token of this domain that is not in `other`.
    pub fn example_outside(&self, other: &Self) -> Option<String> {
        if self.is_within(other) {
            return None;
        }
        self.candidates(other.longest()).find(|token| !other.contains(token))
    }

    /// Candidate tokens outside another domain, whose longest token has `beyond` bytes. They vary
    /// the length, the first character after the prefix and the last character, and outnumber any
    /// enumerated domain.
    fn candidates(&self, beyond: usize) -> Box<dyn Iterator<Item = String> + '_> {
        let (prefix, alphabet, first, min, max) = match &self.0 {
            Set::Values(values) => return Box::new(values.iter().cloned()),
            Set::Rule(rule) => (&rule.prefix, rule.alphabet, rule.first, rule.min, rule.max),
        };
        let lengths: BTreeSet<usize> = [min, min + 1, beyond + 1, max]
            .into_iter()
            .filter(|length| (min..=max).contains(length))
            .collect();

        let texts = move |first| alphabet.characters(first).map(String::from);
        Box::new(lengths.into_iter().flat_map(move |length| {
            let none = || vec![String::new()];
            let (heads, lasts) = match length - prefix.len() {
                0 => (none(), none()),
                1 => (texts(first).collect(), none()),
                _ => (texts(first).collect(), texts(First::Any).collect()),
            };

            texts(First::Any).flat_map(move |filler| {
                let lasts = lasts.clone();
                heads.clone().into_iter().flat_map(move |head| {
                    let begin = format!("{prefix}{head}");
                    let filler = filler.clone();
                    lasts.clone().into_iter().map(move |last| {
                        let fill = length - begin.len() - last.len();
                        format!("{begin}{}{last}", filler.repeat(fill))
                    })
                })
            })
        }))
    }
}

impl Rule {
    /// Whether the characters of `rest` may follow the prefix.
    fn allows_suffix(&self, rest: &str) -> bool {
        rest.bytes().all(|byte| self.alphabet.has(byte))
            && (self.first == First::Any
                || rest.starts_with(|next: char| next.is_ascii_alphabetic()))
    }
}

/// The canonical form of a set; `None` if it is empty.
fn canonical(
    prefix: &str,
    alphabet: Alphabet,
    first: First,
    min: usize,
    max: usize,
) -> Option<Domain> {
    let shortest = prefix.len() + usize::from(first == First::Letter);
    let min = min.max(shortest).max(1);
    let max = max.min(MAX_TOKEN_BYTES);
    if min > max {
        return None;
    }

    let heads = alphabet.characters(first).count() as u128;
    let others = alphabet.characters(First::Any).count() as u128;
    let count = (min..=max)
        .map(|length| match length - prefix.len() {
            0 => 1,
            suffix => heads.saturating_mul(others.saturating_pow(suffix as u32 - 1)),
        })
        .fold(0_u128, u128::saturating_add);

    if count > MAX_ENUMERATED {
        return Some(Domain(Set::Rule(Rule {
            prefix: prefix.to_owned(),
            alphabet,
            first,
            min,
            max,
        })));
    }

    let mut values = BTreeSet::new();
    let mut grown = vec![prefix.to_owned()];
    for length in prefix.len()..=max {
        if length >= min {
            values.extend(grown.iter().cloned());
        }
        if length < max {
            let next = if length == prefix.len() { first } else { First::Any };
            grown = grown
                .iter()
                .flat_map(|begin| alphabet.characters(next).map(move |c| format!("{begin}{c}")))
                .collect();
        }
    }
    Domain::of(values)
}

impl fmt::Display for Domain {
    /// For example `a, b` or `2 to 20 of a-z 0-9 _ -, starting with a letter`.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.0 {
            Set::Values(values) => {
                let listed: Vec<_> = values.iter().take(5).map(String::as_str).collect();
                write!(f, "{}", listed.join(", "))?;
                let more = values.len() - listed.len();
                if more > 0 {
                    write!(f, " and {more} more")?;
                }
                Ok(())
            }
            Set::Rule(rule) => {
                let prefix = &rule.prefix;
                let min = rule.min;
                let max = rule.max;
                let characters = match rule.alphabet {
                    Alphabet::Hex => "0-9 a-f",
                    Alphabet::Lower => "a-z 0-9 _ -",
                    Alphabet::Ascii => "A-Z a-z 0-9 _ -",
                };
                write!(f, "{min} to {max} bytes of {characters}")?;

                if !prefix.is_empty() {
                    write!(f, " after `{prefix}`")?;
                }
                if rule.first == First::Letter {
                    write!(f, ", starting with a letter")?;
                }
                Ok(())
            }
        }
    }
}
