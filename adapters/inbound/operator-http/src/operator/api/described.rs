//! Generates a route and an OpenAPI operation from an operator action's *descriptor*, which
//! declares its path, its *subject* (the object named in that path), its options and its
//! permissions.

use super::actions::{rejected, respond};
use crate::api::problem::{ApiError, Code};
use crate::api::request::{Key, PathId, Reasoned as _, Who, read_json};
use crate::api::{Api, BASE, validate};
use application_core::operator::actions::{ActionKind, Descriptor, Format, Invocation, Parameter};
use application_core::operator::submit;
use axum::extract::{FromRequestParts as _, Request, State};
use axum::response::Response;
use axum::routing::post;
use library_operator_api::wire::{Outcome, ReasonRequest, Reasons};
use serde_json::json;
use utoipa::openapi::path::{
    HttpMethod, Operation, OperationBuilder, ParameterBuilder, ParameterIn, Paths,
};
use utoipa::openapi::request_body::RequestBodyBuilder;
use utoipa::openapi::schema::{KnownFormat, Schema, SchemaFormat, Type};
use utoipa::openapi::security::SecurityRequirement;
use utoipa::openapi::{ContentBuilder, ObjectBuilder, Ref, RefOr, Required, ResponseBuilder};
use utoipa::{PartialSchema as _, ToSchema as _};
use utoipa_axum::router::UtoipaMethodRouter;

/// An action's POST route, with its OpenAPI schema and operation.
pub(crate) fn route(kind: ActionKind) -> UtoipaMethodRouter<Api> {
    let descriptor = kind.descriptor();
    let schemas = vec![(schema_name(descriptor), body_schema(descriptor))];
    let mut paths = Paths::new();
    let path = format!("{BASE}{}", descriptor.route);
    paths.add_path_operation(path, vec![HttpMethod::Post], operation(descriptor));
    let handler = post(move |State(api): State<Api>, request: Request| handle(kind, api, request));
    (schemas, paths, handler)
}

/// Validates a request against the action's descriptor, and executes the action. The extractors are
/// called by hand, because only the descriptor knows whether the path has a subject.
async fn handle(kind: ActionKind, api: Api, request: Request) -> Result<Response, ApiError> {
    let descriptor = kind.descriptor();
    let (mut parts, body) = request.into_parts();
    let Who(principal) = Who::from_request_parts(&mut parts, &api).await?;
    let mut subject = None;
    if let Some(parameter) = &descriptor.subject {
        let PathId(value) = PathId::<String>::from_request_parts(&mut parts, &api).await?;
        if !parameter.format.accepts(&value) {
            return Err(Code::NOT_FOUND.into());
        }
        subject = Some((parameter.name, value));
    }

    let Key(key) = Key::from_request_parts(&mut parts, &api).await?;
    let body = read_json(Request::from_parts(parts, body)).await?;
    let schema = validate::compiled(descriptor.name, || json!(body_schema(descriptor)));
    let body = validate::checked(&schema, &body)?;

    // An argument's value comes from the path if it is the subject, and otherwise from the body.
    let argument = |name: &str| match &subject {
        Some((parameter, value)) if *parameter == name => Some(value.as_str()),
        _ => body[name].as_str(),
    };
    let invocation =
        Invocation::new(kind, argument).map_err(|error| ApiError::invalid(format!("/{error}")))?;

    let text = |name: &str| body[name].as_str().map(str::to_owned);
    let reasons = Reasons {
        reason_code: text("reasonCode").unwrap_or_default(),
        reason: text("reason").unwrap_or_default(),
        reference: text("reference").unwrap_or_default(),
        approval: text("approval"),
    };
    let outcome = submit(&api.operators, &principal, &key, reasons.why()?, invocation).await?;
    outcome.map(respond).map_err(rejected)
}

/// The action's OpenAPI operation.
fn operation(descriptor: &Descriptor) -> Operation {
    let json =
        |schema: &str| ContentBuilder::new().schema(Some(Ref::from_schema_name(schema))).build();
    let body = RequestBodyBuilder::new()
        .content("application/json", json(&schema_name(descriptor)))
        .required(Some(Required::True));
    let response = ResponseBuilder::new()
        .description("The result, which is also returned for a repeated request")
        .content("application/json", json(&Outcome::name()));

    let subject = descriptor.subject.iter().map(|subject| {
        ParameterBuilder::new()
            .name(subject.name)
            .parameter_in(ParameterIn::Path)
            .required(Required::True)
            .description(Some(subject.help))
            .schema(Some(ObjectBuilder::new().schema_type(Type::String)))
            .build()
    });

    let tag = if descriptor.route.starts_with("/subscriptions/") { "inbox" } else { "outbox" };
    // Operation ids that were already released are bare verbs, and must stay. Verbs are not unique
    // across command groups, so these two groups use the action's full name.
    let id = match descriptor.command {
        ["contracts" | "scheduled", _] => descriptor.name.to_owned(),
        [_, verb] => verb.replace('-', "_"),
    };

    let permissions = descriptor.permissions.iter().map(|permission| permission.as_str());
    OperationBuilder::new()
        .operation_id(Some(id))
        .tag(tag)
        .summary(Some(descriptor.summary))
        .parameters(Some(subject))
        .request_body(Some(body.build()))
        .response("200", response.build())
        .security(SecurityRequirement::new("token", permissions))
        .build()
}

/// `ReasonRequest` for an action without options, and otherwise a name such as
/// `AcceptClusterRequest`.
fn schema_name(descriptor: &Descriptor) -> String {
    if descriptor.options.is_empty() {
        return ReasonRequest::name().into_owned();
    }
    let words = descriptor.name.split('_').chain(["request"]);
    words.map(|word| word[..1].to_uppercase() + &word[1..]).collect()
}

/// The schema of `ReasonRequest`, with the action's options.
fn body_schema(descriptor: &Descriptor) -> RefOr<Schema> {
    let mut schema = ReasonRequest::schema();
    if let RefOr::T(Schema::Object(body)) = &mut schema {
        for option in descriptor.options {
            body.description = Some(descriptor.summary.to_owned());
            body.properties.insert(option.name.to_owned(), option_schema(option));
            body.required.extend(option.required.then(|| option.name.to_owned()));
        }
    }
    schema
}

/// Every option is sent as a string, whose pattern depends on its format.
fn option_schema(option: &Parameter) -> RefOr<Schema> {
    let text = ObjectBuilder::new().schema_type(Type::String).description(Some(option.help));
    let (pattern, max_length) = match option.format {
        Format::Destination => ("^[a-z][a-z0-9-]{0,95}$", None),
        Format::Id => ("^[A-Za-z0-9][A-Za-z0-9._:-]{0,127}$", None),
        Format::Flag => ("^true$", None),
        Format::Aggregate => (r"^[^\x00-\x1f]+$", Some(256)),
        Format::Time => {
            return text.format(Some(SchemaFormat::KnownFormat(KnownFormat::DateTime))).into();
        }
        Format::Number => ("^[0-9]{1,9}$", None),
        // No control characters, and at least one character that is not blank.
        Format::Text => {
            (r"^[^\x00-\x1f\x7f-\x9f]*[^\x00-\x20\x7f-\xa0][^\x00-\x1f\x7f-\x9f]*$", Some(1_000))
        }
    };

    text.pattern(Some(pattern)).max_length(max_length).into()
}
