//! The LOCK phase of `bundle check`: the files must match the lock file's digests and contain no
//! credentials.

use crate::bundle::Bundle;
use crate::code::{
    LOCK_CREDENTIAL, LOCK_DIGEST, LOCK_IDENTITY, LOCK_PATH, LOCK_PROFILE, LOCK_UNLISTED,
};
use crate::documents::is_application;
use crate::files::{LOCK, plain, sha256};
use crate::finding::Findings;
use crate::validate;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// The version of the lock file's format.
const VERSION: &str = "0.2.0-draft";
/// The characters of a NATS private key's seed, in Base32.
const NKEY_SEED_LENGTH: usize = 58;

#[derive(Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
struct Lock {
    version: String,
    entries: Vec<Entry>,
}

#[derive(Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
struct Entry {
    path: String,
    sha256: String,
}

/// The lock file's text for these digests, which cover every file except the lock itself.
pub(crate) fn text(files: &BTreeMap<String, String>) -> serde_json::Result<String> {
    let entries =
        files.iter().map(|(path, sha256)| Entry { path: path.clone(), sha256: sha256.clone() });
    let lock = Lock { version: VERSION.to_owned(), entries: entries.collect() };
    Ok(serde_json::to_string_pretty(&lock)? + "\n")
}

/// Compares the bundle with its lock file. It reports missing, modified and unlisted files,
/// outdated copies of Countersign's schemas, and a lock file whose digest is not `expected`.
pub(crate) fn check(bundle: &Bundle, expected: Option<&str>, findings: &mut Findings) {
    let Some(bytes) = bundle.files.0.get(LOCK) else {
        let reason = "The lock file is missing; create it with `countersign bundle lock`.";
        return findings.add(LOCK_DIGEST, (LOCK, ""), reason);
    };

    let actual = sha256(bytes);
    if expected.is_some_and(|expected| expected != actual) {
        let reason =
            format!("The lock file has sha256 {actual}, which differs from the expected digest.");
        findings.add(LOCK_DIGEST, (LOCK, ""), reason);
    }

    let lock = bundle.files.text(LOCK).and_then(|text| serde_json::from_str::<Lock>(&text).ok());
    let lock = match lock {
        Some(lock) if lock.version == VERSION => lock,
        _ => {
            let reason = format!(
                "The file is not a valid version {VERSION} lock file; run `countersign bundle lock`."
            );
            return findings.add(LOCK_DIGEST, (LOCK, ""), reason);
        }
    };

    let mut listed = BTreeSet::new();
    for (position, Entry { path, sha256 }) in lock.entries.iter().enumerate() {
        let at = (LOCK, format!("/entries/{position}"));
        if let Err(reason) = plain(path) {
            findings.add(LOCK_PATH, at, reason);
        } else if !listed.insert(path.as_str()) {
            findings.add(
                LOCK_PATH,
                at,
                format!("{path} is listed twice; run `countersign bundle lock`."),
            );
        } else if bundle.files.sha256(path).as_ref() != Some(sha256) {
            let reason = format!(
                "{path} is missing or was modified; restore it, or run `countersign bundle lock`."
            );
            findings.add(LOCK_DIGEST, at, reason);
        }
    }

    for path in bundle.files.0.keys() {
        if path != LOCK && !listed.contains(path.as_str()) {
            let reason = "The file is not listed in the lock file; remove it, or run `countersign bundle lock`.";
            findings.add(LOCK_UNLISTED, (path, ""), reason);
        }
    }

    // Locking copies Countersign's own JSON Schemas into the bundle.
    for (path, text) in validate::carried(bundle.profiles.values()) {
        if bundle.files.text(path).as_deref() != Some(text) {
            let reason = "The file differs from the one in this version of countersign; run `countersign bundle \
                lock`.";
            findings.add(LOCK_PROFILE, (path, ""), reason);
        }
    }
}

/// Checks for reused versions and for credentials. This also runs before a lock is written.
pub(crate) fn contents(bundle: &Bundle, previous: Option<&Bundle>, findings: &mut Findings) {
    let before = previous.map(identities).unwrap_or_default();
    let mut seen: BTreeMap<_, &str> = BTreeMap::new();
    for (file, identity) in bundle.applications() {
        let (id, version) = identity;
        if let Some(other) = seen.insert(identity, file) {
            let reason = format!(
                "{other} also declares {id} {version}; change the id or version of one of them."
            );
            findings.add(LOCK_IDENTITY, (file, "/info/version"), reason);
        }

        let previous_digest = before.get(&identity);
        if previous_digest.is_some_and(|sha256| Some(sha256) != bundle.files.sha256(file).as_ref())
        {
            let reason = format!(
                "{id} {version} has changed since the previous bundle; increase its version."
            );
            findings.add(LOCK_IDENTITY, (file, "/info/version"), reason);
        }
    }

    for (path, bytes) in &bundle.files.0 {
        // A binary file, such as a key store, can contain a credential too.
        let text = bundle.files.text(path).unwrap_or_else(|| String::from_utf8_lossy(bytes));
        if let Some(what) = credential(&text) {
            // Report no position, because tools may quote the line and so the secret.
            let reason = format!("The file contains {what}; remove the secret and rotate it.");
            findings.add(LOCK_CREDENTIAL, (path, ""), reason);
        }
    }
}

/// The digest of each application's file, by its id and version.
fn identities(bundle: &Bundle) -> BTreeMap<(&str, &str), String> {
    let applications = bundle.applications();
    applications
        .filter_map(|(file, identity)| Some((identity, bundle.files.sha256(file)?)))
        .collect()
}

impl Bundle {
    /// Each application's file, id and version.
    fn applications(&self) -> impl Iterator<Item = (&str, (&str, &str))> {
        let applications = self.documents.0.iter().filter(|(path, _)| is_application(path));
        applications.filter_map(|(path, document)| {
            let text = |pointer| document.pointer(pointer)?.as_str();
            Some((path.as_str(), (text("/id")?, text("/info/version")?)))
        })
    }
}

/// Detects text that looks like a credential. A false positive costs less than a leak.
fn credential(text: &str) -> Option<&'static str> {
    if text.contains("PRIVATE KEY-----") {
        return Some("a private key");
    }

    let is_nkey_seed = |word: &str| {
        word.len() == NKEY_SEED_LENGTH
            && word.starts_with('S')
            && word.bytes().all(|byte| matches!(byte, b'A'..=b'Z' | b'2'..=b'7'))
    };

    let mut words = text.split(|next: char| !next.is_ascii_alphanumeric());
    if text.contains("BEGIN NATS USER JWT") || words.any(is_nkey_seed) {
        return Some("NATS credentials");
    }

    let has_url_password = text.split("://").skip(1).any(|rest| {
        let end = rest.find(|next: char| next.is_whitespace() || "/?#\"'<>".contains(next));
        let authority = &rest[..end.unwrap_or(rest.len())];
        let user = authority.rsplit_once('@').map(|(user, _)| user);
        // `{password}` is a variable.
        user.and_then(|user| user.split_once(':'))
            .is_some_and(|(_, password)| !password.is_empty() && !password.starts_with('{'))
    });
    has_url_password.then_some("a URL with a password")
}
