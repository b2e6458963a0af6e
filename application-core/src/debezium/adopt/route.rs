//! Translates the Java regular expression and replacement with which Debezium's outbox event router
//! computes a topic, into arguments for PostgreSQL's `regexp_replace`.
//!
//! Invariant: a construct that the two engines read differently is rejected.

/// PostgreSQL's replacements can refer only to `\1` through `\9`.
const LAST_REFERABLE_GROUP: usize = 9;

/// A translated expression.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Pattern {
    pub(super) text: String,
    /// The name of each capturing group; empty if it has none.
    groups: Vec<String>,
}

/// A translated replacement.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Replacement {
    pub(super) text: String,
    /// The topic, if the replacement refers to no group.
    pub(super) constant: Option<String>,
}

/// Why an expression or a replacement cannot be translated.
#[derive(Debug, thiserror::Error)]
pub(super) enum PatternError {
    #[error("{0} not supported")]
    Unsupported(&'static str),
    #[error("it refers to a group that route.topic.regex does not have among its first nine")]
    UnknownGroup,
}

impl Pattern {
    /// Copies the expression, expanding `\d` and `\w` and removing the names of groups.
    ///
    /// # Errors
    /// The construct that cannot be translated.
    pub(super) fn translate(java: &str) -> Result<Self, PatternError> {
        let unsupported = |construct| Err(PatternError::Unsupported(construct));
        let mut text = String::new();
        let mut groups = Vec::new();
        let mut in_class = false;
        let mut after_quantifier = false;

        let mut rest = java;
        while let Some(next) = rest.chars().next() {
            rest = &rest[next.len_utf8()..];
            let follows_quantifier = std::mem::take(&mut after_quantifier);
            text.push(next);

            match next {
                '\\' => {
                    // Java's classes are ASCII only, and PostgreSQL's follow the locale.
                    let class = match rest.chars().next() {
                        Some('d') => "0-9",
                        Some('w') => "A-Za-z0-9_",
                        Some(sign) if sign.is_ascii_punctuation() => {
                            text.push(sign);
                            rest = &rest[1..];
                            continue;
                        }
                        _ => return unsupported(r"escapes other than \d, \w and punctuation are"),
                    };

                    rest = &rest[1..];
                    // The class replaces the backslash that was copied above.
                    text.pop();
                    text += &if in_class { class.to_owned() } else { format!("[{class}]") };
                }
                '[' if in_class => return unsupported("nested character classes are"),
                '&' if in_class && rest.starts_with('&') => {
                    return unsupported("class intersections are");
                }
                '[' | ']' => in_class = next == '[',
                _ if in_class => {}
                '(' => {
                    let named = rest
                        .strip_prefix("?<")
                        .and_then(|named| named.split_once('>'))
                        .filter(|(name, _)| name.chars().all(|c| c.is_ascii_alphanumeric()));

                    if let Some((name, after)) = named {
                        groups.push(name.to_owned());
                        rest = after;
                    } else if let Some(after) = rest.strip_prefix("?:") {
                        text += "?:";
                        rest = after;
                    } else if rest.starts_with('?') {
                        return unsupported("flags and lookaround are");
                    } else {
                        groups.push(String::new());
                    }
                }
                '?' | '+' if follows_quantifier => {
                    return unsupported("lazy and possessive quantifiers are");
                }
                '*' | '+' | '?' | '}' => after_quantifier = true,
                _ => {}
            }
        }
        Ok(Self { text, groups })
    }

    /// Turns `${name}` and `$1` into `\1`, and `$0` into `\&`. Java's escapes are dropped.
    ///
    /// # Errors
    /// A reference to a group that does not exist.
    pub(super) fn replacement(&self, java: &str) -> Result<Replacement, PatternError> {
        let mut text = String::new();
        let mut is_constant = true;
        let mut rest = java;
        while let Some((literal, reference)) = rest.split_once('$') {
            let named = reference.strip_prefix('{').and_then(|named| named.split_once('}'));
            let (number, after) = match named {
                Some((name, after)) => {
                    (self.groups.iter().position(|group| group == name).map(|at| at + 1), after)
                }
                None => {
                    let (digit, after) = reference.split_at_checked(1).unwrap_or_default();
                    (digit.parse().ok(), after)
                }
            };
            let number =
                number.filter(|number| *number <= self.groups.len().min(LAST_REFERABLE_GROUP));

            text += &literal.replace('\\', "");
            match number.ok_or(PatternError::UnknownGroup)? {
                0 => text += r"\&",
                number => text += &format!(r"\{number}"),
            }
            is_constant = false;
            rest = after;
        }

        text += &rest.replace('\\', "");
        let constant = is_constant.then(|| text.clone());
        Ok(Replacement { text, constant })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn translates_groups_classes_and_references() {
        let pattern = Pattern::translate(r"(?:v\d\.)?(\w+)[(\d]-(?<rest>.*)").unwrap();
        assert_eq!(pattern.text, r"(?:v[0-9]\.)?([A-Za-z0-9_]+)[(0-9]-(.*)");
        let replacement = pattern.replacement(r"a\.${rest}.$1.$0").unwrap();
        assert_eq!((replacement.text.as_str(), replacement.constant), (r"a.\2.\1.\&", None));
        assert_eq!(pattern.replacement("orders").unwrap().constant.as_deref(), Some("orders"));
        for missing in ["${other}", "$3", "a$"] {
            assert!(pattern.replacement(missing).is_err(), "{missing}");
        }
    }

    #[test]
    fn rejects_what_postgresql_reads_differently() {
        for java in [
            ".*?x",     // a lazy quantifier
            "a++",      // a possessive quantifier
            "(?i)a",    // a flag
            "(?<=a>)b", // a lookbehind that resembles a named group
            r"\p{L}",   // a Unicode class
            r"\b",      // a word boundary, which PostgreSQL reads as a backspace
            "[a[b]]",   // a nested class
            "[a&&b]",   // an intersection
            "\\",       // an incomplete escape
        ] {
            assert!(Pattern::translate(java).is_err(), "{java}");
        }
    }
}
