//! Parses and prints the values of a profile.
//!
//! Invariant: an error names the bounds and never repeats the value, which may be a secret.

use super::secret::Secret;
use domain_core::duration::{self, WithUnit};
use domain_core::identity::ContractId;
use std::fmt;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;
use toml::de::DeValue;

/// The size limit of each name in a list.
const MAX_LISTED_NAME_BYTES: usize = 200;

/// The type and the bounds of a key's value.
#[derive(Debug, Clone, Copy)]
pub enum Kind {
    /// One of a few words.
    Word(&'static [&'static str]),
    /// A name without white space or control characters, of this many bytes at most.
    Name(usize),
    /// A path; a relative one starts at the profile's directory.
    Path,
    /// A whole number within bounds.
    Count(u64, u64),
    /// A duration within bounds.
    Span(Duration, Duration),
    /// Addresses as `host:port` (at least one).
    Addresses,
    /// An IP address and port to listen on.
    Address,
    /// Names of contracts (at least one).
    Contracts,
    /// Names without white space (at least one).
    Names,
    /// A reference to a secret, or in development the secret itself.
    Secret,
}

/// A validated value.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Value {
    /// A word or a name.
    Text(String),
    /// A path as it was written.
    Path(PathBuf),
    /// A whole number.
    Count(u64),
    /// A duration.
    Span(Duration),
    /// Several texts.
    Texts(Vec<String>),
    /// A reference to a secret.
    Secret(Secret),
}

impl Kind {
    /// Reads a value of a profile.
    ///
    /// # Errors
    /// The [allowed](Self::allowed) values.
    pub(super) fn read(&self, value: &DeValue<'_>) -> Result<Value, String> {
        let is_valid = match self {
            Self::Addresses => is_address,
            Self::Contracts => |text: &str| ContractId::parse(text).is_ok(),
            _ => |text: &str| is_name(text, MAX_LISTED_NAME_BYTES),
        };

        match (self, value) {
            (Self::Addresses | Self::Contracts | Self::Names, DeValue::Array(entries))
                if !entries.is_empty() =>
            {
                let entry = |(index, entry): (_, &toml::Spanned<DeValue<'_>>)| match entry.get_ref()
                {
                    DeValue::String(text) if is_valid(text) => Ok(text.to_string()),
                    wrong => Err(self.allowed_instead_of(index, wrong)),
                };
                entries.iter().enumerate().map(entry).collect::<Result<_, _>>().map(Value::Texts)
            }
            (Self::Count(..), DeValue::Integer(number)) => self.accept(&number.to_string()),
            (Self::Count(..) | Self::Addresses | Self::Contracts | Self::Names, _) => {
                Err(self.allowed())
            }
            (Self::Word(_), DeValue::Boolean(flag)) => self.accept(&flag.to_string()),
            (_, DeValue::String(text)) => self.accept(text),
            _ => Err(self.allowed()),
        }
    }

    /// Describes the allowed lists, and the entry that is wrong. Only a contract's name is quoted,
    /// because an address may contain a password.
    fn allowed_instead_of(&self, index: usize, entry: &DeValue<'_>) -> String {
        match (self, entry) {
            (Self::Contracts, DeValue::String(name)) => format!(
                "a list of contract names, and {} is not one. A name has at most 96 bytes, in two \
                 or more words with dots between them. A word starts with a lower-case letter, and \
                 has only such letters, digits and hyphens, and no wildcards",
                quoted(name)
            ),
            _ => format!("{}, and entry {} is not one", self.allowed(), index + 1),
        }
    }

    /// Reads a single value's text.
    ///
    /// # Errors
    /// The [allowed](Self::allowed) values.
    pub(super) fn accept(&self, text: &str) -> Result<Value, String> {
        let accepted = match *self {
            Self::Word(words) => words.contains(&text).then(|| Value::Text(text.to_owned())),
            Self::Name(max) => is_name(text, max).then(|| Value::Text(text.to_owned())),
            Self::Path => (!text.is_empty()).then(|| Value::Path(text.into())),
            Self::Count(min, max) => {
                text.parse().ok().filter(|count| (min..=max).contains(count)).map(Value::Count)
            }
            Self::Span(min, max) => {
                duration::parse(text).filter(|span| (min..=max).contains(span)).map(Value::Span)
            }
            Self::Address => text.parse::<SocketAddr>().ok().map(|_| Value::Text(text.to_owned())),
            Self::Addresses | Self::Contracts | Self::Names => None,
            Self::Secret => return Secret::parse(text).map(Value::Secret),
        };
        accepted.ok_or_else(|| self.allowed())
    }

    /// Describes the allowed values.
    pub fn allowed(&self) -> String {
        match *self {
            Self::Word(words) => format!("one of \"{}\"", words.join("\", \"")),
            Self::Name(max) => format!("a string of 1 to {max} bytes without whitespace"),
            Self::Path => "a path".to_owned(),
            Self::Count(min, max) => format!("an integer from {min} to {max}"),
            Self::Span(min, max) => {
                format!("a duration from \"{}\" to \"{}\"", WithUnit(min), WithUnit(max))
            }
            Self::Addresses => {
                "a non-empty list of \"host:port\" strings, such as [\"kafka-1:9092\"]".to_owned()
            }
            Self::Address => {
                "an IP address and port, such as \"127.0.0.1:8085\" or \"[::1]:8085\"".to_owned()
            }
            Self::Contracts => {
                "a non-empty list of contract names, such as [\"shop.order.placed\"]".to_owned()
            }
            Self::Names => "a non-empty list of names without whitespace".to_owned(),
            Self::Secret => Secret::ALLOWED.to_owned(),
        }
    }
}

impl fmt::Display for Value {
    /// As TOML.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Text(text) => write!(f, "{}", quoted(&without_credentials(text))),
            Self::Path(path) => write!(f, "{}", quoted(&path.to_string_lossy())),
            Self::Count(count) => write!(f, "{count}"),
            Self::Span(span) => write!(f, "\"{}\"", WithUnit(*span)),
            Self::Texts(texts) => {
                let texts: Vec<_> = texts.iter().map(|text| quoted(text).to_string()).collect();
                write!(f, "[{}]", texts.join(", "))
            }
            Self::Secret(secret) => write!(f, "{}", quoted(&secret.to_string())),
        }
    }
}

/// Masks the `user:password` of a URL, even if the password has characters that should have been
/// escaped.
fn without_credentials(text: &str) -> String {
    let masked = text.split_once("://").and_then(|(scheme, rest)| {
        let (credentials, rest) = rest.rsplit_once('@')?;
        // In `https://host/a@b`, the `@` belongs to the path.
        let in_path =
            credentials.split_once('/').is_some_and(|(host, _)| !host.contains([':', '@']));
        (!in_path).then(|| format!("{scheme}://***@{rest}"))
    });
    masked.unwrap_or_else(|| text.to_owned())
}

/// Parses one delay of a retry schedule, which must be from 10 milliseconds to a week.
pub(super) fn delay(text: &str) -> Option<Duration> {
    duration::parse(text)
        .filter(|delay| (Duration::from_millis(10)..=Duration::from_hours(7 * 24)).contains(delay))
}

fn quoted(text: &str) -> toml::Value {
    toml::Value::String(text.to_owned())
}

fn is_name(text: &str, max: usize) -> bool {
    let plain = |character: char| !character.is_whitespace() && !character.is_control();
    (1..=max).contains(&text.len()) && text.chars().all(plain)
}

fn is_address(text: &str) -> bool {
    let Some((host, port)) = text.rsplit_once(':') else {
        return false;
    };
    let legal = |byte: u8| byte.is_ascii_alphanumeric() || b"-._[]:".contains(&byte);
    !host.is_empty() && host.bytes().all(legal) && port.parse::<u16>().is_ok_and(|port| port > 0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_have_a_host_and_a_port() {
        for good in ["kafka-1:9093", "127.0.0.1:1", "[::1]:9092"] {
            assert!(is_address(good), "{good}");
        }
        for bad in ["kafka", "kafka:", ":9092", "kafka:0", "kafka:65536", "kafka://a:1", "a b:1"] {
            assert!(!is_address(bad), "{bad}");
        }
    }
}
