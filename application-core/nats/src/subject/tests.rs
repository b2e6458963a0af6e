//! Property tests that compare the set operations on NATS subjects with brute-force enumeration. A
//! few characters stand for each character class, which is enough to expose any difference between
//! two small token rules.
//!
//! A *domain* is the set of values that one token of a subject may take, given by a rule or a list.
//! A *pattern* is a sequence of domains and wildcards. Two sets *meet* if they share a member.

use super::*;
use proptest::prelude::*;
use std::sync::LazyLock;

/// Two characters of each class: hex letters, digits, other lowercase-alphabet characters, and
/// capitals.
const CHARACTERS: [&str; 8] = ["a", "b", "0", "1", "g", "_", "G", "H"];
const MAX_TOKEN_LENGTH: usize = 4;

/// Every token of 1 to `MAX_TOKEN_LENGTH` of the `CHARACTERS`.
static TOKENS: LazyLock<Vec<String>> = LazyLock::new(|| {
    let mut all = Vec::new();
    let mut grown = vec![String::new()];
    for _ in 0..MAX_TOKEN_LENGTH {
        grown = grown
            .iter()
            .flat_map(|begin| CHARACTERS.iter().map(move |next| format!("{begin}{next}")))
            .collect();
        all.extend(grown.iter().cloned());
    }
    all
});

/// A rule or a list, with a naive membership test as the oracle.
#[derive(Clone, Debug)]
enum Spec {
    Rule { prefix: String, alphabet: Alphabet, first: First, min: usize, max: usize },
    List(Vec<String>),
}

impl Spec {
    fn domain(&self) -> Option<Domain> {
        match self {
            Self::Rule { prefix, alphabet, first, min, max } => Domain::tokens(&Shape {
                prefix,
                alphabet: *alphabet,
                first: *first,
                length: *min..=*max,
            })
            .ok(),
            Self::List(values) => Domain::values(values.iter().map(String::as_str)).ok(),
        }
    }

    fn has(&self, token: &str) -> bool {
        match self {
            Self::List(values) => values.iter().any(|value| value == token),
            Self::Rule { prefix, alphabet, first, min, max } => {
                let Some(suffix) = token.strip_prefix(prefix.as_str()) else {
                    return false;
                };

                let allowed = match alphabet {
                    Alphabet::Hex => "0123456789abcdef",
                    Alphabet::Lower => "abcdefghijklmnopqrstuvwxyz0123456789_-",
                    Alphabet::Ascii => {
                        "ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789_-"
                    }
                };

                let starts_with_letter = suffix.chars().next().is_some_and(char::is_alphabetic);
                (*min..=*max).contains(&token.len())
                    && suffix.chars().all(|next| allowed.contains(next))
                    && (*first == First::Any || starts_with_letter)
            }
        }
    }
}

fn word(min_length: usize, max_length: usize) -> impl Strategy<Value = String> {
    prop::collection::vec(prop::sample::select(CHARACTERS.to_vec()), min_length..=max_length)
        .prop_map(|characters| characters.concat())
}

fn spec() -> impl Strategy<Value = Spec> {
    let alphabet = prop::sample::select(vec![Alphabet::Hex, Alphabet::Lower, Alphabet::Ascii]);
    let first = prop::sample::select(vec![First::Any, First::Letter]);
    let rule = (word(0, 2), alphabet, first, 1..=MAX_TOKEN_LENGTH, 1..=MAX_TOKEN_LENGTH).prop_map(
        |(prefix, alphabet, first, min, max)| Spec::Rule { prefix, alphabet, first, min, max },
    );
    let list = prop::collection::btree_set(word(1, 3), 1..6)
        .prop_map(|values| Spec::List(values.into_iter().collect()));
    prop_oneof![3 => rule, 1 => list]
}

fn count(spec: &Spec) -> usize {
    TOKENS.iter().filter(|token| spec.has(token)).count()
}

proptest! {
    #[test]
    fn domains_agree_with_enumeration(a in spec(), b in spec()) {
        prop_assert_eq!(a.domain().is_some(), count(&a) > 0);
        let (Some(left), Some(right)) = (a.domain(), b.domain()) else { return Ok(()) };
        let both = left.intersection(&right);
        prop_assert_eq!(&both, &right.intersection(&left));

        // Compute each relation by enumeration, and check membership on the way.
        let (mut within, mut equal, mut meet) = (true, true, false);
        for token in TOKENS.iter() {
            let (in_a, in_b) = (a.has(token), b.has(token));
            prop_assert_eq!(left.contains(token), in_a, "{}", token);
            prop_assert_eq!(both.as_ref().is_some_and(|both| both.contains(token)), in_a && in_b);
            within &= !in_a || in_b;
            equal &= in_a == in_b;
            meet |= in_a && in_b;
        }

        prop_assert_eq!(both.is_some(), meet);
        prop_assert_eq!(left.is_within(&right), within);
        prop_assert_eq!(left == right, equal);
        match left.example_outside(&right) {
            Some(token) => prop_assert!(!within && a.has(&token) && !b.has(&token), "{}", token),
            None => prop_assert!(within),
        }
        prop_assert!(a.has(&left.example()));
    }

    #[test]
    fn patterns_agree_with_enumeration(
        a in pattern(), b in pattern(), others in prop::collection::vec(subject(), 0..5)
    ) {
        let (left, right) = (parse(&a), parse(&b));
        let other_patterns: Vec<Pattern> = others.iter().map(|other| parse(other)).collect();

        // Compute each relation by enumeration. `covered` means that `others` match all of `a`.
        let (mut meet, mut within, mut covered) = (false, true, true);
        for subject in SUBJECTS.iter() {
            let (in_a, in_b) = (matches(&a, subject), matches(&b, subject));
            meet |= in_a && in_b;
            within &= !in_a || in_b;
            covered &= !in_a || others.iter().any(|other| matches(other, subject));
        }

        prop_assert_eq!(left.meets(&right), meet);
        prop_assert_eq!(left.is_within(&right), within);
        if let Some(example) = left.example_outside(&right) {
            prop_assert!(matches(&a, &example) && !matches(&b, &example), "{}", example);
        }

        let missed = left.missed_by(&others);
        prop_assert_eq!(missed.is_none(), covered, "{:?}", missed);
        if let Some(example) = missed {
            prop_assert!(matches(&a, &example), "{}", example);
            prop_assert!(!others.iter().any(|other| matches(other, &example)), "{}", example);
        }

        // The index finds the same patterns as comparing each one does.
        let mut index = Index::default();
        for (position, pattern) in other_patterns.iter().enumerate() {
            index.insert(pattern, position);
        }
        let mut found = index.meeting(&left);
        found.sort_unstable();
        let expected: Vec<usize> = (0..other_patterns.len()).filter(|at| other_patterns[*at].meets(&left)).collect();
        prop_assert_eq!(found, expected);
    }
}

/// Subjects of up to four tokens. `c` stands for every token of `{all}` that no pattern names, and
/// `d` for every token outside all domains.
static SUBJECTS: LazyLock<Vec<String>> = LazyLock::new(|| {
    let mut all: Vec<String> = Vec::new();
    let mut grown = vec![String::new()];
    for _ in 0..4 {
        grown = grown
            .iter()
            .flat_map(|begin| ["a", "b", "c", "d"].map(|next| format!("{begin}.{next}")))
            .collect();
        all.extend(grown.iter().map(|subject| subject[1..].to_owned()));
    }
    all
});

/// One to three of the `tokens`, sometimes followed by `>`.
fn dotted_patterns(tokens: &'static [&'static str]) -> impl Strategy<Value = String> {
    let tokens = prop::collection::vec(prop::sample::select(tokens), 1..=3);
    (tokens, prop::bool::weighted(0.3)).prop_map(|(tokens, rest)| {
        let end = if rest { ".>" } else { "" };
        tokens.join(".") + end
    })
}

/// `{few}` is a or b, `{all}` any token that the domains know.
fn pattern() -> impl Strategy<Value = String> {
    dotted_patterns(&["a", "b", "*", "{few}", "{all}"])
}

/// A subject as a stream lists it: with wildcards, but without placeholders.
fn subject() -> impl Strategy<Value = String> {
    prop_oneof![9 => dotted_patterns(&["a", "b", "*"]), 1 => Just(">".to_owned())]
}

fn parse(text: &str) -> Pattern {
    let domain = |name: &str| match name {
        "few" => Domain::values(["a", "b"]).ok(),
        _ => Domain::tokens(&Shape {
            prefix: "",
            alphabet: Alphabet::Ascii,
            first: First::Letter,
            length: 1..=9,
        })
        .ok(),
    };
    Pattern::parse(text, domain).unwrap()
}

/// The naive oracle for patterns. It treats `d` as a token outside every domain, and applies the
/// length limit that `parse` gives `{all}`.
fn matches(pattern: &str, subject: &str) -> bool {
    let subject: Vec<&str> = subject.split('.').collect();
    let pattern: Vec<&str> = pattern.split('.').collect();
    let long_enough = match pattern.last() {
        Some(&">") => subject.len() >= pattern.len(),
        _ => subject.len() == pattern.len(),
    };

    long_enough
        && pattern.iter().zip(&subject).all(|(wanted, token)| match *wanted {
            "*" | ">" => true,
            "{few}" => ["a", "b"].contains(token),
            "{all}" => *token != "d" && token.len() <= 9,
            literal => literal == *token,
        })
}

#[test]
fn rejects_invalid_patterns_with_a_reason() {
    let try_parse = |text: &str| Pattern::parse(text, |_| None).map_err(|error| error.to_string());
    for (text, reason) in [
        ("crew..ask", "`` is neither"),
        ("crew.>.ask", "`>` is neither"),
        ("crew.a{peer}", "`a{peer}` is neither"),
        ("crew.ä", "`ä` is neither"),
        ("crew.{peer}", "placeholder `{peer}` is not defined"),
        ("a.a.a.a.a.a.a.a.a.a.a.a.a.a.a.a.a", "17 tokens"),
    ] {
        let error = try_parse(text).unwrap_err();
        assert!(error.contains(reason), "{text}: {error}");
    }
}

/// Every position can be a literal, and each choice leaves the same remainder, which must be
/// examined only once.
#[test]
fn many_literal_positions_do_not_take_exponential_time() {
    let any = vec!["*"; MOST_TOKENS];
    let mut subjects = vec![any.join(".")];
    for position in 0..MOST_TOKENS {
        for literal in ["a", "b", "c", "d", "e", "f", "g", "h", "i"] {
            let mut subject = any.clone();
            subject[position] = literal;
            subjects.push(subject.join("."));
        }
    }

    let all = Pattern::parse(&any.join("."), |_| None).unwrap();
    assert_eq!(all.missed_by(&subjects), None);
}
