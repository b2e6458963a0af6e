//! Warns about interactions that pass `bundle check`, but that the executor cannot run, or cannot
//! run reliably.

use super::interactions::{self, Parts};
use super::native;
use crate::code::{BINDING_CORRELATION, BINDING_TYPE, INTERACTION_RETENTION};
use crate::documents::Node;
use crate::finding::Findings;
use crate::model::{Contract, Model};
use crate::profile::{CorrelationField, Interaction};
use crate::schema::sole_required;
use crate::strict::escaped;
use serde_json::Value;

pub(crate) fn warn(model: &Model<'_>, warnings: &mut Findings) {
    for parts in interactions::all(model) {
        check_aggregation(&parts, warnings);
        check_correlation_bindings(&parts, warnings);
        check_result_consumers(model, &parts, warnings);
    }
}

/// The adapter that combines the results must be able to produce the declared output.
fn check_aggregation(parts: &Parts<'_, '_>, warnings: &mut Findings) {
    if let Some(reason) = aggregation_mismatch(parts.contract, parts.interaction) {
        let reason = format!("The interaction will be rejected: {reason}.");
        warnings.add(BINDING_TYPE, parts.at("/aggregation"), reason);
    }
}

/// The *correlation fields* match a result to its request, and the executor sets them. A payload
/// *binding*, which says where a field gets its value, must not fill an object that contains one.
fn check_correlation_bindings(parts: &Parts<'_, '_>, warnings: &mut Findings) {
    for CorrelationField { pointer, .. } in parts.interaction.correlation_fields() {
        if let Some(parent) = parts.interaction.bound_parent(pointer) {
            let reason = "This binding contains correlation fields, which the executor overwrites; bind each field separately.";
            warnings.add(
                BINDING_CORRELATION,
                parts.at(format!("/bindings/payload/{}", escaped(parent))),
                reason,
            );
        }
    }
}

/// Results need a single JetStream consumer and, if delivery is durable, a stream of their own.
fn check_result_consumers<'a>(model: &Model<'a>, parts: &Parts<'_, 'a>, warnings: &mut Findings) {
    let request_stream = parts.request.and_then(|endpoint| native::published(model, &endpoint));
    let cancel_result = parts.interaction.completion.cancel_result_operation.as_ref();

    for (member, operation) in [
        ("/resultOperation", parts.result),
        (
            "/completion/cancelResultOperation",
            cancel_result.and_then(|name| parts.contract.own(name)),
        ),
    ] {
        let Some(consumer) = operation.and_then(|endpoint| native::consumer(model, &endpoint))
        else {
            continue;
        };

        let (name, stream) = (consumer.name(), consumer.stream.text("name"));
        // A name with a placeholder stands for one consumer per value of that parameter.
        if name.contains('{') {
            let reason = format!(
                "The executor cannot run this application, because results need a single consumer; remove the \
                 placeholder from {name}, and use `*` in its filter_subject."
            );
            warnings.add(INTERACTION_RETENTION, parts.at(member), reason);
        }

        if parts.interaction.delivery.state == "durable"
            && request_stream
                .as_ref()
                .is_some_and(|request_stream| request_stream.text("name") == stream)
        {
            let reason = format!(
                "Requests and results share stream {stream}, so later requests can fill it and make accepted \
                 operations fail. Give the results their own stream."
            );
            warnings.add(INTERACTION_RETENTION, parts.at(member), reason);
        }
    }
}

/// Explains the mismatch if a built-in aggregation adapter returns a type that its `outputSchema`
/// forbids.
pub(crate) fn aggregation_mismatch(
    contract: &Contract<'_>,
    interaction: &Interaction,
) -> Option<String> {
    let adapter = contract.profile.adapters.get(interaction.aggregation.as_ref()?)?;
    let schema = contract.schema(adapter.output_schema.as_ref()?)?;
    // If the schema requires exactly one property, the adapter's value goes into that property.
    let field = sole_required(&schema);
    let value = match field {
        Some(field) => schema.member("properties").and_then(|all| all.get(field)),
        None => Some(schema.clone()),
    };
    let value = value.as_ref();
    let (output, fits) = match adapter.version.as_str() {
        "count.v1" => ("an integer", allows(value, "integer") || allows(value, "number")),
        "list.v1" => {
            let items = value.and_then(|schema| schema.get("items"));
            ("an array of results", allows(value, "array") && allows(items.as_ref(), "object"))
        }
        _ => return None,
    };
    let fits = fits && (field.is_none() || allows(Some(&schema), "object"));

    (!fits).then(|| {
        format!(
            "{} returns {output}, which its outputSchema does not allow; declare that type, \
             either directly or as the only required property of an object",
            adapter.version
        )
    })
}

/// Whether a schema permits this JSON type. An absent schema or `type` permits all.
fn allows(schema: Option<&Node<'_>>, kind: &str) -> bool {
    match schema.and_then(|schema| schema.value.get("type")) {
        Some(Value::Array(kinds)) => kinds.iter().any(|declared| declared == kind),
        declared => declared.is_none_or(|declared| declared == kind),
    }
}
