//! How a profile key is declared: a [`Key`] for the reader and the manual, and a [`TypedKey`] for
//! the code that uses it.
//!
//! Invariant: the `keys!` macro derives both from one row, so a value's Rust type always matches
//! its [`Kind`].

use super::value::{Kind, Value, delay};
use std::fmt;
use std::marker::PhantomData;
use toml::de::DeValue;

/// The declaration of a profile key.
#[derive(Debug)]
pub struct Key {
    /// The dotted name. `*` stands for a name that the profile chooses, such as a destination's.
    pub name: &'static str,
    /// The type and the bounds of its value.
    pub kind: Kind,
    /// The value if the profile omits the key.
    pub default: Default,
    /// The description in the manual.
    pub about: &'static str,
}

/// The value of a key that the profile omits.
#[derive(Debug, Clone, Copy)]
pub enum Default {
    /// Omitting the key is an error.
    Required,
    /// The key has no value.
    Nothing,
    /// This value, in every environment.
    Is(&'static str),
    /// A value that depends on the environment.
    By {
        /// In production.
        production: &'static str,
        /// In development.
        development: &'static str,
    },
}

/// Looks up a value of type `T`.
///
/// `ALWAYS_SET` holds if the key is required or has a default. `WILDCARD` holds while its name has
/// a `*`, which [`of`](Self::of) fills in.
#[derive(Debug, Clone, Copy)]
pub(crate) struct TypedKey<'a, T, const ALWAYS_SET: bool, const WILDCARD: bool = false> {
    /// The name as it was declared.
    pub(crate) name: &'static str,
    /// The replacement of `*`.
    entry: &'a str,
    value: PhantomData<T>,
}

/// A key that may have no value.
pub(crate) type OptionalKey<T> = TypedKey<'static, T, false>;

/// Extracts the Rust value from a [`Value`] of one kind.
pub(crate) trait ValueType: Copy {
    type Ref<'v>;

    fn extract(value: &Value) -> Option<Self::Ref<'_>>;
}

/// The [`ValueType`] of each [`Kind`], under the name of its variant.
pub(crate) mod types {
    use super::{Value, ValueType};
    use crate::config::secret;
    use std::net::SocketAddr;
    use std::time::Duration;

    macro_rules! value_type {
        ($name:ident: $type:ty, $variant:ident($value:ident) => $extract:expr) => {
            #[derive(Debug, Clone, Copy)]
            pub(crate) enum $name {}

            impl ValueType for $name {
                type Ref<'v> = $type;

                fn extract(value: &Value) -> Option<Self::Ref<'_>> {
                    match value {
                        Value::$variant($value) => $extract,
                        _ => None,
                    }
                }
            }
        };
    }

    value_type!(Name: &'v str, Text(text) => Some(text.as_str()));
    value_type!(Names: &'v [String], Texts(texts) => Some(texts.as_slice()));
    value_type!(Path: &'v std::path::Path, Path(path) => Some(path.as_path()));
    value_type!(Count: u64, Count(count) => Some(*count));
    value_type!(Span: Duration, Span(duration) => Some(*duration));
    value_type!(Address: SocketAddr, Text(text) => text.parse().ok());
    value_type!(Secret: &'v secret::Secret, Secret(secret) => Some(secret));
    pub(crate) type Word = Name;
    pub(crate) type Addresses = Names;
    pub(crate) type Contracts = Names;
}

/// Declares `KEYS`, and a [`TypedKey`] constant for each row that is not named `_`.
macro_rules! keys {
    ($($constant:tt = ($name:literal, Kind::$kind:ident $(($($bound:expr),+))?, $default:expr, $about:expr),)+) => {
        /// Every key of a profile, in the order of the manual.
        pub static KEYS: &[Key] = &[$(Key {
            name: $name,
            kind: Kind::$kind $(($($bound),+))?,
            default: $default,
            about: $about,
        }),+];

        $(pub(crate) const $constant: TypedKey<'static, types::$kind, { $default.is_always_set() }, { has_wildcard($name) }> =
            TypedKey::new($name);)+
    };
}
pub(super) use keys;

pub(super) const fn has_wildcard(name: &str) -> bool {
    let mut bytes = name.as_bytes();
    while let [first, rest @ ..] = bytes {
        if *first == b'*' {
            return true;
        }
        bytes = rest;
    }
    false
}

impl Default {
    pub(super) const fn is_always_set(self) -> bool {
        !matches!(self, Self::Nothing)
    }
}

impl<T, const ALWAYS_SET: bool, const WILDCARD: bool> TypedKey<'_, T, ALWAYS_SET, WILDCARD> {
    pub(super) const fn new(name: &'static str) -> Self {
        Self { name, entry: "", value: PhantomData }
    }

    /// The part of a setting's full name that `*` stands for, if the setting has this key.
    /// Empty if there is no `*`.
    pub(super) fn entry_in<'n>(&self, full_name: &'n str) -> Option<&'n str> {
        match self.name.split_once('*') {
            Some((table, key)) => full_name.strip_prefix(table)?.strip_suffix(key),
            None => (self.name == full_name).then_some(""),
        }
    }
}

impl<T, const ALWAYS_SET: bool> TypedKey<'_, T, ALWAYS_SET, true> {
    /// The key of one destination, subscription, role or group.
    pub(crate) fn of(self, entry: &str) -> TypedKey<'_, T, ALWAYS_SET> {
        TypedKey { name: self.name, entry, value: PhantomData }
    }
}

impl<T, const ALWAYS_SET: bool> TypedKey<'_, T, ALWAYS_SET> {
    pub(super) fn matches(&self, full_name: &str) -> bool {
        self.entry_in(full_name) == Some(self.entry)
    }
}

impl<T, const ALWAYS_SET: bool> fmt::Display for TypedKey<'_, T, ALWAYS_SET> {
    /// The full name.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.name.replacen('*', self.entry, 1))
    }
}

/// A retry schedule and a table of headers are both declared as [`Kind::Names`], and are recognized
/// here by name, because a new variant of that public enum would break programs that match on it.
/// A header is kept as `NAME:VALUE`.
impl Key {
    fn is_schedule(&self) -> bool {
        self.name.ends_with(".retry-schedule")
    }

    fn is_headers(&self) -> bool {
        self.name == "destinations.*.headers"
    }

    /// The bounds of a size in bytes.
    fn byte_bounds(&self) -> Option<(u64, u64)> {
        let is_size = ["bytes", "-memory", "-wal"].iter().any(|end| self.name.ends_with(end));
        match self.kind {
            Kind::Count(least, most) if is_size => Some((least, most)),
            _ => None,
        }
    }

    /// Converts a TOML value. The error describes the allowed values.
    pub(super) fn read(&self, value: &DeValue<'_>) -> Result<Value, String> {
        if self.is_headers() {
            let entries =
                value.as_table().ok_or_else(|| self.allowed())?.iter().map(|(name, value)| {
                    let name = name.get_ref();
                    let value = value.get_ref().as_str()?;
                    (!name.contains(':')).then(|| format!("{name}:{value}"))
                });
            return entries.collect::<Option<_>>().map(Value::Texts).ok_or_else(|| self.allowed());
        }

        // A start time may also be written as a TOML date-time, without quotes.
        if self.name == "subscriptions.*.start" {
            let time = value.as_datetime().map(ToString::to_string);
            if let Some(text) = time.as_deref().or(value.as_str()) {
                let text = inbound_messaging_kafka::Start::normalize(text);
                return self.kind.read(&DeValue::String(text.into()));
            }
        }

        let value = self.kind.read(value).map_err(|error| {
            if self.is_schedule() || self.byte_bounds().is_some() { self.allowed() } else { error }
        })?;
        match &value {
            Value::Texts(delays)
                if self.is_schedule() && delays.iter().any(|value| delay(value).is_none()) =>
            {
                Err(self.allowed())
            }
            _ => Ok(value),
        }
    }

    /// Describes the allowed values, to follow "must be".
    pub(super) fn allowed(&self) -> String {
        if self.is_schedule() {
            return "a non-empty list of durations from \"10ms\" to \"7d\"".to_owned();
        }
        if self.is_headers() {
            return "a table of strings; a name has no colon, and is quoted if it has a dot"
                .to_owned();
        }
        if let Some((least, most)) = self.byte_bounds() {
            return format!(
                "a number of bytes from {least} to {most}, without quotes or a unit (1 MiB is 1048576)"
            );
        }
        self.kind.allowed()
    }
}
