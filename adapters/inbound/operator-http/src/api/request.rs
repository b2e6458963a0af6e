//! Extractors for the parts of a request, and parsers that name the offending field.

use super::Api;
use super::problem::{ApiError, Code};
use super::validate::{self, TIMESTAMP};
use application_core::operator::ports::OperatorAction;
use application_core::operator::{ActionRequest, Justification, Principal};
use axum::body::Bytes;
use axum::extract::{FromRequest, FromRequestParts, Path, Request};
use axum::http::header::{CONTENT_ENCODING, CONTENT_TYPE};
use axum::http::request::Parts;
use domain_core::identity::{ActReference, CommandId, IdentityError, ReasonCode, ReasonText};
use domain_core::instant::DatabaseInstant;
use library_operator_api::timestamp;
use library_operator_api::wire::Reasons;
use serde::de::DeserializeOwned;
use serde_json::{Map, Value};
use shared_contract::json;
use std::str::FromStr;
use utoipa::ToSchema;

/// A JSON body that is valid under its schema.
pub(crate) struct Body<T>(pub(crate) T);

/// A query string that is valid under its schema.
pub(crate) struct Query<T>(pub(crate) T);

/// The `Idempotency-Key` header.
pub(crate) struct Key(pub(crate) CommandId);

/// The id in the path. A malformed id is reported as not found.
pub(crate) struct PathId<T>(pub(crate) T);

/// The authenticated principal.
pub(crate) struct Who(pub(crate) Principal);

/// A request that carries the reason for an action.
pub(crate) trait Reasoned: Into<Reasons> {
    /// Parses the request's audit fields.
    fn why(self) -> Result<Justification, ApiError> {
        let reasons = self.into();
        Ok(Justification {
            reason_code: field("reasonCode", ReasonCode::parse(reasons.reason_code))?,
            reason: field("reason", ReasonText::parse(reasons.reason))?,
            reference: field("reference", ActReference::parse(reasons.reference))?,
            approval: optional("approval", reasons.approval.map(ActReference::parse))?,
        })
    }

    fn into_action(self, id: CommandId, action: OperatorAction) -> Result<ActionRequest, ApiError> {
        let why = self.why()?;
        Ok(ActionRequest { id, why, action })
    }
}

impl<T: Into<Reasons>> Reasoned for T {}

/// Attributes a parse error to a field.
pub(crate) fn field<T>(name: &str, parsed: Result<T, IdentityError>) -> Result<T, ApiError> {
    parsed.map_err(|error| ApiError::invalid(format!("/{name}: {error}")))
}

/// Attributes a parse error to an optional field.
pub(crate) fn optional<T>(
    name: &str,
    parsed: Option<Result<T, IdentityError>>,
) -> Result<Option<T>, ApiError> {
    field(name, parsed.transpose())
}

/// Parses one of an enum's values.
pub(crate) fn variant<T: Copy + ToString>(
    name: &str,
    all: &[T],
    text: &str,
) -> Result<T, ApiError> {
    let found = all.iter().find(|value| value.to_string() == text);
    found.copied().ok_or_else(|| {
        let all: Vec<_> = all.iter().map(T::to_string).collect();
        ApiError::invalid(format!("/{name}: must be one of {}", all.join(", ")))
    })
}

/// Parses an optional timestamp.
/// The schema's `date-time` format admits leap seconds that never occurred.
pub(crate) fn instant(name: &str, text: Option<&str>) -> Result<Option<DatabaseInstant>, ApiError> {
    let invalid = || ApiError::invalid(format!("/{name}: must be {TIMESTAMP}"));
    text.map(|text| timestamp::parse(text).ok_or_else(invalid)).transpose()
}

/// Reads a JSON request body.
pub(crate) async fn read_json(request: Request) -> Result<Value, ApiError> {
    let is_uncompressed = request.headers().get(CONTENT_ENCODING).is_none();
    let media_type =
        request.headers().get(CONTENT_TYPE).and_then(|media_type| media_type.to_str().ok());
    let media_type = media_type.and_then(|media_type| media_type.split(';').next()).map(str::trim);
    if !is_uncompressed
        || !media_type.is_some_and(|media_type| media_type.eq_ignore_ascii_case("application/json"))
    {
        return Err(Code::NOT_JSON.into());
    }
    let bytes =
        Bytes::from_request(request, &()).await.map_err(|_| ApiError::from(Code::TOO_LARGE))?;
    json::read(&bytes, json::MAXIMUM_DEPTH)
        .map_err(|error| ApiError::invalid(format!("request body: invalid JSON: {error}")))
}

impl<T: ToSchema + DeserializeOwned> FromRequest<Api> for Body<T> {
    type Rejection = ApiError;

    async fn from_request(request: Request, _: &Api) -> Result<Self, ApiError> {
        let value = read_json(request).await?;
        Ok(Self(validate::parse(&value)?))
    }
}

impl<T: ToSchema + DeserializeOwned> FromRequestParts<Api> for Query<T> {
    type Rejection = ApiError;

    async fn from_request_parts(parts: &mut Parts, _: &Api) -> Result<Self, ApiError> {
        let query = parts.uri.query().unwrap_or_default();
        let mut values = Map::new();
        let parameters = url::form_urlencoded::parse(query.as_bytes());
        for (name, text) in parameters.filter(|(name, _)| !validate::is_ignored::<T>(name)) {
            // A query has only text, so an integer field is converted before it is validated.
            let value = match validate::is_integer::<T>(&name).then(|| text.parse::<i64>()) {
                Some(Ok(number)) => number.into(),
                _ => Value::from(text.into_owned()),
            };
            if values.insert(name.to_string(), value).is_some() {
                let name = validate::pointer_to(&name);
                return Err(ApiError::invalid(format!(
                    "{name}: given twice; pass each query parameter once"
                )));
            }
        }
        Ok(Self(validate::parse(&values.into())?))
    }
}

impl FromRequestParts<Api> for Key {
    type Rejection = ApiError;

    async fn from_request_parts(parts: &mut Parts, _: &Api) -> Result<Self, ApiError> {
        let mut keys = parts.headers.get_all("idempotency-key").iter();
        let key = match (keys.next(), keys.next()) {
            (Some(key), None) => key.to_str().ok().and_then(|key| CommandId::parse(key).ok()),
            _ => None,
        };
        key.map(Self).ok_or_else(|| Code::KEY_MISSING.into())
    }
}

impl<T: FromStr> FromRequestParts<Api> for PathId<T> {
    type Rejection = ApiError;

    async fn from_request_parts(parts: &mut Parts, state: &Api) -> Result<Self, ApiError> {
        let text = Path::<String>::from_request_parts(parts, state).await.ok();
        let text = text.filter(|Path(text)| !text.contains(char::is_control));
        let id = text.and_then(|Path(text)| text.parse().ok());
        id.map(Self).ok_or_else(|| Code::NOT_FOUND.into())
    }
}

impl FromRequestParts<Api> for Who {
    type Rejection = ApiError;

    async fn from_request_parts(parts: &mut Parts, _: &Api) -> Result<Self, ApiError> {
        let principal = parts.extensions.get::<Principal>().cloned();
        principal.map(Self).ok_or_else(|| Code::NO_TOKEN.into())
    }
}
