//! The BINDING phase of `bundle check`. A binding fills a subject parameter or payload field of an
//! outgoing message, in a pipeline step or an interaction, from a source, such as an input or a
//! literal. Every parameter and required field needs one of a compatible type.

use crate::code::{
    BINDING_COMPOSED, BINDING_CORRELATION, BINDING_MISSING, BINDING_OVERLAP, BINDING_TYPE,
    BINDING_UNPROVED, Code,
};
use crate::documents::Node;
use crate::finding::Findings;
use crate::fit::{Fit, Source};
use crate::model::{Model, OperationRef};
use crate::profile::{Bindings, CorrelationField, InteractionSource, Named};
use crate::rules::interactions::{self, Parts};
use crate::schema::{fields, payload};
use crate::strict::escaped;
use nats_core::subject::Domain;

pub(crate) fn check(model: &Model<'_>, findings: &mut Findings) {
    for parts in interactions::all(model) {
        let mut add =
            |code, rest: String, reason: String| findings.add(code, parts.at(rest), reason);
        let bindings = &parts.interaction.bindings;

        match &parts.request {
            Some(request) => {
                check_coverage(request, bindings, &mut |code, rest, reason| {
                    add(code, format!("/bindings{rest}"), reason);
                });
                check_correlation(&parts, &mut add);
                check_types(model, &parts, request, &mut add);
            }
            None if bindings.subject.is_empty() && bindings.payload.is_empty() => {}
            None => {
                let reason = "The interaction sends no request; remove the bindings.".to_owned();
                add(BINDING_TYPE, "/bindings".to_owned(), reason);
            }
        }
        check_adapters(model, &parts, &mut add);
    }

    for contract in &model.contracts {
        for (name, pipeline) in &contract.profile.pipelines {
            for (position, step) in pipeline.steps.iter().enumerate() {
                let endpoint = step.operation.as_ref().and_then(|name| contract.own(name));
                if let Some(endpoint) = endpoint {
                    check_coverage(&endpoint, &step.bindings, &mut |code, rest, reason| {
                        let at = format!("/pipelines/{name}/steps/{position}/bindings{rest}");
                        findings.add(code, contract.at(at), reason);
                    });
                }
            }
        }
    }
}

/// Reports a finding, given its code, its relative JSON pointer and its message.
type Report<'f> = dyn FnMut(Code, String, String) + 'f;

/// Checks that the bindings cover the subject and the payload, regardless of their sources.
fn check_coverage<S>(
    endpoint: &OperationRef<'_, '_>,
    bindings: &Bindings<S>,
    add: &mut Report<'_>,
) {
    for parameter in &endpoint.channel.parameters {
        if !bindings.subject.contains_key(*parameter) {
            let reason =
                format!("The subject parameter `{parameter}` is not bound; add a binding for it.");
            add(BINDING_MISSING, "/subject".to_owned(), reason);
        }
    }

    for name in bindings.subject.keys() {
        if !endpoint.channel.parameters.contains(name.as_str()) {
            let reason = format!("The subject has no parameter `{name}`; remove the binding.");
            add(BINDING_TYPE, format!("/subject/{name}"), reason);
        }
    }

    for pointer in bindings.payload.keys() {
        let inside = format!("{pointer}/");
        if let Some(inner) = bindings.payload.keys().find(|other| other.starts_with(&inside)) {
            let reason = format!("`{inner}` is nested inside `{pointer}`; bind only one of them.");
            add(BINDING_OVERLAP, format!("/payload/{}", escaped(inner)), reason);
        }
    }

    if let Some(payload) = endpoint.operation.messages.first().and_then(payload) {
        check_object_coverage(&payload, "", &bindings.payload, add);
    }
}

/// Checks a partly bound object: each field that is required or partly bound must be bound
/// completely.
fn check_object_coverage<S>(
    schema: &Node<'_>,
    pointer: &str,
    bindings: &Named<S>,
    add: &mut Report<'_>,
) {
    if bindings.contains_key(pointer) {
        return;
    }

    let has_binding_within = |inside: &str| {
        bindings.keys().any(|other| {
            other.strip_prefix(inside).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
        })
    };
    // Only a closed object without conditions or alternatives can be built field by field.
    let Some(fields) = fields(schema) else {
        if has_binding_within(pointer) {
            let reason = format!(
                "`{pointer}` is not a plain closed object, so its fields cannot be bound separately; bind it as a \
                 whole."
            );
            add(BINDING_COMPOSED, "/payload".to_owned(), reason);
        } else {
            add(
                BINDING_MISSING,
                "/payload".to_owned(),
                format!("`{pointer}` is not bound; add a binding for it."),
            );
        }
        return;
    };

    for (key, field) in &fields.properties {
        let inside = format!("{pointer}/{}", escaped(key));
        if has_binding_within(&inside) {
            check_object_coverage(field, &inside, bindings, add);
        } else if fields.required.contains(key) {
            let reason =
                format!("The required field `{inside}` is not bound; add a binding for it.");
            add(BINDING_MISSING, "/payload".to_owned(), reason);
        }
    }

    // Reports the bindings of fields that this object does not have.
    for bound in bindings.keys() {
        let step = bound
            .strip_prefix(pointer)
            .and_then(|rest| rest.strip_prefix('/'))
            .and_then(|rest| rest.split('/').next());
        if let Some(step) = step
            && !fields.properties.iter().any(|(key, _)| escaped(key) == step)
        {
            let reason =
                format!("The message has no field `{pointer}/{step}`; remove the binding.");
            add(BINDING_TYPE, format!("/payload/{}", escaped(bound)), reason);
        }
    }
}

/// The schema of a binding's destination, which may be an optional field.
pub(crate) fn destination<'a>(schema: &Node<'a>, pointer: &str) -> Option<Node<'a>> {
    let mut here = schema.resolved().ok()?;
    for step in pointer.split('/').skip(1) {
        let fields = fields(&here)?;
        let (_, next) = fields.properties.into_iter().find(|(key, _)| escaped(key) == step)?;
        here = next.resolved().ok()?;
    }
    Some(here)
}

/// Checks the sources of the fields that match a result to its request. The operation's id must
/// come from the input or the context, and the other fields from the branch.
fn check_correlation(parts: &Parts<'_, '_>, add: &mut Report<'_>) {
    for CorrelationField { name: field, source, pointer } in parts.interaction.correlation_fields()
    {
        let bound = parts.interaction.bindings.payload.get(pointer);
        let has_required_source = match bound {
            Some(InteractionSource::Branch(branch)) => field != "operation" && branch == source,
            Some(InteractionSource::Input(name) | InteractionSource::Context(name)) => {
                field == "operation" && name == source
            }
            Some(InteractionSource::Literal(_)) => false,
            // A missing field and a bound parent have their own findings.
            None => true,
        };

        if !has_required_source {
            let at = format!("/bindings/payload/{}", escaped(pointer));
            let reason = format!(
                "`{pointer}` is the correlation field for the {field}; bind it to {source}."
            );
            add(BINDING_CORRELATION, at, reason);
        }
    }
}

/// Checks that each source can produce values that its parameter or field allows.
fn check_types<'a>(
    model: &Model<'a>,
    parts: &Parts<'_, 'a>,
    request: &OperationRef<'_, 'a>,
    add: &mut Report<'_>,
) {
    let bindings = &parts.interaction.bindings;
    for (name, source) in &bindings.subject {
        let at = format!("/bindings/subject/{name}");
        if let Some(domain) = parameter(request, name)
            && !can_be_token(parts, source, domain)
        {
            add(
                BINDING_TYPE,
                at,
                format!(
                    "The source can never match the parameter's token type ({domain}); bind another source."
                ),
            );
        }
    }

    let Some(payload) = request.operation.messages.first().and_then(payload) else {
        return;
    };

    for (pointer, source) in &bindings.payload {
        let at = format!("/bindings/payload/{}", escaped(pointer));
        let Some(destination) = destination(&payload, pointer) else {
            continue;
        };

        let fit = source_of(parts, source)
            .map_or(Fit::Unproved, |values| values.fits(model, &destination));
        match fit {
            Fit::Never => {
                let reason = format!(
                    "The source can never match the schema of `{pointer}`; bind another source."
                );
                add(BINDING_TYPE, at, reason);
            }
            Fit::Unproved if !model.runtime_schema_check => {
                let reason = format!(
                    "The source may not match the schema of `{pointer}`; use the same schema, or pass \
                     --runtime-schema-check."
                );
                add(BINDING_UNPROVED, at, reason);
            }
            Fit::Yes | Fit::Unproved => {}
        }
    }
}

/// The token type of a subject parameter.
pub(crate) fn parameter<'m>(endpoint: &OperationRef<'m, '_>, name: &str) -> Option<&'m Domain> {
    let kind =
        endpoint.contract.profile.channels.get(endpoint.operation.channel)?.parameters.get(name)?;
    endpoint.contract.domains.get(kind.as_str())?.as_ref().ok()
}

/// Whether the source can produce a valid token.
/// Each actual value is checked again before it is published.
fn can_be_token(parts: &Parts<'_, '_>, source: &InteractionSource, domain: &Domain) -> bool {
    match source {
        InteractionSource::Literal(value) => {
            value.as_str().is_some_and(|text| domain.contains(text))
        }
        // `nowMs` and `deadlineMs` are numbers, and the other context fields are text.
        InteractionSource::Context(field) => !field.ends_with("Ms"),
        InteractionSource::Branch(field) => field == "id" || field == "peerId",
        InteractionSource::Input(name) => {
            let input = parts.interaction.inputs.get(name);
            let kind = input.and_then(|input| input.token_type.as_deref());
            match kind.and_then(|kind| parts.contract.domains.get(kind)?.as_ref().ok()) {
                Some(ours) => ours.intersection(domain).is_some(),
                None => source_of(parts, source).is_some_and(|source| match source {
                    Source::Schema(schema) => schema.text("type") == Some("string"),
                    _ => false,
                }),
            }
        }
    }
}

/// The set of values that a source can produce.
fn source_of<'a>(parts: &Parts<'_, 'a>, source: &'a InteractionSource) -> Option<Source<'a>> {
    let contract = parts.contract;
    let schema = |name: &str| {
        let input = parts.interaction.inputs.get(name)?;
        contract.schema(input.schema.as_ref()?)
    };

    Some(match source {
        InteractionSource::Literal(value) => Source::Literal(value),
        InteractionSource::Context(field) => Source::context(field),
        InteractionSource::Branch(field) => match field.as_str() {
            // The attempt number and the fencing token are at least 1.
            "attempt" | "fence" => Source::Integer(1),
            // `branchesInput` is an array with one item per branch, which holds that branch's
            // `input`.
            "input" => {
                let manifest = schema(parts.interaction.dispatch.branches_input.as_ref()?)?;
                Source::Schema(destination(&manifest.get("items")?, "/input")?)
            }
            // The branch's `id` or `peerId`, of 1 to 128 characters.
            _ => Source::Text(1, 128),
        },
        InteractionSource::Input(name) => {
            let kind = parts.interaction.inputs.get(name)?.token_type.as_ref();
            match kind {
                Some(kind) => {
                    let domain = contract.domains.get(kind.as_str())?.as_ref().ok()?;
                    Source::Text(domain.shortest(), domain.longest())
                }
                None => Source::Schema(schema(name)?),
            }
        }
    })
}

/// Checks that each adapter's `inputSchema` equals the schema of the message that is passed to it.
fn check_adapters(model: &Model<'_>, parts: &Parts<'_, '_>, add: &mut Report<'_>) {
    let interaction = parts.interaction;
    let message = |endpoint: &Option<OperationRef<'_, '_>>| -> Option<crate::schema::Identity> {
        let payload = payload(endpoint.as_ref()?.operation.messages.first()?)?;
        model.schemas.identity(&payload).ok()
    };

    let request = message(&parts.request);
    let result = message(&parts.result);
    let adapters = [
        ("/correlation/verifier", &interaction.correlation.verifier, result),
        ("/aggregation", &interaction.aggregation, result),
        ("/delivery/adapter", &interaction.delivery.adapter, request),
    ];

    for (at, name, wanted) in adapters {
        let adapter = name.as_ref().and_then(|name| parts.contract.profile.adapters.get(name));
        let schema =
            adapter.and_then(|adapter| parts.contract.schema(adapter.input_schema.as_ref()?));
        let input_schema = schema.and_then(|schema| model.schemas.identity(&schema).ok());

        if adapter.is_some() && (input_schema != wanted || input_schema.is_none()) {
            let takes_request = at == "/delivery/adapter";
            let reason = match (takes_request, &parts.request, &parts.result) {
                (true, None, _) => "The interaction sends no request; remove this adapter.",
                (false, _, None) => "The interaction receives no results; remove this adapter.",
                _ => "The adapter's inputSchema must be the message's schema.",
            };
            add(BINDING_TYPE, at.to_owned(), reason.to_owned());
        }
    }
}
