//! The extractors of a page handler: an in-process API client, and the request's parameters.

use super::page::ErrorPage;
use crate::api::BASE;
use crate::identity::VerifiedToken;
use crate::{CallError, Caller};
use application_core::operator::Principal;
use axum::body::to_bytes;
use axum::extract::{FromRequest, FromRequestParts, RawQuery, Request};
use axum::http::header::REFERER;
use axum::http::request::Parts;
use axum::http::{Method, Uri};
use axum::{Extension, Router};
use serde::de::DeserializeOwned;
use serde_json::Value;
use std::collections::BTreeMap;
use url::form_urlencoded::{Serializer, byte_serialize, parse};

/// The signed-in principal, and an API client that acts as it.
pub(crate) struct Context {
    pub(crate) who: Principal,
    /// The page's path.
    pub(crate) path: String,
    /// Whether an SSO proxy supplied the token, so that the console cannot end the session.
    pub(crate) forwarded: bool,
    caller: Caller,
}

/// Marks a request whose token an SSO proxy supplied.
#[derive(Clone)]
pub(crate) struct Forwarded;

impl FromRequestParts<Router> for Context {
    type Rejection = !;

    async fn from_request_parts(parts: &mut Parts, api: &Router) -> Result<Self, !> {
        let who = parts
            .extensions
            .get::<Principal>()
            .cloned()
            .expect("the authentication layer sets the principal");

        let token = parts.extensions.get::<VerifiedToken>().cloned();
        let token = token.expect("the authentication layer sets the token");
        let caller = Caller::Here(api.clone().layer((Extension(who.clone()), Extension(token))));
        Ok(Self {
            who,
            path: parts.uri.path().to_owned(),
            forwarded: parts.extensions.get::<Forwarded>().is_some(),
            caller,
        })
    }
}

impl Context {
    /// Reads a resource. `path` is relative to [`BASE`].
    pub(crate) async fn get<T: DeserializeOwned>(&self, path: &str) -> Result<T, ErrorPage> {
        Ok(self.caller.see(&format!("{BASE}{path}")).await?)
    }

    /// Reads a resource that may not exist.
    pub(crate) async fn find<T: DeserializeOwned>(
        &self,
        path: &str,
    ) -> Result<Option<T>, ErrorPage> {
        match self.get(path).await {
            Err(error) if error.0.status == 404 => Ok(None),
            found => found.map(Some),
        }
    }

    /// Executes an action at most once per key.
    pub(crate) async fn post(
        &self,
        path: &str,
        key: &str,
        body: &Value,
    ) -> Result<Value, ErrorPage> {
        let done = self.caller.act(&format!("{BASE}{path}"), key, body).await;
        done.map_err(ErrorPage::from)
    }
}

impl From<CallError> for ErrorPage {
    fn from(error: CallError) -> Self {
        match error {
            CallError::Refused(problem) => Self(problem),
            // Only an edited URL or form gets here.
            CallError::Address(_) => Self::new(
                400,
                "The URL or the form's hidden `key` field contains invalid characters. Nothing was changed; open the form again.",
            ),
            // An in-process call has no transport errors.
            other => Self::new(500, &other.to_string()),
        }
    }
}

/// Percent-encodes a path segment.
pub(crate) fn segment(name: &str) -> String {
    let name: String = byte_serialize(name.as_bytes()).collect();
    name.replace('+', "%20")
}

/// A path with a query string.
pub(crate) fn url(path: &str, query: &[(&str, &str)]) -> String {
    let query = Serializer::new(String::new()).extend_pairs(query).finish();
    format!("{path}?{query}")
}

/// Query or form parameters. Blank values are omitted.
#[derive(Debug, Clone, Default)]
pub(crate) struct Params(BTreeMap<String, String>);

impl Params {
    pub(crate) fn read(text: &[u8]) -> Self {
        let params = parse(text).map(|(name, text)| (name.into_owned(), text.trim().to_owned()));
        Self(params.filter(|(_, text)| !text.is_empty()).collect())
    }

    /// The query's parameters, overridden by the submitted form's.
    pub(crate) fn of_form(address: &Uri, body: &[u8]) -> Self {
        let from_query = Self::read(address.query().unwrap_or_default().as_bytes());
        parse(body).fold(from_query, |params, (name, text)| {
            params.with(&name, Some(text.trim()).filter(|text| !text.is_empty()))
        })
    }

    pub(crate) fn get(&self, name: &str) -> Option<&str> {
        self.0.get(name).map(String::as_str)
    }

    /// The parameters whose names start with `prefix`, without it, ordered by name.
    pub(crate) fn with_prefix<'p>(
        &'p self,
        prefix: &'p str,
    ) -> impl Iterator<Item = (&'p str, &'p str)> {
        self.0
            .iter()
            .filter_map(move |(name, text)| Some((name.strip_prefix(prefix)?, text.as_str())))
    }

    /// The parameters that identify a form's target: all but those that are entered in its
    /// `fields`, and its hidden idempotency `key` and `seen` version.
    pub(crate) fn target(&self, fields: &[&str]) -> Self {
        let mut params = self.clone();
        let entered = |name: &str| fields.contains(&name) || ["key", "seen"].contains(&name);
        params.0.retain(|name, _| !entered(name));
        params
    }

    /// A copy with one parameter replaced or removed.
    pub(crate) fn with(&self, name: &str, text: Option<&str>) -> Self {
        let mut params = self.clone();
        params.0.remove(name);
        if let Some(text) = text {
            params.0.insert(name.to_owned(), text.to_owned());
        }
        params
    }

    /// A copy with only these parameters.
    pub(crate) fn only(&self, names: &[&str]) -> Self {
        let mut params = self.clone();
        params.0.retain(|name, _| names.contains(&name.as_str()));
        params
    }

    /// The reference and reason as a query string, to prefill the following steps.
    pub(crate) fn reasons(&self) -> String {
        self.only(&["reference", "reason"]).query()
    }

    /// As a query string.
    pub(crate) fn query(&self) -> String {
        Serializer::new(String::new()).extend_pairs(&self.0).finish()
    }
}

impl<S: Send + Sync> FromRequestParts<S> for Params {
    type Rejection = !;

    async fn from_request_parts(parts: &mut Parts, state: &S) -> Result<Self, !> {
        let RawQuery(query) = RawQuery::from_request_parts(parts, state).await?;
        Ok(Self::read(query.unwrap_or_default().as_bytes()))
    }
}

/// A request to show a form, or its submission.
pub(crate) struct Form {
    /// Whether this is the submission.
    pub(crate) sent: bool,
    /// The idempotency key, generated when the form is first shown.
    pub(crate) key: String,
    pub(crate) params: Params,
}

impl Form {
    /// The parameter that keeps the URL of the page from which the form was opened.
    pub(crate) const ORIGIN: &str = "return";

    /// The console page from which the form was opened, or else `default`.
    pub(crate) fn origin_or(&self, default: &str) -> String {
        let origin = self.params.get(Self::ORIGIN).and_then(console_page);
        origin.unwrap_or_else(|| default.to_owned())
    }
}

/// The path and query of a URL, if it is a console page to which an action can return.
fn console_page(url: &str) -> Option<String> {
    let url: Uri = url.parse().ok()?;
    let page = url.path().strip_prefix("/console")?;
    let is_page = page.is_empty() || page.starts_with('/');
    let is_sign_in = ["/sign-in", "/sso", "/callback"].contains(&page);
    url.path_and_query().filter(|_| is_page && !is_sign_in).map(ToString::to_string)
}

impl<S: Send + Sync> FromRequest<S> for Form {
    type Rejection = !;

    async fn from_request(request: Request, _: &S) -> Result<Self, !> {
        let (head, body) = request.into_parts();
        // The guard has already read the body and limited its size.
        let body = to_bytes(body, usize::MAX).await.unwrap_or_default();
        let mut params = Params::of_form(&head.uri, &body);
        if head.method == Method::GET && params.get(Self::ORIGIN).is_none() {
            let referrer =
                head.headers.get(REFERER).and_then(|url| console_page(url.to_str().ok()?));
            // A sign-in happens at the form's own URL.
            let origin = referrer.filter(|url| url.split('?').next() != Some(head.uri.path()));
            params = params.with(Self::ORIGIN, origin.as_deref());
        }

        let key = params.get("key").map(str::to_owned);
        Ok(Self {
            sent: head.method == Method::POST,
            key: key.unwrap_or_else(|| uuid::Uuid::new_v4().to_string()),
            params,
        })
    }
}
