//! Typed access to the parsed settings of a profile, and the collection of validation errors.
//!
//! Every declared key has a setting, which has a line only if the file sets it. `ALWAYS_SET` marks
//! a key that is required or has a default. A key such as `subscriptions.*.url` has a setting for
//! each name that `*` stands for.

use super::index::Settings;
use super::keys;
use super::read::{Problem, Setting};
use super::schema::{TypedKey, ValueType, types};
use super::secret::Secret;
use super::value::Value;
use std::fmt::Display;

/// The settings of one profile.
#[derive(Clone, Copy)]
pub(super) struct Values<'s>(pub(super) &'s dyn Settings);

/// Collects the violations of rules that involve several keys.
pub(super) struct Validation<'s> {
    pub(super) values: Values<'s>,
    pub(super) problems: Vec<Problem>,
}

impl<'s> Values<'s> {
    /// The value of a key, unless it is unset or invalid.
    pub(super) fn find<T: ValueType, const ALWAYS_SET: bool>(
        self,
        key: TypedKey<'_, T, ALWAYS_SET>,
    ) -> Option<T::Ref<'s>> {
        let setting = self.0.named(&key.to_string())?;
        T::extract(setting.value.as_ref()?)
    }

    /// The value of a key that is required or has a default.
    /// Validation uses [`find`](Self::find) instead.
    pub(super) fn get<T: ValueType>(self, key: TypedKey<'_, T, true>) -> T::Ref<'s> {
        self.find(key).unwrap_or_else(|| panic!("a valid profile has a value for {key}"))
    }

    /// The entries of a list, or none if it is unset or invalid.
    pub(super) fn list<const ALWAYS_SET: bool>(
        self,
        key: TypedKey<'_, types::Names, ALWAYS_SET>,
    ) -> &'s [String] {
        self.find(key).unwrap_or_default()
    }

    /// Each name that `*` stands for in the profile, with its value of the key.
    pub(super) fn each<T: ValueType, const ALWAYS_SET: bool>(
        self,
        key: TypedKey<'static, T, ALWAYS_SET, true>,
    ) -> impl Iterator<Item = (&'s str, T::Ref<'s>)> {
        self.0.all().iter().filter_map(move |setting| {
            Some((key.entry_in(&setting.name)?, T::extract(setting.value.as_ref()?)?))
        })
    }

    /// The name of every subscription, valid or not.
    pub(super) fn subscriptions(self) -> impl Iterator<Item = &'s str> {
        // Any key of a subscription would do, because each has a setting even if it is omitted.
        self.0.all().iter().filter_map(|setting| keys::SUBSCRIPTION_URL.entry_in(&setting.name))
    }

    /// Whether the file sets the key, even to an invalid value.
    pub(super) fn is_written<T, const ALWAYS_SET: bool>(
        self,
        key: TypedKey<'_, T, ALWAYS_SET>,
    ) -> bool {
        self.line(&key.to_string()).is_some()
    }

    /// The line that sets the key with this full name.
    pub(super) fn line(self, name: &str) -> Option<usize> {
        self.0.named(name)?.line
    }

    /// The settings that the file has in a table, with their keys within it.
    pub(super) fn written_in(self, table: &str) -> impl Iterator<Item = (&'s str, &'s Setting)> {
        let settings = self.0.starting_with(&format!("{table}."));
        let written = settings.into_iter().filter(|setting| setting.line.is_some());
        written.filter_map(move |setting| {
            Some((setting.name.strip_prefix(table)?.strip_prefix('.')?, setting))
        })
    }

    pub(super) fn is_production(self) -> bool {
        self.find(keys::ENVIRONMENT) == Some("production")
    }
}

impl<'s> Validation<'s> {
    pub(super) fn new(values: Values<'s>) -> Self {
        Self { values, problems: Vec::new() }
    }

    pub(super) fn is_production(&self) -> bool {
        self.values.is_production()
    }

    /// Records an error at the key's line.
    pub(super) fn reject(&mut self, key: impl Display, message: impl Display) {
        let key = key.to_string();
        self.problems.push(Problem {
            line: self.values.line(&key),
            key,
            what: message.to_string(),
        });
    }

    /// Rejects the missing key of a pair if the other one is set.
    pub(super) fn require_together(&mut self, [first, second]: [&str; 2], are_set: [bool; 2]) {
        let missing = match are_set {
            [false, true] => first,
            [true, false] => second,
            _ => return,
        };
        self.reject(missing, format!("missing; {first} and {second} must be set together"));
    }

    /// In production, rejects every secret that is written in the profile itself.
    pub(super) fn reject_literal_secrets(&mut self) {
        for setting in self.values.0.all() {
            if matches!(setting.value, Some(Value::Secret(Secret::Literal(_))))
                && self.is_production()
            {
                self.reject(
                    &setting.name,
                    "literal secrets are not allowed in production; \
                     use \"secret://file/PATH\" or \"secret://env/NAME\"",
                );
            }
        }
    }
}

/// Converts the value of a key whose upper bound fits 32 bits.
pub(super) fn narrow(count: u64) -> u32 {
    u32::try_from(count).expect("the key's upper bound fits 32 bits")
}
