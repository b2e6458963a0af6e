//! Validates an application's AsyncAPI document, and reads its profile: the `x-nats-contract`
//! extension, which says how the application uses NATS.

use crate::code::{READ_ASYNCAPI, READ_PROFILE};
use crate::finding::Findings;
use crate::profile::Profile;
use crate::{strict, validate};
use serde::Deserialize as _;
use serde_json::Value;

/// Objects of the document whose members are valid or invalid independently of each other, so that
/// those of a large document can be validated one at a time.
const ASYNCAPI_MAPS: [&str; 7] = [
    "/servers",
    "/channels",
    "/operations",
    "/components/schemas",
    "/components/messages",
    "/components/channels",
    "/components/operations",
];
/// The same for the profile.
const PROFILE_MAPS: [&str; 7] = [
    "/tokenTypes",
    "/channels",
    "/operations",
    "/streams",
    "/consumers",
    "/interactions",
    "/pipelines",
];

/// The oldest nats-server version with the guarantees that the profile relies on.
const OLDEST_SERVER: [u32; 3] = [2, 11, 0];

/// Validates the document at `path` against AsyncAPI's schema, and then returns its profile.
/// Returns `None` if either is invalid; `findings` then says why.
pub(crate) fn read(document: &Value, path: &str, findings: &mut Findings) -> Option<Profile> {
    let errors = validate::errors_by_member(&validate::ASYNCAPI, document, &ASYNCAPI_MAPS);
    for (pointer, reason) in &errors {
        findings.add(READ_ASYNCAPI, (path, pointer), reason);
    }
    if !errors.is_empty() {
        return None;
    }

    if document.get("id").is_none() {
        let reason = "The document has no `id`; add one so that other contracts can import it.";
        findings.add(READ_PROFILE, (path, ""), reason);
    }

    let Some(extension) = document.get("x-nats-contract") else {
        let reason = "The document has no `x-nats-contract`; \
            add it to describe how the application uses NATS.";
        findings.add(READ_PROFILE, (path, ""), reason);
        return None;
    };
    read_profile(extension, path, findings)
}

fn read_profile(extension: &Value, path: &str, findings: &mut Findings) -> Option<Profile> {
    let mut errors = oversized_members(extension);
    if errors.is_empty() {
        errors = validate::errors_by_member(&validate::CONTRACT, extension, &PROFILE_MAPS);
    }
    for (pointer, reason) in &errors {
        findings.add(READ_PROFILE, (path, format!("/x-nats-contract{pointer}")), reason);
    }
    if !errors.is_empty() {
        return None;
    }

    if minimum_server_version(extension).as_slice() < OLDEST_SERVER.as_slice() {
        let at = "/x-nats-contract/deployment/minimumServerVersion";
        findings.add(READ_PROFILE, (path, at), "minimumServerVersion must be 2.11.0 or later.");
    }

    match Profile::deserialize(extension) {
        Ok(profile) => Some(profile),
        Err(error) => {
            let reason = format!("Invalid x-nats-contract: {error}.");
            findings.add(READ_PROFILE, (path, "/x-nats-contract"), reason);
            None
        }
    }
}

/// An error for each of a profile's maps and lists that has too many entries. The schema has the
/// same limit, but it cannot locate that error in a large profile.
fn oversized_members(extension: &Value) -> Vec<(String, String)> {
    let entries = |member: &Value| match member {
        Value::Object(map) => map.len(),
        Value::Array(list) => list.len(),
        _ => 0,
    };

    let members = extension.as_object().into_iter().flatten();
    members
        .filter(|(_, member)| entries(member) > validate::MAX_ENTRIES)
        .map(|(name, _)| (format!("/{}", strict::escaped(name)), validate::too_many_entries()))
        .collect()
}

/// The numbers of the oldest server version that a profile allows.
fn minimum_server_version(extension: &Value) -> Vec<u32> {
    let version = extension.pointer("/deployment/minimumServerVersion").and_then(Value::as_str);
    version.unwrap_or_default().split('.').filter_map(|part| part.parse().ok()).collect()
}
