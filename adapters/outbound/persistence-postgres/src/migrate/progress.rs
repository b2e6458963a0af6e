//! What a migration reports while it runs.

use std::fmt;

/// A committed change, or a long wait.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum MigrationProgress {
    /// A versioned migration was run. Version 1 begins a first installation.
    Applied { version: i64, name: &'static str },
    /// A versioned migration was only recorded, because its objects existed.
    Recorded { name: &'static str },
    /// The functions and privileges were replaced.
    InstalledDefinitions,
    /// A wait, a repair or a step of an import, which an operator should see.
    Notice(String),
}

impl fmt::Display for MigrationProgress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Applied { name, .. } => write!(f, "applied migration {name}"),
            Self::Recorded { name } => write!(f, "recorded existing migration {name}"),
            Self::InstalledDefinitions => f.write_str("installed functions and privileges"),
            Self::Notice(text) => f.write_str(text),
        }
    }
}
