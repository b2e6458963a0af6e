//! Parses NATS subject patterns, tests them for overlap and containment, and finds a subject that
//! shows a difference. A domain is the set of values that a placeholder such as `{peer}` may take.
//!
//! Invariant: a pattern has 1 to 16 segments, and only the last can be `>`.

use super::domain::{Domain, is_token};
use std::collections::HashSet;
use std::fmt;

/// The longest address, in tokens.
pub const MOST_TOKENS: usize = 16;

/// One dot-separated part of a pattern.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Segment {
    /// A token of this domain; a literal is a domain of one value.
    Token(Domain),
    /// `*`: any one token, including characters that no domain allows.
    Any,
    /// `>`: one or more tokens of any kind.
    Rest,
}

/// A set of subjects.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Pattern(Vec<Segment>);

/// Why a pattern is invalid.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PatternError {
    /// A segment is not a literal token, a whole placeholder or a correctly placed wildcard.
    #[error(
        "`{0}` is neither a token of A-Z a-z 0-9 _ -, nor a whole {{placeholder}}, nor `*` or a last `>`"
    )]
    Segment(String),
    /// A placeholder has no domain.
    #[error("placeholder `{{{0}}}` is not defined; declare its allowed values")]
    Unknown(String),
    /// The pattern has too many tokens.
    #[error("the subject has {0} tokens; the maximum is {MOST_TOKENS}")]
    TooLong(usize),
}

impl Pattern {
    /// Reads an address or a filter such as `crew.{peer}.>`; `domain_of` knows the placeholders.
    pub fn parse(
        text: &str,
        domain_of: impl Fn(&str) -> Option<Domain>,
    ) -> Result<Self, PatternError> {
        let tokens: Vec<&str> = text.split('.').collect();
        if tokens.len() > MOST_TOKENS {
            return Err(PatternError::TooLong(tokens.len()));
        }

        let last = tokens.len() - 1;
        let segment = |(position, token): (usize, &&str)| match *token {
            "*" => Ok(Segment::Any),
            ">" if position == last => Ok(Segment::Rest),
            _ => match placeholder(token) {
                Some(name) => domain_of(name)
                    .map(Segment::Token)
                    .ok_or_else(|| PatternError::Unknown(name.to_owned())),
                None => Domain::values([*token])
                    .map(Segment::Token)
                    .map_err(|_| PatternError::Segment((*token).to_owned())),
            },
        };
        let segments = tokens.iter().enumerate().map(segment);
        Ok(Self(segments.collect::<Result<_, _>>()?))
    }

    /// The segments, in order.
    pub fn segments(&self) -> &[Segment] {
        &self.0
    }

    /// Whether any subject matches both patterns.
    pub fn meets(&self, other: &Self) -> bool {
        let mut ours = self.0.iter();
        let mut theirs = other.0.iter();
        loop {
            match (ours.next(), theirs.next()) {
                (None, None) => return true,
                (Some(Segment::Rest), Some(_)) | (Some(_), Some(Segment::Rest)) => return true,
                (Some(Segment::Token(a)), Some(Segment::Token(b)))
                    if a.intersection(b).is_none() =>
                {
                    return false;
                }
                (Some(_), Some(_)) => {}
                _ => return false,
            }
        }
    }

    /// Whether each subject of this pattern is one of `other`.
    pub fn is_within(&self, other: &Self) -> bool {
        self.example_outside(other).is_none()
    }

    /// A short subject of this pattern that is not one of `other`. It differs at the first segment
    /// that `other` does not cover, or in its length.
    pub fn example_outside(&self, other: &Self) -> Option<String> {
        let mut position = 0;
        loop {
            let outside = match (self.0.get(position), other.0.get(position)) {
                (None, None) | (Some(_), Some(Segment::Rest)) => return None,
                (Some(Segment::Rest), Some(_)) if position + 1 == other.0.len() => {
                    // One token more than the other has.
                    return Some(format!("{}.a", self.example_with(position, "a")));
                }
                // The shortest subject of this pattern is too short or too long for the other.
                (Some(Segment::Rest), Some(_)) | (None, _) | (_, None) => {
                    return Some(self.example());
                }
                (Some(Segment::Token(ours)), Some(Segment::Token(theirs))) => {
                    ours.example_outside(theirs)
                }
                (Some(Segment::Any), Some(Segment::Token(theirs))) => Some(token_outside(theirs)),
                (Some(_), Some(Segment::Any)) => None,
            };

            if let Some(token) = outside {
                return Some(self.example_with(position, &token));
            }
            position += 1;
        }
    }

    /// A short subject that matches this pattern but none of `subjects`, which may use the NATS
    /// wildcards `*` and `>`.
    pub fn missed_by<S: AsRef<str>>(&self, subjects: &[S]) -> Option<String> {
        let subjects: Vec<Vec<&str>> =
            subjects.iter().map(|subject| subject.as_ref().split('.').collect()).collect();
        let subjects: Vec<&[&str]> = subjects.iter().map(Vec::as_slice).collect();
        find_uncovered(&self.0, &subjects, &mut HashSet::new()).map(|tokens| tokens.join("."))
    }

    /// A short subject of this pattern.
    pub fn example(&self) -> String {
        self.0.iter().map(example_of).collect::<Vec<_>>().join(".")
    }

    /// A short subject of this pattern, with `token` in place of the one at `position`.
    fn example_with(&self, position: usize, token: &str) -> String {
        let tokens = self.0.iter().enumerate().map(|(at, segment)| {
            if at == position { token.to_owned() } else { example_of(segment) }
        });
        tokens.collect::<Vec<_>>().join(".")
    }
}

/// The name in `{name}`.
fn placeholder(token: &str) -> Option<&str> {
    let name = token.strip_prefix('{')?.strip_suffix('}')?;
    is_token(name).then_some(name)
}

fn example_of(segment: &Segment) -> String {
    match segment {
        Segment::Token(domain) => domain.example(),
        Segment::Any | Segment::Rest => "a".to_owned(),
    }
}

/// A token outside the domain, made by exceeding its maximum length.
fn token_outside(domain: &Domain) -> String {
    "a".repeat(domain.longest() + 1)
}

/// Memoizes the covered cases, as the number of remaining segments and the remaining subject
/// suffixes.
type Covered<'s> = HashSet<(usize, Vec<&'s [&'s str]>)>;

/// The tokens of a subject that matches `segments` but none of `subjects`. This adds memoization to
/// [`search_uncovered`], without which the search can take exponential time.
fn find_uncovered<'s>(
    segments: &[Segment],
    subjects: &[&'s [&'s str]],
    covered: &mut Covered<'s>,
) -> Option<Vec<String>> {
    let case = (segments.len(), subjects.to_vec());
    if covered.contains(&case) {
        return None;
    }
    let missed = search_uncovered(segments, subjects, covered);
    if missed.is_none() {
        covered.insert(case);
    }
    missed
}

/// One level of the search. Tries each first token that one of the `subjects` names, and one
/// representative of all other tokens.
fn search_uncovered<'s>(
    segments: &[Segment],
    subjects: &[&'s [&'s str]],
    covered: &mut Covered<'s>,
) -> Option<Vec<String>> {
    let Some((first, others)) = segments.split_first() else {
        let is_covered = subjects.iter().any(|subject| subject.is_empty());
        return (!is_covered).then(Vec::new);
    };
    if subjects.iter().any(|subject| subject.first() == Some(&">")) {
        return None;
    }
    if subjects.is_empty() {
        return Some(segments.iter().map(example_of).collect());
    }

    // Chooses `token` as the first token, and searches on among the subjects that match it.
    // `literal` repeats the token if a subject names it. With `None`, only `*` matches it.
    let mut descend = |token: &str, literal: Option<&str>| {
        let suffixes = suffixes_after(subjects, literal);

        // `>` is one token, or one token and `>` again.
        let longer = match first {
            Segment::Rest => find_uncovered(segments, &suffixes, covered),
            _ => None,
        };
        let rest = find_uncovered(others, &suffixes, covered).or(longer)?;
        Some([vec![token.to_owned()], rest].concat())
    };

    let named = named_first_tokens(first, subjects);
    let through_unnamed = unnamed_token(first, &named).and_then(|token| descend(&token, None));
    through_unnamed.or_else(|| named.iter().find_map(|token| descend(token, Some(token))))
}

/// The distinct literal tokens that start one of the `subjects` and that `segment` allows.
fn named_first_tokens<'s>(segment: &Segment, subjects: &[&'s [&'s str]]) -> Vec<&'s str> {
    let mut named: Vec<&str> = subjects
        .iter()
        .filter_map(|subject| subject.first().copied())
        .filter(|token| match segment {
            Segment::Token(domain) => domain.contains(token),
            Segment::Any | Segment::Rest => *token != "*",
        })
        .collect();
    named.sort_unstable();
    named.dedup();
    named
}

/// A token that `segment` allows and that is not among `named`.
fn unnamed_token(segment: &Segment, named: &[&str]) -> Option<String> {
    match segment {
        Segment::Token(domain) => match Domain::values(named.iter().copied()) {
            Ok(named) => domain.example_outside(&named),
            // `named` is empty.
            Err(_) => Some(domain.example()),
        },
        Segment::Any | Segment::Rest => {
            let longest = named.iter().map(|token| token.len()).max().unwrap_or(0);
            Some("a".repeat(longest + 1))
        }
    }
}

/// The distinct remainders of the `subjects` that start with `*` or with `literal`.
fn suffixes_after<'s>(subjects: &[&'s [&'s str]], literal: Option<&str>) -> Vec<&'s [&'s str]> {
    let mut suffixes: Vec<&[&str]> = subjects
        .iter()
        .filter_map(|subject| subject.split_first())
        .filter(|(first, _)| **first == "*" || Some(**first) == literal)
        .map(|(_, rest)| rest)
        .collect();
    suffixes.sort_unstable();
    suffixes.dedup();
    suffixes
}

impl fmt::Display for Pattern {
    /// Literals as they are, a domain of more tokens in braces.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (position, segment) in self.0.iter().enumerate() {
            if position > 0 {
                write!(f, ".")?;
            }

            match segment {
                Segment::Any => write!(f, "*")?,
                Segment::Rest => write!(f, ">")?,
                Segment::Token(domain) => match domain.only() {
                    Some(literal) => write!(f, "{literal}")?,
                    None => write!(f, "{{{domain}}}")?,
                },
            }
        }
        Ok(())
    }
}
