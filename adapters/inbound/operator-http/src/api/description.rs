//! The OpenAPI 3.1 document, generated from the handlers.
//! Parts common to all routes are added here.

use super::paths;
use crate::history::api::search::{HistoryQuery, TailQuery};
use library_operator_api::approvals::AuditSearch;
use library_operator_api::view::{AggregateQuery, EventFilter};
use library_operator_api::wire::{Current, Problem};
use utoipa::ToSchema;
use utoipa::openapi::path::{Operation, Parameter, ParameterBuilder, ParameterIn};
use utoipa::openapi::schema::Type;
use utoipa::openapi::security::{HttpAuthScheme, HttpBuilder, SecurityScheme};
use utoipa::openapi::{
    ComponentsBuilder, ContentBuilder, InfoBuilder, ObjectBuilder, OpenApi, Ref, RefOr, Required,
    ResponseBuilder,
};

/// The OpenAPI document.
pub fn description() -> OpenApi {
    let mut api = paths().into_openapi();
    api.info = InfoBuilder::new()
        .title("Countersign operator API")
        .version("1")
        .description(Some(
            "Inspect a transactional outbox and its consumers, \
             and resolve failed events and held records. Every POST needs an `Idempotency-Key`: \
             repeating an action with the same key returns the first result and changes nothing.",
        ))
        .build();

    let mut components = ComponentsBuilder::from(api.components.take().unwrap_or_default())
        .schema_from::<Problem>()
        .schema_from::<Current>()
        .schema_from::<EventFilter>()
        .schema_from::<AuditSearch>()
        .schema_from::<HistoryQuery>()
        .schema_from::<TailQuery>()
        .schema_from::<AggregateQuery>()
        .schema_from::<library_operator_api::scheduled::ScheduledQuery>()
        .schema_from::<library_operator_api::erasure::ErasureQuery>()
        .schema_from::<library_operator_api::reconciliation::DiscrepancyQuery>()
        .schema_from::<library_operator_api::verification::PageQuery>()
        .build();

    let token = HttpBuilder::new().scheme(HttpAuthScheme::Bearer).bearer_format("JWT").build();
    components.add_security_scheme("token", SecurityScheme::Http(token));
    api.components = Some(components);

    for item in api.paths.paths.values_mut() {
        if let Some(post) = &mut item.post {
            post.parameters.get_or_insert_default().push(RefOr::T(key()));
        }
        for operation in [&mut item.get, &mut item.post].into_iter().flatten() {
            add_problems(operation);
        }
    }
    api
}

fn add_problems(operation: &mut Operation) {
    let problem =
        ContentBuilder::new().schema(Some(Ref::from_schema_name(Problem::name()))).build();
    let response = ResponseBuilder::new()
        .description("An error (RFC 9457). `code` is stable, and `detail` says what to do")
        .content("application/problem+json", problem)
        .build();
    for status in ["4XX", "5XX"] {
        operation.responses.responses.insert(status.to_owned(), RefOr::T(response.clone()));
    }
}

fn key() -> Parameter {
    let text =
        ObjectBuilder::new().schema_type(Type::String).pattern(Some("^[A-Za-z0-9._:-]{1,128}$"));
    ParameterBuilder::new()
        .name("Idempotency-Key")
        .parameter_in(ParameterIn::Header)
        .required(Required::True)
        .description(Some(
            "A unique key for this action, such as a UUID. Reuse it only to retry the same request",
        ))
        .schema(Some(text))
        .build()
}
