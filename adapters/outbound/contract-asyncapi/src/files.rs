//! Reads all files of a bundle into memory, once.
//!
//! Invariant: no file outside the directory is opened, no symbolic link is followed, and memory is
//! bounded by the limits here. Digests and documents come from the same bytes, so a concurrently
//! modified file cannot pass as the locked one.

use crate::code::{LOCK_PATH, READ_SYNTAX};
use crate::finding::Findings;
use domain_core::hashing::Sha256Digest;
use std::borrow::Cow;
use std::collections::BTreeMap;
use std::io::{self, Read as _};
use std::path::Path;

/// The size limit of one file.
pub(crate) const MAX_FILE_BYTES: u64 = 8 << 20;
/// The size limit of all files together.
const MAX_BYTES: u64 = 128 << 20;
const MAX_FILES: usize = 20_000;
const MAX_DEPTH: usize = 16;

/// The name of the lock, at the root.
pub(crate) const LOCK: &str = "bundle.lock.json";

/// File contents by path inside the bundle.
#[derive(Debug, Default)]
pub(crate) struct Files(pub(crate) BTreeMap<String, Vec<u8>>);

impl Files {
    /// Reads a directory. Violations of the limits are added to `sizes`, and unacceptable paths to
    /// `paths`. They are kept apart because different phases of the checks report them.
    pub(crate) fn open(
        folder: &Path,
        sizes: &mut Findings,
        paths: &mut Findings,
    ) -> io::Result<Self> {
        let mut files = Self::default();
        let mut bytes_left = MAX_BYTES;
        let mut paths_by_lowercase = BTreeMap::new();

        // The directories still to be read, relative to the bundle.
        let mut folders = vec![String::new()];
        while let Some(subfolder) = folders.pop() {
            for entry in std::fs::read_dir(folder.join(&subfolder))? {
                let entry = entry?;
                let name = entry.file_name();
                let name = name.to_string_lossy();
                let path = match subfolder.as_str() {
                    "" => name.clone().into_owned(),
                    subfolder => format!("{subfolder}/{name}"),
                };
                if let Err(reason) = plain(&path) {
                    paths.add(LOCK_PATH, (&path, ""), reason);
                    continue;
                }

                if let Some(twin) = paths_by_lowercase.insert(path.to_lowercase(), path.clone()) {
                    let reason =
                        format!("The path differs from `{twin}` only in case; rename one of them.");
                    paths.add(LOCK_PATH, (&path, ""), reason);
                }

                if paths_by_lowercase.len() > MAX_FILES || path.split('/').count() > MAX_DEPTH {
                    let reason = format!(
                        "The bundle exceeds {MAX_FILES} files or {MAX_DEPTH} directory levels; split it."
                    );
                    sizes.add(READ_SYNTAX, (&path, ""), reason);
                    return Ok(files);
                }

                // The entry's own type; symbolic links are not followed.
                let kind = entry.file_type()?;

                if kind.is_dir() {
                    folders.push(path);
                } else if kind.is_file() {
                    let bound = MAX_FILE_BYTES.min(bytes_left);
                    let mut bytes = Vec::new();
                    let file = std::fs::File::open(entry.path())?;
                    file.take(bound + 1).read_to_end(&mut bytes)?;

                    if bytes.len() as u64 > bound {
                        let reason = format!(
                            "The size limit is {} MiB per file and {} MiB per bundle; make the file smaller.",
                            MAX_FILE_BYTES >> 20,
                            MAX_BYTES >> 20
                        );
                        sizes.add(READ_SYNTAX, (&path, ""), reason);
                        continue;
                    }

                    bytes_left -= bytes.len() as u64;
                    files.0.insert(path, bytes);
                } else {
                    let reason = "The path is a symbolic link or a special file; replace it with a regular file.";
                    paths.add(LOCK_PATH, (&path, ""), reason);
                }
            }
        }
        Ok(files)
    }

    /// A file's text, if it exists and is text.
    pub(crate) fn text(&self, path: &str) -> Option<Cow<'_, str>> {
        library_input::decode(self.0.get(path)?).ok()
    }

    /// Hex SHA-256 of a file's bytes.
    pub(crate) fn sha256(&self, path: &str) -> Option<String> {
        self.0.get(path).map(|bytes| sha256(bytes))
    }
}

/// Lowercase hex SHA-256.
pub(crate) fn sha256(bytes: &[u8]) -> String {
    Sha256Digest::of(bytes).to_hex()
}

/// Checks that a path names the same file inside the bundle on every operating system.
pub(crate) fn plain(path: &str) -> Result<(), &'static str> {
    let allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"._-+@/".contains(&byte);
    if path.split('/').any(|part| matches!(part, "" | "." | "..")) {
        Err("The path must be relative to the bundle, without `..`, `.` or empty segments.")
    } else if !path.bytes().all(allowed) {
        Err("A path may contain only A-Z a-z 0-9 . _ - + @ and `/`; rename the file.")
    } else {
        Ok(())
    }
}
