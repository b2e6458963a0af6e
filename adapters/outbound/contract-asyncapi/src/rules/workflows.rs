//! The WORKFLOW phase of `bundle check`: validates Open Workflow documents and their calls, without
//! running them. A workflow can call its contract's interactions.

use crate::code::{WORKFLOW_CALL, WORKFLOW_DOCUMENT};
use crate::documents::Node;
use crate::finding::Findings;
use crate::model::{Contract, Model};
use crate::profile::{InputSource, Workflow};
use crate::validate;
use std::collections::BTreeSet;

pub(crate) fn check(model: &Model<'_>, findings: &mut Findings) {
    for contract in &model.contracts {
        for workflow in contract.profile.workflows.values() {
            let Some(document) = model.documents.node(&workflow.artifact.path, "") else {
                continue;
            };

            let errors = validate::errors(&validate::WORKFLOW, document.value);
            if errors.is_empty() {
                check_calls(contract, document.clone(), findings);
                check_schemas(model, contract, workflow, &document, findings);
            }

            for (pointer, reason) in errors {
                findings.add(WORKFLOW_DOCUMENT, (document.file, pointer), reason);
            }
        }
    }
}

/// Checks each call of the form `INTERACTION:CONTRACT_VERSION@default`, at any depth. The
/// interaction must exist, and `with` must pass exactly its arguments. Other calls are ignored.
fn check_calls(contract: &Contract<'_>, document: Node<'_>, findings: &mut Findings) {
    let mut unvisited = vec![document];
    while let Some(node) = unvisited.pop() {
        unvisited.extend(node.members().map(|(_, member)| member));
        unvisited.extend(node.items());
        let call = node.text("call").and_then(|call| call.strip_suffix("@default"));
        let Some((name, version)) = call.and_then(|call| call.split_once(':')) else {
            continue;
        };

        let interaction = contract.profile.interactions.get(name);
        let Some(interaction) = interaction.filter(|_| version == contract.version) else {
            let reason = format!(
                "{} {} has no interaction `{name}:{version}`; correct the call.",
                contract.id, contract.version
            );
            findings.add(WORKFLOW_CALL, node.place(), reason);
            continue;
        };

        let wanted: BTreeSet<&str> = interaction
            .inputs
            .iter()
            .filter(|(_, input)| input.source == InputSource::Argument)
            .map(|(name, _)| name.as_str())
            .collect();

        let with = node.member("with");
        let given: BTreeSet<&str> =
            with.iter().flat_map(Node::members).map(|(name, _)| name).collect();
        if given != wanted {
            let wanted = Vec::from_iter(wanted).join(", ");
            findings.add(
                WORKFLOW_CALL,
                node.place(),
                format!("The call must pass exactly these arguments: {wanted}."),
            );
        }
    }
}

/// Checks that the workflow's schemas equal those that the contract declares for it.
fn check_schemas(
    model: &Model<'_>,
    contract: &Contract<'_>,
    workflow: &Workflow,
    document: &Node<'_>,
    findings: &mut Findings,
) {
    let ends = [("input", &workflow.input_schema), ("output", &workflow.output_schema)];
    for (end, declared) in ends {
        let written = document.get(end).and_then(|end| end.get("schema")?.get("document"));
        let (Some(written), Some(declared)) = (written, contract.schema(declared)) else {
            continue;
        };
        let identities = [&written, &declared].map(|schema| model.schemas.identity(schema));
        if identities[0].is_err() || identities[0] != identities[1] {
            let reason =
                format!("The schema must equal the {end}Schema declared in {}.", contract.file);
            findings.add(WORKFLOW_CALL, written.place(), reason);
        }
    }
}
