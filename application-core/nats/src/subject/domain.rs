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
        let min = *shape.length.start();
        let max = *shape.length.end();
        canonical_domain(shape.prefix, shape.alphabet, shape.first, min, max)
            .ok_or(DomainError::Empty)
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
        Self::enumerated(set).ok_or(DomainError::Empty)
    }

    /// `None` if the set is empty.
    fn enumerated(set: BTreeSet<String>) -> Option<Self> {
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
            (Set::Values(values), _) => Self::enumerated(
                values.iter().filter(|value| other.contains(value)).cloned().collect(),
            ),
            (_, Set::Values(_)) => other.intersection(self),
            // Swap the operands, so that the next arm has the shorter prefix first.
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
                canonical_domain(&long.prefix, alphabet, first, min, max)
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

    /// The listed values, or `None` if the domain is stored as a rule.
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

    /// Tokens of this domain among which to look for one outside another domain, whose longest
    /// token has `other_longest` bytes. They vary the length, the first character after the prefix
    /// and the last character, and outnumber any enumerated domain.
    fn candidates(&self, other_longest: usize) -> Box<dyn Iterator<Item = String> + '_> {
        let rule = match &self.0 {
            Set::Values(values) => return Box::new(values.iter().cloned()),
            Set::Rule(rule) => rule,
        };
        let lengths: BTreeSet<usize> = [rule.min, rule.min + 1, other_longest + 1, rule.max]
            .into_iter()
            .filter(|length| (rule.min..=rule.max).contains(length))
            .collect();
        Box::new(lengths.into_iter().flat_map(move |length| rule.samples(length)))
    }
}

impl Rule {
    /// Tokens of one length, each made of the prefix, a head character, a repeated filler and a
    /// last character. Every combination appears, as far as the length has room for the parts.
    fn samples(&self, length: usize) -> impl Iterator<Item = String> {
        let prefix = &self.prefix;
        let alphabet = self.alphabet;
        let characters = move |first| alphabet.characters(first).map(String::from);
        let omitted = || vec![String::new()];
        let (heads, lasts) = match length - prefix.len() {
            0 => (omitted(), omitted()),
            1 => (characters(self.first).collect(), omitted()),
            _ => (characters(self.first).collect(), characters(First::Any).collect()),
        };

        characters(First::Any).flat_map(move |filler| {
            let lasts = lasts.clone();
            heads.clone().into_iter().flat_map(move |head| {
                let start = format!("{prefix}{head}");
                let filler = filler.clone();
                lasts.clone().into_iter().map(move |last| {
                    let repetitions = length - start.len() - last.len();
                    format!("{start}{}{last}", filler.repeat(repetitions))
                })
            })
        })
    }

    /// The number of tokens that follow the rule, saturating at `u128::MAX`.
    fn token_count(&self) -> u128 {
        let first_choices = self.alphabet.characters(self.first).count() as u128;
        let later_choices = self.alphabet.characters(First::Any).count() as u128;
        (self.min..=self.max)
            .map(|length| match length - self.prefix.len() {
                0 => 1,
                suffix => {
                    first_choices.saturating_mul(later_choices.saturating_pow(suffix as u32 - 1))
                }
            })
            .fold(0_u128, u128::saturating_add)
    }

    /// Every token that follows the rule, built by extending the prefix one character at a time.
    fn all_tokens(&self) -> BTreeSet<String> {
        let mut tokens = BTreeSet::new();
        let mut of_this_length = vec![self.prefix.clone()];
        for length in self.prefix.len()..=self.max {
            if length >= self.min {
                tokens.extend(of_this_length.iter().cloned());
            }
            if length < self.max {
                let constraint = if length == self.prefix.len() { self.first } else { First::Any };
                of_this_length = of_this_length
                    .iter()
                    .flat_map(|start| {
                        self.alphabet
                            .characters(constraint)
                            .map(move |next| format!("{start}{next}"))
                    })
                    .collect();
            }
        }
        tokens
    }

    /// Whether the characters of `rest` may follow the prefix.
    fn allows_suffix(&self, rest: &str) -> bool {
        rest.bytes().all(|byte| self.alphabet.has(byte))
            && (self.first == First::Any
                || rest.starts_with(|next: char| next.is_ascii_alphabetic()))
    }
}

/// The canonical form of a set; `None` if it is empty.
fn canonical_domain(
    prefix: &str,
    alphabet: Alphabet,
    first: First,
    min: usize,
    max: usize,
) -> Option<Domain> {
    let shortest = match first {
        First::Any => prefix.len(),
        First::Letter => prefix.len() + 1,
    };
    let min = min.max(shortest).max(1);
    let max = max.min(MAX_TOKEN_BYTES);
    if min > max {
        return None;
    }

    let rule = Rule { prefix: prefix.to_owned(), alphabet, first, min, max };
    if rule.token_count() > MAX_ENUMERATED {
        Some(Domain(Set::Rule(rule)))
    } else {
        Domain::enumerated(rule.all_tokens())
    }
}

impl fmt::Display for Domain {
    /// For example `a, b` or `2 to 20 bytes of a-z 0-9 _ -, starting with a letter`.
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
