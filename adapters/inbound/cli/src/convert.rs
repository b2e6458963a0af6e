//! `countersign config convert`: writes the files that replace a profile of *layout 1*, the first
//! prototype's format.

use crate::print_line;
use anyhow::{Context as _, ensure};
use std::fs;
use std::path::Path;

const PROFILE: &str = "countersign.toml";
const CONTRACTS: &str = "messaging/contracts";

/// A layout 1 profile in the current format.
#[derive(Debug, Default)]
pub struct ConvertedProfile {
    /// The text of the new configuration file. `None` if the outbox is embedded in an application,
    /// which needs no such file.
    pub profile: Option<String>,
    /// The name and text of each contract file.
    pub contracts: Vec<(String, String)>,
    /// Remarks and manual steps to print for the user.
    pub notes: Vec<String>,
}

impl ConvertedProfile {
    /// Writes the files into `folder`, creates the contracts' lock file, and prints the notes.
    ///
    /// # Errors
    /// A file exists with other content, in which case nothing is written, or a write fails.
    pub fn write(&self, folder: &Path) -> anyhow::Result<()> {
        let contracts = folder.join(CONTRACTS);
        let profile = self.profile.iter().map(|text| (folder.join(PROFILE), text));
        let files = self.contracts.iter().map(|(name, text)| (contracts.join(name), text));
        let files: Vec<_> = profile.chain(files).collect();

        // Check every file before writing any. An identical one is accepted, so that the command
        // can be repeated. `SCHEMA` only limits the size of what is read.
        for (file, text) in &files {
            let found = library_input::SCHEMA.read_to_string(file);
            ensure!(
                !file.exists() || found.is_ok_and(|found| found == **text),
                "{} already exists; nothing was written. Choose another directory with --to",
                file.display()
            );
        }

        fs::create_dir_all(&contracts)
            .with_context(|| format!("cannot create directory {}", contracts.display()))?;
        for (file, text) in files {
            fs::write(&file, text).with_context(|| format!("cannot write {}", file.display()))?;
            print_line(format_args!("wrote {}", file.display()))?;
        }

        print_line(contracts::command::lock(&contracts)?)?;
        self.notes.iter().try_for_each(print_line)?;
        if self.profile.is_some() {
            print_line(
                "Review the profile, then run `countersign migrate` with it to import the old tables.",
            )?;
        }
        Ok(())
    }
}
