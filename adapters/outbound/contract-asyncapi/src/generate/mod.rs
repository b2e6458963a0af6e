//! Generates code for a bundle: types that parse and print its subjects and filters, and constants
//! that describe its interactions.
//!
//! Invariant: the output is deterministic and has no dependencies. The expected results in
//! `cases.json` come from the code that checks the contracts' subjects, and not from the
//! generators, so they test the generated parsers independently.

mod cases;
mod module;
mod names;
mod rust;
mod typescript;

pub(crate) use names::check;

use crate::bundle::{Bundle, Options, Refused};
use module::Module;

/// The target language.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Language {
    /// A module folder, `mod.rs` and a file for each contract.
    Rust,
    /// An ES module for each contract.
    TypeScript,
}

/// A file to write below the output folder.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Generated {
    /// Its name.
    pub name: String,
    /// Its text.
    pub text: String,
}

impl Bundle {
    /// Checks the bundle, and generates code for all its contracts.
    pub fn generate(
        &self,
        language: Language,
        options: &Options<'_>,
    ) -> Result<Vec<Generated>, Refused> {
        let model = self.proved(options)?;
        let modules: Vec<Module<'_>> = model.contracts.iter().map(Module::of).collect();
        let mut files = match language {
            Language::Rust => rust::files(&modules),
            Language::TypeScript => typescript::files(&modules),
        };
        files.push(Generated { name: "cases.json".to_owned(), text: cases::json(&modules) });
        files.sort_by(|one, other| one.name.cmp(&other.name));
        Ok(files)
    }
}
