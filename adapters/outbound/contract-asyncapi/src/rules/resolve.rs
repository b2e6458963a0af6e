//! The RESOLVE phase of `bundle check`: reports undeclared names, broken `$ref`s, and stale or
//! cyclic imports. Names and imports are declared in a contract's profile.

use crate::code::{RESOLVE_CYCLE, RESOLVE_IMPORT, RESOLVE_NAME, RESOLVE_REFERENCE};
use crate::documents::{CYCLE_MESSAGE, Node, reference};
use crate::finding::Findings;
use crate::model::{Contract, Model};
use crate::profile::{Artifact, InteractionSource, Named, Reference, Source};
use crate::schema::ANNOTATIONS;
use std::collections::{BTreeMap, HashSet};

/// The keys with which AsyncAPI documents an object, besides those of JSON Schema.
const ASYNCAPI_ANNOTATIONS: [&str; 4] = ["summary", "example", "externalDocs", "tags"];

pub(crate) fn check(model: &Model<'_>, findings: &mut Findings) {
    let in_cycles = cycles(model);
    let mut seen = HashSet::new();
    for contract in &model.contracts {
        check_imports(model, contract, &in_cycles, findings);
        check_references(contract, &mut seen, findings);
        check_artifacts(model, contract, findings);
        check_names(model, contract, findings);
    }
}

fn check_imports(
    model: &Model<'_>,
    contract: &Contract<'_>,
    in_cycles: &HashSet<(&str, &str)>,
    findings: &mut Findings,
) {
    for (alias, import) in &contract.profile.imports {
        let at = contract.at(format_args!("/imports/{alias}"));
        let found = model.contract(&import.path);

        if in_cycles.contains(&(contract.file, import.path.as_str())) {
            let reason =
                format!("Importing {} creates a cycle; remove one of the imports.", import.path);
            findings.add(RESOLVE_CYCLE, at, reason);
        } else if let Some(found) = found {
            let pinned_fields = [
                ("contract", &import.contract, found.id),
                ("version", &import.version, found.version),
                ("sha256", &import.sha256, found.sha256.as_str()),
            ];

            for (field, _, actual) in
                pinned_fields.iter().filter(|(_, pinned, actual)| pinned.as_str() != *actual)
            {
                let at = contract.at(format_args!("/imports/{alias}/{field}"));
                let reason = format!(
                    "{} has {field} {actual}; correct the import, or run `countersign bundle lock --update-imports`.",
                    import.path
                );
                findings.add(RESOLVE_IMPORT, at, reason);
            }
        } else {
            let reason = format!(
                "{} is not an application document in this bundle; correct the path.",
                import.path
            );
            findings.add(RESOLVE_IMPORT, at, reason);
        }
    }
}

/// The imports, as pairs of files, that close a cycle in a depth-first search.
fn cycles<'m>(model: &'m Model<'_>) -> HashSet<(&'m str, &'m str)> {
    let paths = |file: &str| -> Vec<&'m str> {
        let contract = model.contract(file);
        let imports = contract.iter().flat_map(|contract| contract.profile.imports.values());
        imports.map(|import| import.path.as_str()).collect()
    };
    let mut found = HashSet::new();

    // Whether each visited contract is still on the search path.
    let mut is_on_path = BTreeMap::new();
    for start in &model.contracts {
        let mut search_path = vec![(start.file, paths(start.file))];
        if is_on_path.contains_key(start.file) {
            continue;
        }

        is_on_path.insert(start.file, true);
        while let Some((file, unvisited)) = search_path.last_mut() {
            let Some(next) = unvisited.pop() else {
                is_on_path.insert(file, false);
                search_path.pop();
                continue;
            };

            match is_on_path.get(next) {
                Some(true) => {
                    found.insert((*file, next));
                }
                Some(false) => {}
                None => {
                    is_on_path.insert(next, true);
                    search_path.push((next, paths(next)));
                }
            }
        }
    }
    found
}

/// What the keys of an object mean.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Keys {
    Keywords,
    /// The object is a schema's `properties`, where even `$ref` or `default` is just a name.
    PropertyNames,
}

/// Follows every `$ref` below a document once.
fn check_references<'a>(
    contract: &Contract<'a>,
    seen: &mut HashSet<(&'a str, String)>,
    findings: &mut Findings,
) {
    let mut unvisited = vec![(contract.root.clone(), Keys::Keywords)];
    while let Some((node, keys)) = unvisited.pop() {
        if let (Keys::Keywords, Some(reference)) = (keys, reference(node.value)) {
            check_siblings(&node, findings);

            // If a chain breaks further on, only the broken reference is reported.
            let cycle = node.resolved().err().filter(|reason| reason == CYCLE_MESSAGE);
            match (node.target(reference), cycle) {
                (Err(reason), _) | (_, Some(reason)) => {
                    findings.add(RESOLVE_REFERENCE, node.place(), reason);
                }
                (Ok(target), None) => {
                    if seen.insert((target.file, target.pointer.clone())) {
                        unvisited.push((target, Keys::Keywords));
                    }
                }
            }
            continue;
        }

        for (key, member) in node.members() {
            // Skip example data, which may look like a reference, and the parts of the document
            // that belong to other protocols.
            let is_data = ["const", "default", "enum", "example", "examples"].contains(&key);
            let is_checked = keys == Keys::PropertyNames || !(is_data || key.starts_with("x-"));
            if is_checked && may_contain_reference(&member) && !contract.ignored.contains(&member) {
                let member_keys = match (keys, key) {
                    (Keys::Keywords, "properties") => Keys::PropertyNames,
                    _ => Keys::Keywords,
                };
                unvisited.push((member, member_keys));
            }
        }
        unvisited
            .extend(node.items().filter(may_contain_reference).map(|item| (item, Keys::Keywords)));
    }
}

/// AsyncAPI ignores every key beside a `$ref`. That is harmless for an annotation, but the author
/// of any other key expects it to have an effect.
fn check_siblings(reference: &Node<'_>, findings: &mut Findings) {
    let is_annotation = |key: &str| {
        ANNOTATIONS.contains(&key) || ASYNCAPI_ANNOTATIONS.contains(&key) || key.starts_with("x-")
    };
    let keys = reference.members().map(|(key, _)| key);
    let lost: Vec<_> = keys.filter(|key| *key != "$ref" && !is_annotation(key)).collect();

    if !lost.is_empty() {
        let reason = format!(
            "Keys next to `$ref` have no effect: `{}`. Move them to the referenced object or remove them. In a \
             schema, you can also keep them and put the reference in `allOf`.",
            lost.join("`, `")
        );
        findings.add(RESOLVE_REFERENCE, reference.place(), reason);
    }
}

/// Whether a value can contain a reference.
fn may_contain_reference(node: &Node<'_>) -> bool {
    let items = node.value.as_array();
    node.value.is_object()
        || items.is_some_and(|items| items.iter().any(|item| item.is_object() || item.is_array()))
}

/// Checks the artifacts: other files that the profile pins by digest, such as a stream's settings.
fn check_artifacts(model: &Model<'_>, contract: &Contract<'_>, findings: &mut Findings) {
    let profile = contract.profile;
    let mut check = |at: String, artifact: &Artifact, pointer: &str| {
        let file = &artifact.path;
        let reason = match model.sha256(file) {
            None => {
                format!("{file} is not in the bundle; add it and run `countersign bundle lock`.")
            }
            Some(actual) if actual != artifact.sha256 => {
                format!(
                    "{file} has sha256 {actual}; run `countersign bundle lock --update-imports`."
                )
            }
            Some(_) if model.documents.node(file, pointer).is_none() => {
                let reason = format!("`{pointer}` does not exist in {file}; correct the pointer.");
                return findings.add(RESOLVE_REFERENCE, contract.at(at), reason);
            }
            Some(_) => return,
        };
        findings.add(RESOLVE_IMPORT, contract.at(at), reason);
    };

    for (kind, natives) in [("streams", &profile.streams), ("consumers", &profile.consumers)] {
        for (name, native) in natives {
            if let Source::External { artifact, pointer } = &native.source {
                check(format!("/{kind}/{name}"), artifact, pointer);
            }
        }
    }

    for (name, workflow) in &profile.workflows {
        check(format!("/workflows/{name}"), &workflow.artifact, "");
    }
}

/// Reports the names that one contract uses but does not declare. In each method, `at` is the JSON
/// pointer of the use, and an absent optional name passes.
struct NameChecker<'f, 'a> {
    contract: &'f Contract<'a>,
    findings: &'f mut Findings,
}

impl NameChecker<'_, '_> {
    fn require_declared<'n, T>(
        &mut self,
        at: &str,
        kind: &str,
        name: impl Into<Option<&'n String>>,
        known: &Named<T>,
    ) {
        if let Some(name) = name.into()
            && !known.contains_key(name)
        {
            self.report_unknown(at, kind, name);
        }
    }

    fn report_unknown(&mut self, at: &str, kind: &str, name: &str) {
        let reason = format!("Unknown {kind} `{name}`; declare it or correct the name.");
        self.findings.add(RESOLVE_NAME, self.contract.at(at), reason);
    }

    fn adapter<'n>(&mut self, at: &str, kind: &str, name: impl Into<Option<&'n String>>) {
        if let Some(name) = name.into() {
            let adapter = self.contract.profile.adapters.get(name);
            if adapter.is_none_or(|adapter| adapter.kind != kind) {
                self.report_unknown(at, &format!("{kind} adapter"), name);
            }
        }
    }

    fn schema<'n>(&mut self, at: &str, pointer: impl Into<Option<&'n String>>) {
        if let Some(pointer) = pointer.into()
            && self.contract.root.target(pointer).is_err()
        {
            self.report_unknown(at, "schema", pointer);
        }
    }
}

fn check_names(model: &Model<'_>, contract: &Contract<'_>, findings: &mut Findings) {
    let profile = contract.profile;
    let mut names = NameChecker { contract, findings };
    for (name, channel) in &profile.channels {
        let at = format!("/channels/{name}");
        if !contract.channels.contains_key(name.as_str()) {
            names.report_unknown(&at, "channel", name);
        }

        for (parameter, kind) in &channel.parameters {
            names.require_declared(
                &format!("{at}/parameters/{parameter}"),
                "token type",
                kind,
                &profile.token_types,
            );
        }

        if let Some(identity) = &channel.publisher_identity {
            names.require_declared(&at, "parameter", &identity.peer_parameter, &channel.parameters);
        }
    }

    for (position, link) in profile.links.iter().enumerate() {
        for end in [&link.send, &link.receive] {
            let at = format!("/links/{position}");
            require_operation(model, &mut names, &at, end);
        }
    }

    for (name, operation) in &profile.operations {
        let at = format!("/operations/{name}");
        for transport in [&operation.publish, &operation.subscribe].into_iter().flatten() {
            names.require_declared(&at, "stream", &transport.stream, &profile.streams);
            names.require_declared(&at, "consumer", &transport.consumer, &profile.consumers);
        }
    }

    for (name, consumer) in &profile.consumers {
        names.require_declared(
            &format!("/consumers/{name}"),
            "stream",
            &consumer.stream,
            &profile.streams,
        );
    }

    for (name, adapter) in &profile.adapters {
        let at = format!("/adapters/{name}");
        names.schema(&at, &adapter.input_schema);
        names.schema(&at, &adapter.output_schema);
    }

    for (name, pipeline) in &profile.pipelines {
        for (position, step) in pipeline.steps.iter().enumerate() {
            let at = format!("/pipelines/{name}/steps/{position}");
            names.require_declared(&at, "interaction", &step.interaction, &profile.interactions);
            names.require_declared(&at, "operation", &step.operation, &profile.operations);
            names.adapter(&at, "transform", &step.input_adapter);
        }
    }

    for (name, workflow) in &profile.workflows {
        let at = format!("/workflows/{name}");
        names.adapter(&at, "workflow", &workflow.adapter);
        names.schema(&at, &workflow.input_schema);
        names.schema(&at, &workflow.output_schema);
    }
    check_interaction_names(model, &mut names);
}

fn check_interaction_names(model: &Model<'_>, names: &mut NameChecker<'_, '_>) {
    let profile = names.contract.profile;
    for (name, interaction) in &profile.interactions {
        let at = format!("/interactions/{name}");
        let completion = &interaction.completion;
        for local in [
            &interaction.request_operation,
            &interaction.result_operation,
            &completion.cancel_operation,
            &completion.cancel_result_operation,
        ] {
            names.require_declared(&at, "operation", local, &profile.operations);
        }

        for foreign in [&interaction.receiver_operation, &interaction.sender_operation] {
            foreign.iter().for_each(|foreign| require_operation(model, names, &at, foreign));
        }

        for (input, kind) in &interaction.inputs {
            let at = format!("{at}/inputs/{input}");
            names.require_declared(&at, "token type", &kind.token_type, &profile.token_types);
            names.schema(&at, &kind.schema);
        }

        let bindings = &interaction.bindings;
        for source in bindings.subject.values().chain(bindings.payload.values()) {
            if let InteractionSource::Input(input) = source {
                names.require_declared(
                    &format!("{at}/bindings"),
                    "input",
                    input,
                    &interaction.inputs,
                );
            }
        }

        names.adapter(&at, "audience", &interaction.audience.resolver);
        names.adapter(&at, "authorization", &interaction.audience.authorization);
        names.adapter(&at, "selection", &interaction.dispatch.selector);
        names.adapter(&at, "result-verifier", &interaction.correlation.verifier);
        names.adapter(&at, "aggregation", &interaction.aggregation);
        names.adapter(&at, "delivery", &interaction.delivery.adapter);
        names.adapter(&at, "state-store", &interaction.delivery.state_store);
        let ownership = interaction.delivery.ownership.as_ref();
        names.adapter(&at, "ownership", ownership.map(|ownership| &ownership.adapter));
    }
}

fn require_operation(
    model: &Model<'_>,
    names: &mut NameChecker<'_, '_>,
    at: &str,
    reference: &Reference,
) {
    let known = match reference {
        Reference::Local(name) => names.contract.operations.contains_key(name.as_str()),
        // A wrong import has a finding of its own.
        Reference::Imported { contract: alias, operation } => {
            match names.contract.profile.imports.get(alias) {
                None => return names.report_unknown(at, "import", alias),
                Some(import) => model
                    .contract(&import.path)
                    .is_none_or(|other| other.operations.contains_key(operation.as_str())),
            }
        }
    };

    if !known {
        let (Reference::Local(name) | Reference::Imported { operation: name, .. }) = reference;
        names.report_unknown(at, "operation", name);
    }
}
