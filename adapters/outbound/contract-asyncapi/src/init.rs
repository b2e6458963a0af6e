//! `bundle init`: writes a starter bundle, or adds a profile (the `x-nats-contract` extension) to
//! AsyncAPI documents.

use crate::bundle::{Bundle, Refused};
use crate::code::{READ_PROFILE, READ_SYNTAX};
use crate::documents::{Documents, Node, is_application};
use crate::files::Files;
use crate::finding::Findings;
use crate::{edit, update_imports};
use serde_json::{Map, Value, json};
use std::collections::BTreeSet;
use std::io;
use std::path::Path;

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
    let empty = files.0.is_empty() && findings.is_empty();
    let written = if empty {
        STARTER.map(|(path, text)| (path, text.to_owned())).into()
    } else if files.0.keys().any(|path| is_application(path)) {
        extend(&files, &mut findings)
    } else {
        return Err(unusable(io::Error::other(
            "the directory is not empty and has no asyncapi.yaml; choose an empty directory, or rename your AsyncAPI \
             document to asyncapi.yaml",
        )));
    };

    if !findings.is_empty() {
        return Err(Refused::Findings(findings.located(|file| files.text(file))));
    }

    if !empty && !written.is_empty() {
        let mut extended = files.0.clone();
        extended.extend(
            written.iter().map(|(path, text)| ((*path).to_owned(), text.clone().into_bytes())),
        );
        Bundle::check_lockable(Files(extended), paths)?;
    }

    for (path, text) in &written {
        let target = folder.join(path);
        std::fs::create_dir_all(target.parent().unwrap_or(folder))
            .and_then(|()| std::fs::write(&target, text))
            .map_err(|error| Refused::Folder(target, error))?;
    }

    if empty {
        update_imports(folder)?;
    }
    Ok(written.iter().map(|(path, _)| (*path).to_owned()).collect())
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

        if !matches!(root.text("asyncapi"), Some("3.0.0" | "3.1.0")) {
            let reason =
                "Only AsyncAPI 3.0.0 and 3.1.0 documents can be extended; convert this one first.";
            findings.add(READ_PROFILE, (path, "/asyncapi"), reason);
        } else if let Some(ids) = invalid_ids(&root) {
            let reason = format!(
                "No file was changed. The id of a channel, operation or parameter must be a letter followed by up to 63 \
                 letters, digits, `_` or `-`. In FastStream, give each subscriber and publisher such a `title`. Otherwise \
                 rename these ids and the references to them: {ids}."
            );
            findings.add(READ_PROFILE, (path, ""), reason);
        } else if let Some(text) = with_profile(&root, text) {
            extended.push((path.as_str(), text));
        } else {
            let reason = "The profile cannot be appended; write the document's top level in block style, unindented \
                and without a closing `...`.";
            findings.add(READ_SYNTAX, (path, ""), reason);
        }
    }
    extended
}

/// Lists the ids that cannot be keys of the profile.
fn invalid_ids(root: &Node<'_>) -> Option<String> {
    let channels = root.get("channels");
    let parameters = channels
        .iter()
        .flat_map(Node::members)
        .filter_map(|(_, channel)| channel.resolved().ok()?.get("parameters"));
    let maps: Vec<_> = parameters.chain(channels.clone()).chain(root.get("operations")).collect();
    let is_name = |id: &str| {
        id.len() <= 64
            && id.starts_with(|first: char| first.is_ascii_alphabetic())
            && domain_core::subject::is_token(id)
    };

    let ids = maps.iter().flat_map(Node::members).map(|(id, _)| id);
    let invalid: BTreeSet<_> = ids.filter(|id| !is_name(id)).collect();
    (!invalid.is_empty()).then(|| format!("`{}`", Vec::from_iter(invalid).join("`, `")))
}

fn with_profile(root: &Node<'_>, text: &str) -> Option<String> {
    let mut lines = Vec::new();
    if root.value.get("id").is_none() {
        let title = root.value["info"]["title"].as_str().unwrap_or_default();
        let words: Vec<_> = title
            .split(|next: char| !next.is_ascii_alphanumeric())
            .filter(|word| !word.is_empty())
            .collect();
        let name = match words.join("-").to_lowercase() {
            name if name.is_empty() => "application".to_owned(),
            name => name,
        };
        lines.push(format!("id: urn:app:{name}"));
    }

    lines.extend(
        [
            "x-nats-contract:",
            "  version: 0.2.0-draft",
            "  deployment: {binding: default, minimumServerVersion: 2.11.0}",
        ]
        .map(str::to_owned),
    );

    let mut types = Map::new();
    let channels = members(root, "channels", |channel| channel_profile(channel, &mut types));
    let operations = members(root, "operations", operation_profile);
    for (section, members) in
        [("tokenTypes", types), ("channels", channels), ("operations", operations)]
    {
        let empty = if members.is_empty() { " {}" } else { "" };
        lines.push(format!("  {section}:{empty}"));
        let line = |(name, value)| format!("    {}: {value}", Value::String(name));
        lines.extend(members.into_iter().map(line));
    }

    // 3.1.0 only adds to 3.0.0.
    let mut text = match root.text("asyncapi") {
        Some("3.1.0") => text.to_owned(),
        _ => edit::replace(text, &[("/asyncapi".to_owned(), "3.1.0".to_owned())])?,
    };
    let newline = if text.contains("\r\n") { "\r\n" } else { "\n" };
    if !text.ends_with('\n') {
        text.push_str(newline);
    }

    text += &(lines.join(newline) + newline);
    edit::parse(&text)?.get("x-nats-contract").is_some().then_some(text)
}

/// Maps the members of `key`, following references.
fn members(
    node: &Node<'_>,
    key: &str,
    mut map: impl FnMut(&Node<'_>) -> Value,
) -> Map<String, Value> {
    let section = node.get(key);
    let members = section.iter().flat_map(Node::members);
    members
        .filter_map(|(name, member)| Some((name.to_owned(), map(&member.resolved().ok()?))))
        .collect()
}

/// A parameter takes the values of its `enum`, or else any token.
fn channel_profile(channel: &Node<'_>, types: &mut Map<String, Value>) -> Value {
    let parameters = members(channel, "parameters", |parameter| {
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
fn operation_profile(operation: &Node<'_>) -> Value {
    if operation.text("action") != Some("send") {
        return json!({"subscribe": {"api": "core"}});
    }
    let mut profile = json!({"publish": {"api": "core", "confirmation": "none"}});
    let reply = operation.get("reply").and_then(|reply| reply.get("channel"));
    if reply.is_some_and(|channel| channel.text("address").is_none()) {
        profile["requestReply"] =
            json!({"routing": "native-inbox", "completion": "first-response", "timeoutMs": 5000});
    }
    profile
}
