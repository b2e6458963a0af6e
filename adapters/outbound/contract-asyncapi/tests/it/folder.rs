//! A temporary bundle of the documents in `tests/documents`.

use crate::plant::findings;
use outbound_contract_asyncapi::{Bundle, Finding, Options, init, update_imports};
use std::path::Path;

pub(crate) const TILL: &str = "till/asyncapi.yaml";
pub(crate) const PRICING: &str = "pricing/asyncapi.yaml";

/// `[file, old, new]` replaces the first occurrence of `old` in a file.
pub(crate) type Edit<'a> = [&'a str; 3];

pub(crate) struct Folder(tempfile::TempDir);

impl Folder {
    pub(crate) fn empty() -> Self {
        Self(tempfile::tempdir().unwrap())
    }

    /// The contracts of a shop, in which a till requests prices from a pricing service. They are
    /// edited and then locked.
    pub(crate) fn store(edits: &[Edit<'_>]) -> Self {
        let folder = Self::empty();
        folder.write(TILL, include_str!("../documents/till.yaml"));
        folder.write(PRICING, include_str!("../documents/pricing.yaml"));
        edits.iter().for_each(|edit| folder.edit(*edit));
        folder.lock();
        folder
    }

    pub(crate) fn path(&self) -> &Path {
        self.0.path()
    }

    pub(crate) fn read(&self, file: &str) -> String {
        std::fs::read_to_string(self.path().join(file)).unwrap()
    }

    pub(crate) fn write(&self, file: &str, text: &str) {
        let path = self.path().join(file);
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        std::fs::write(path, text).unwrap();
    }

    pub(crate) fn edit(&self, [file, old, new]: Edit<'_>) {
        let text = self.read(file);
        assert!(text.contains(old), "{file}: no {old}");
        self.write(file, &text.replacen(old, new, 1));
    }

    pub(crate) fn bundle(&self) -> Bundle {
        Bundle::read(self.path()).unwrap()
    }

    /// Updates the digests in the contracts' imports, and writes the lock file.
    pub(crate) fn lock(&self) {
        update_imports(self.path()).unwrap();
        self.bundle().lock(None).unwrap();
    }

    /// The findings of `bundle check` as it prints them; empty if it passes.
    pub(crate) fn check(&self) -> String {
        let checked =
            Bundle::read(self.path()).and_then(|bundle| bundle.check(&Options::default()));
        printed(&checked.err().map(findings).unwrap_or_default())
    }

    /// The findings of `bundle init`, which extends, locks and checks.
    pub(crate) fn init(&self) -> String {
        if let Err(refused) = init(self.path()) {
            return printed(&findings(refused));
        }

        self.lock();
        self.check()
    }
}

fn printed(findings: &[Finding]) -> String {
    findings.iter().map(|finding| format!("{finding}\n")).collect()
}
