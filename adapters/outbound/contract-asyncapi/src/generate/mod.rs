//! Code for the subjects, filters and interactions of a bundle.
//!
//! Invariant: equal contracts give equal bytes, and the code needs nothing but its language. The cases
//! that its tests run come from the algebra that proved the contracts, not from the templates.

mod cases;
mod module;
mod names;
mod rust;
mod typescript;

pub(crate) use names::check;

use crate::bundle::{Bundle, Options, Refused};
use module::Module;

/// What to generate.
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
    /// Generates code for all contracts, which are proved first.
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
        files.push(Generated {
            name: "cases.json".to_owned(),
            text: cases::json(&modules),
        });
        files.sort_by(|one, other| one.name.cmp(&other.name));
        Ok(files)
    }
}
