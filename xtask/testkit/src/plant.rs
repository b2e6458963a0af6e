//! Editable copies of `examples/plant`, a *bundle*: a directory of AsyncAPI contracts for NATS
//! applications, with a lock file of their hashes.
//!
//! Invariant: an edit that changes nothing fails the test, so that a typo cannot make a fixture
//! pass.

use domain_core::hashing::Sha256Digest;
use outbound_contract_asyncapi::{Bundle, Finding, Options, Proof, Refused};
use std::path::{Path, PathBuf};

/// An application that has no part in the example.
const WATCHER: &str = "asyncapi: 3.1.0
id: urn:example:watcher
info: {title: Watcher, version: 1.0.0}
channels:
  seen: {address: halls.seen, messages: {seen: {payload: {type: string}}}}
operations:
  onSeen: {action: receive, channel: {$ref: '#/channels/seen'}}
x-nats-contract:
  version: 0.2.0-draft
  deployment: {binding: plant, minimumServerVersion: 2.11.0}
  channels:
    seen: {parameters: {}}
  operations:
    onSeen: {subscribe: {api: core}}
";

/// A section `workflows`, to put in place of the heading `pipelines`, which it repeats.
const WORKFLOW: &str = "  workflows:
    shifts: {artifact: {path: shifts.yaml, sha256: '0000000000000000000000000000000000000000000000000000000000000001'}, adapter: runner, inputSchema: '#/components/schemas/Site', outputSchema: '#/components/schemas/Verdict'}
  pipelines:";

const DIGEST_LENGTH: usize = 64;

/// A temporary copy of `examples/plant`.
pub struct Plant {
    _home: tempfile::TempDir,
    folder: PathBuf,
}

impl Plant {
    pub fn new() -> Self {
        let home = tempfile::tempdir().unwrap();
        let plant = Self { folder: home.path().join("plant"), _home: home };
        copy(&crate::root().join("examples/plant"), plant.folder());
        plant
    }

    pub fn folder(&self) -> &Path {
        &self.folder
    }

    /// A file of the bundle. `P`, `W`, `C` and `S` abbreviate the planner, worker, crew and streams
    /// files.
    pub fn path(&self, name: &str) -> PathBuf {
        self.folder().join(match name {
            "P" => "planner/asyncapi/asyncapi.yaml",
            "W" => "worker/asyncapi/asyncapi.yaml",
            "C" => "shared/crew.yaml",
            "S" => "shared/streams.json",
            other => other,
        })
    }

    /// Applies one edit to a file, which is named as for [`Self::path`]:
    ///
    /// - `[file, text]` writes the file.
    /// - `[file, "->", target]` creates a symlink.
    /// - `[file, old, new]` replaces the first occurrence of `old`.
    ///
    /// As `text` or `new`, the words `WATCHER` and `WORKFLOW` stand for those constants.
    pub fn edit(&self, edit: &[&str]) {
        let path = self.path(edit[0]);
        let expand = |text: &str| match text {
            "WATCHER" => WATCHER.to_owned(),
            "WORKFLOW" => WORKFLOW.to_owned(),
            text => text.to_owned(),
        };

        match edit {
            [_, text] => {
                std::fs::create_dir_all(path.parent().unwrap()).unwrap();
                crate::replace_file(path, expand(text));
            }
            [_, "->", target] => std::os::unix::fs::symlink(target, path).unwrap(),
            [_, old, new] => {
                let text = std::fs::read_to_string(&path).unwrap();
                assert!(text.contains(old), "{}: no {old}", path.display());
                crate::replace_file(path, text.replacen(old, &expand(new), 1));
            }
            other => panic!("{other:?} is no edit"),
        }
    }

    /// Updates the digests with which the applications' documents pin other files. A digest that is
    /// all zeros stays, so that a test can have a wrong one.
    pub fn sign(&self) {
        for name in ["W", "P", "watcher/asyncapi/asyncapi.yaml"] {
            let Ok(mut text) = std::fs::read_to_string(self.path(name)) else {
                continue;
            };

            // A pin has the form `path: FILE, sha256: 'DIGEST'`.
            let (path_key, digest_key) = ("path: ", ", sha256: '");
            let path_ends: Vec<usize> = text.match_indices(digest_key).map(|(at, _)| at).collect();
            for path_end in path_ends {
                let path_start = text[..path_end].rfind(path_key).unwrap() + path_key.len();
                let Ok(bytes) = std::fs::read(self.folder().join(&text[path_start..path_end]))
                else {
                    continue;
                };

                let digest_start = path_end + digest_key.len();
                let digest = digest_start..digest_start + DIGEST_LENGTH;
                if text[digest.clone()].bytes().any(|digit| digit != b'0') {
                    text.replace_range(digest, &sha256(&bytes));
                }
            }
            crate::replace_file(self.path(name), text);
        }
    }

    /// Writes the lock file through the product, or returns the problems that prevent it.
    pub fn lock(&self) -> Result<(), Vec<Finding>> {
        let locked = Bundle::read(self.folder()).and_then(|bundle| bundle.lock(None));
        locked.map(|_| ()).map_err(findings)
    }

    /// Runs the product's check of the bundle, and returns its result or the problems found.
    pub fn check(&self, options: &Options<'_>) -> Result<Proof, Vec<Finding>> {
        let bundle = Bundle::read(self.folder()).map_err(findings)?;
        bundle.check(options).map_err(findings)
    }

    /// Writes a lock file that lists every file, without validating any.
    pub fn relock(&self) {
        let mut files = Vec::new();
        list(self.folder(), "", &mut files);
        files.retain(|path| path != "bundle.lock.json");
        files.sort();

        let entries: Vec<_> = files
            .iter()
            .map(|path| {
                let digest = sha256(&std::fs::read(self.folder().join(path)).unwrap());
                serde_json::json!({"path": path, "sha256": digest})
            })
            .collect();
        let lock = serde_json::json!({"version": "0.2.0-draft", "entries": entries});
        crate::replace_file(self.path("bundle.lock.json"), lock.to_string());
    }
}

pub fn findings(refused: Refused) -> Vec<Finding> {
    match refused {
        Refused::Findings(findings) => findings,
        Refused::Folder(path, error) => panic!("{}: {error}", path.display()),
    }
}

fn sha256(bytes: &[u8]) -> String {
    Sha256Digest::of(bytes).to_hex()
}

fn copy(from: &Path, to: &Path) {
    std::fs::create_dir_all(to).unwrap();
    for entry in std::fs::read_dir(from).unwrap() {
        let entry = entry.unwrap();
        let target = to.join(entry.file_name());
        if entry.file_type().unwrap().is_dir() {
            copy(&entry.path(), &target);
        } else {
            std::fs::copy(entry.path(), target).unwrap();
        }
    }
}

/// Adds the files below the subfolder `inside` to `files`, with paths relative to `folder`.
fn list(folder: &Path, inside: &str, files: &mut Vec<String>) {
    for entry in std::fs::read_dir(folder.join(inside)).unwrap() {
        let entry = entry.unwrap();
        let name = entry.file_name().into_string().unwrap();
        let path = if inside.is_empty() { name } else { format!("{inside}/{name}") };
        if entry.file_type().unwrap().is_dir() {
            list(folder, &path, files);
        } else {
            files.push(path);
        }
    }
}
