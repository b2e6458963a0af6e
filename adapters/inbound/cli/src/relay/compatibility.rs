//! `countersign contracts check --require`: fails on an incompatible contract version.

use clap::{Args, ValueEnum};
use contracts::command::{Direction, EncodingRules, require_compatibility};
use std::path::Path;

#[derive(Debug, Clone, Copy, ValueEnum)]
enum Level {
    /// The new schema accepts every payload of the previous version, so updated consumers can read
    /// old events
    Backward,
    /// The previous schema accepts every payload of the new version, so old consumers can read new
    /// events
    Forward,
    /// Both
    Full,
}

/// The options of `contracts check`.
#[derive(Debug, Default, Args)]
pub struct RequiredCompatibility {
    /// Exit with 1 unless every version has this compatibility with the previous one
    #[arg(long, value_name = "COMPATIBILITY")]
    require: Option<Level>,
    /// With --require: a version whose breaking change is intended, such as shop.order.placed.v2;
    /// repeatable
    #[arg(long, value_name = "NAME.vN", requires = "require")]
    allow_breaking: Vec<String>,
}

impl RequiredCompatibility {
    /// Checks the contracts in `folder`, if a compatibility is required. Registry schemas are
    /// compared by `rules`.
    ///
    /// # Errors
    /// One line for each version and direction that is not compatible.
    pub fn enforce(&self, folder: &Path, rules: Option<EncodingRules>) -> anyhow::Result<()> {
        let directions: &[Direction] = match self.require {
            None => return Ok(()),
            Some(Level::Backward) => &[Direction::Backward],
            Some(Level::Forward) => &[Direction::Forward],
            Some(Level::Full) => &[Direction::Backward, Direction::Forward],
        };
        require_compatibility(folder, directions, &self.allow_breaking, rules)
            .map_err(super::contract::one_per_line)
    }
}
