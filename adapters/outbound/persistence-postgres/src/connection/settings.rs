//! The server settings of one transaction.
//!
//! A pooler shares a session among its clients, so each transaction must set them again. One
//! `SELECT` does that for all, where `SET LOCAL` would need a statement for each.

use std::fmt::Display;

/// Settings that last until the transaction ends.
#[derive(Default)]
pub(crate) struct LocalSettings {
    calls: Vec<String>,
}

impl LocalSettings {
    /// Adds a setting. The value is not escaped, so it must not come from a user.
    pub(crate) fn with(mut self, name: &'static str, value: impl Display) -> Self {
        self.calls.push(format!("set_config('{name}', '{value}', true)"));
        self
    }

    pub(crate) fn with_all(self, settings: &[(&'static str, &'static str)]) -> Self {
        settings.iter().fold(self, |all, (name, value)| all.with(name, value))
    }

    /// The statement that applies them to the statements after it. It returns one row.
    pub(crate) fn statement(&self) -> String {
        format!("SELECT {}", self.calls.join(", "))
    }
}
