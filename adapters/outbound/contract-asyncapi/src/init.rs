//! `bundle init`: writes a starter bundle, or adds a profile to AsyncAPI documents.
//!
//! The channels and operations of other protocols than NATS are [`Ignored`]. They get no entry in
//! the profile, and `other_members` returns the remaining ones.

use crate::bundle::{Bundle, Refused};
use crate::code::{READ_PROFILE, READ_SYNTAX};
use crate::documents::{Documents, Node, is_application};
use crate::files::{Files, MAX_FILE_BYTES};
use crate::finding::Findings;
use crate::protocols::Ignored;
use crate::{edit, update_imports};
use serde_json::{Map, Value, json};
use std::collections::BTreeSet;
use std::io;
use std::path::Path;

/// The version of the profile's format, and the oldest nats-server version that it allows.
const PROFILE_VERSION: &str = "0.2.0-draft";
const OLDEST_SERVER: &str = "2.11.0";

const STARTER: [(&str, &str); 4] = [
    ("billing/asyncapi.yaml", include_str!("../starter/billing.yaml")),
    ("shared/schemas.yaml", include_str!("../starter/schemas.yaml")),
    ("shared/streams.yaml", include_str!("../starter/streams.yaml")),
    ("shop/asyncapi.yaml", include_str!("../starter/shop.yaml")),
];

/// Writes a starter bundle into a missing or empty folder. In any other folder, adds
/// `x-nats-contract` to each `asyncapi.yaml` that lacks it. Returns the paths of the files written;
/// it does not lock the bundle.
///
/// # Errors
/// If the folder cannot be used, or a document cannot be read, extended or locked.
/// In the second case nothing is written.
pub fn init(folder: &Path) -> Result<Vec<String>, Refused> {
    let unusable = |error| Refused::Folder(folder.to_owned(), error);
    std::fs::create_dir_all(folder).map_err(unusable)?;
    let mut findings = Findings::default();
    let mut paths = Findings::default();
    let files = Files::open(folder, &mut findings, &mut paths).map_err(unusable)?;
    findings.append(paths);

    // An `asyncapi.yaml` that was rejected, for example as a symbolic link, counts as present, so
    // that its own finding is reported instead of the error below.
    let mut refusals = findings.located(|file| files.text(file));
    let mut names = files.0.keys().chain(refusals.iter().map(|finding| &finding.file));
    let is_new_bundle = files.0.is_empty();
    if !is_new_bundle && !names.any(|path| is_application(path)) {
        return Err(unusable(io::Error::other(
            "the directory is not empty and has no asyncapi.yaml; choose an empty directory, or rename your AsyncAPI \
             document, whether YAML or JSON, to asyncapi.yaml",
        )));
    }

    // Prepare and check every file in memory before writing any.
    let mut findings = Findings::default();
    let new_texts = if is_new_bundle {
        STARTER.map(|(path, text)| (path, text.to_owned())).into()
    } else {
        extend(&files, &mut findings)
    };
    refusals.extend(findings.located(|file| files.text(file)));
    if !refusals.is_empty() {
        return Err(Refused::Findings(refusals));
    }

    if !is_new_bundle && !new_texts.is_empty() {
        let mut extended = files.0.clone();
        extended.extend(
            new_texts.iter().map(|(path, text)| ((*path).to_owned(), text.clone().into_bytes())),
        );
        Bundle::check_lockable(Files(extended))?;
    }

    for (path, text) in &new_texts {
        let target = folder.join(path);
        std::fs::create_dir_all(target.parent().unwrap_or(folder))
            .and_then(|()| std::fs::write(&target, text))
            .map_err(|error| Refused::Folder(target, error))?;
    }

    if is_new_bundle {
        // Fills in the digests with which the starter's contracts pin other files.
        update_imports(folder)?;
    }
    Ok(new_texts.iter().map(|(path, _)| (*path).to_owned()).collect())
}

/// Returns the new text of each application that has no profile yet.
fn extend<'a>(files: &'a Files, findings: &mut Findings) -> Vec<(&'a str, String)> {
    let documents = Documents::parse(files, findings);
    let applications = files.0.keys().filter(|path| is_application(path));

    let mut extended = Vec::new();
    for path in applications {
        let (Some(root), Some(text)) = (documents.node(path, ""), files.text(path)) else {
            continue;
        };
        if root.value.get("x-nats-contract").is_some() {
            continue;
        }

        let ignored = Ignored::of(&root);
        if !matches!(root.text("asyncapi"), Some("3.0.0" | "3.1.0")) {
            let reason =
                "Only AsyncAPI 3.0.0 and 3.1.0 documents can be extended; convert this one first.";
            findings.add(READ_PROFILE, (path, "/asyncapi"), reason);
        } else if let Some(ids) = invalid_ids(&root, &ignored) {
            let reason = format!(
                "No file was changed. The id of a channel, operation or parameter must be a letter followed by up to 63 \
                 letters, digits, `_` or `-`; that of a channel or operation may also contain `.`. In FastStream, give \
                 each subscriber and publisher such a `title`. Otherwise rename these ids and the references to them: \
                 {ids}."
            );
            findings.add(READ_PROFILE, (path, ""), reason);
        } else if let Some(text) = with_profile(&root, &ignored, &text) {
            if text.len() as u64 > MAX_FILE_BYTES {
                let reason = format!(
                    "With its profile, the document would exceed the limit of {} MiB per file; move its schemas to \
                     another file.",
                    MAX_FILE_BYTES >> 20
                );
                findings.add(READ_SYNTAX, (path, ""), reason);
            }
            extended.push((path.as_str(), text));
        } else {
            let reason = "The profile cannot be appended; write the document as JSON, or write its top level in block \
                style, unindented and without a closing `...`.";
            findings.add(READ_SYNTAX, (path, ""), reason);
        }
    }
    extended
}

/// Lists the ids that cannot be keys of the profile.
fn invalid_ids(root: &Node<'_>, ignored: &Ignored<'_>) -> Option<String> {
    let channels = ignored.other_members(root, "channels");
    let operations = ignored.other_members(root, "operations");
    let parameters: Vec<_> = channels
        .iter()
        .filter_map(|(_, channel)| channel.resolved().ok()?.get("parameters"))
        .collect();
    let is_name = |id: &str| {
        id.len() <= 64
            && id.starts_with(|first: char| first.is_ascii_alphabetic())
            && nats_core::subject::is_token(id)
    };

    // Unlike a parameter's name, the id of a channel or operation may contain dots.
    let ids = channels.iter().chain(&operations).map(|(id, _)| *id);
    let mut invalid: BTreeSet<_> = ids.filter(|id| !is_name(&id.replace('.', "_"))).collect();
    let names = parameters.iter().flat_map(Node::members).map(|(name, _)| name);
    invalid.extend(names.filter(|name| !is_name(name)));
    (!invalid.is_empty()).then(|| format!("`{}`", Vec::from_iter(invalid).join("`, `")))
}

/// The document's text with a profile added, or `None` if the text cannot be edited.
fn with_profile(root: &Node<'_>, ignored: &Ignored<'_>, text: &str) -> Option<String> {
    let mut types = Map::new();
    let channels = profile_entries(ignored.other_members(root, "channels"), |channel| {
        channel_profile(channel, &mut types)
    });
    let operations = profile_entries(ignored.other_members(root, "operations"), |operation| {
        operation_profile(operation, ignored)
    });
    let addition = Addition {
        id: root.value.get("id").is_none().then(|| id_from_title(root)),
        sections: [("tokenTypes", types), ("channels", channels), ("operations", operations)],
    };

    // A bundle requires AsyncAPI 3.1.0, which only adds to 3.0.0.
    let text = match root.text("asyncapi") {
        Some("3.1.0") => text.to_owned(),
        _ => edit::replace(text, &[("/asyncapi".to_owned(), "3.1.0".to_owned())])?,
    };
    edit::append(&text, &addition.yaml()).or_else(|| edit::insert(&text, &addition.json()))
}

/// The members that a document gains at its top level.
struct Addition {
    id: Option<String>,
    sections: [(&'static str, Map<String, Value>); 3],
}

impl Addition {
    fn yaml(&self) -> Vec<String> {
        let mut lines = Vec::from_iter(self.id.iter().map(|id| format!("id: {id}")));
        lines.push("x-nats-contract:".to_owned());
        lines.push(format!("  version: {PROFILE_VERSION}"));
        lines.push(format!(
            "  deployment: {{binding: default, minimumServerVersion: {OLDEST_SERVER}}}"
        ));

        for (section, members) in &self.sections {
            let empty = if members.is_empty() { " {}" } else { "" };
            lines.push(format!("  {section}:{empty}"));
            lines.extend(
                members.iter().map(|(name, value)| format!("    {}: {value}", json!(name))),
            );
        }
        lines
    }

    fn json(self) -> Value {
        let mut profile = Value::from_iter(self.sections);
        profile["version"] = PROFILE_VERSION.into();
        profile["deployment"] =
            json!({"binding": "default", "minimumServerVersion": OLDEST_SERVER});

        let mut members = json!({"x-nats-contract": profile});
        if let Some(id) = self.id {
            members["id"] = id.into();
        }
        members
    }
}

fn id_from_title(root: &Node<'_>) -> String {
    let title = root.value["info"]["title"].as_str().unwrap_or_default();
    let words: Vec<_> = title
        .split(|next: char| !next.is_ascii_alphanumeric())
        .filter(|word| !word.is_empty())
        .collect();

    match words.join("-").to_lowercase().as_str() {
        "" => "urn:app:application".to_owned(),
        name => format!("urn:app:{name}"),
    }
}

/// Maps each member to its entry in the profile, following references.
fn profile_entries<'a>(
    members: impl IntoIterator<Item = (&'a str, Node<'a>)>,
    mut map: impl FnMut(&Node<'_>) -> Value,
) -> Map<String, Value> {
    members
        .into_iter()
        .filter_map(|(name, member)| Some((name.to_owned(), map(&member.resolved().ok()?))))
        .collect()
}

/// Gives each parameter a *token type*, which allows the values of its `enum`, or else any token of
/// a subject. A new type is added to `types` as `Token1`, `Token2` and so on; equal ones are
/// shared.
fn channel_profile(channel: &Node<'_>, types: &mut Map<String, Value>) -> Value {
    let declared = channel.get("parameters");
    let parameters = profile_entries(declared.iter().flat_map(Node::members), |parameter| {
        let kind = match parameter.value.get("enum") {
            Some(values) => json!({"kind": "enum", "values": values}),
            None => json!({
                "kind": "token", "alphabet": "ascii", "first": "any", "minLength": 1, "maxLength": 128, "prefix": "",
            }),
        };
        let known = types.iter().find(|(_, known)| **known == kind);
        let name =
            known.map_or_else(|| format!("Token{}", types.len() + 1), |(name, _)| name.clone());
        types.insert(name.clone(), kind);
        name.into()
    });
    json!({"parameters": parameters})
}

/// Every operation starts on Core NATS, which needs no stream.
fn operation_profile(operation: &Node<'_>, ignored: &Ignored<'_>) -> Value {
    if operation.text("action") != Some("send") {
        return json!({"subscribe": {"api": "core"}});
    }
    let mut profile = json!({"publish": {"api": "core", "confirmation": "none"}});
    let reply = operation.get("reply").and_then(|reply| reply.get("channel"));
    // A reply channel without an address stands for the request's NATS inbox.
    if reply.is_some_and(|channel| channel.text("address").is_none() && !ignored.contains(&channel))
    {
        profile["requestReply"] =
            json!({"routing": "native-inbox", "completion": "first-response", "timeoutMs": 5000});
    }
    profile
}
