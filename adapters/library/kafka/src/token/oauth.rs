//! The OAuth 2.0 client credentials grant (RFC 6749, section 4.4).
//!
//! Invariant: of an error response only the status and the standard error code are reported,
//! because a description may quote the request.

use super::request::{Token, send};
use crate::login::{LoginError, credential};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use domain_core::diagnosis::{Service, Step};
use library_http::{Bytes, Request, StatusCode, Uri, header};
use secrecy::{ExposeSecret as _, SecretString};
use serde_json::Value;
use std::time::{Duration, SystemTime};
use url::form_urlencoded;

/// Assumed when a response omits `expires_in`.
const DEFAULT_LIFETIME: Duration = Duration::from_mins(1);
const MAX_LIFETIME: Duration = Duration::from_hours(24);
/// RFC 6749, section 5.2.
const ERROR_CODES: [&str; 6] = [
    "invalid_request",
    "invalid_client",
    "invalid_grant",
    "unauthorized_client",
    "unsupported_grant_type",
    "invalid_scope",
];

/// An OAuth client that authenticates to its token endpoint with HTTP Basic.
#[derive(Debug, Clone)]
pub struct ClientCredentials {
    token_url: Uri,
    client_id: SecretString,
    client_secret: SecretString,
    scopes: Vec<String>,
    extensions: Vec<[String; 2]>,
}

impl ClientCredentials {
    /// A value that is equal for two logins that get their tokens in the same way.
    pub(super) fn settings(&self) -> impl PartialEq {
        let Self { token_url, client_id, client_secret, scopes, extensions } = self;
        (token_url, client_id.expose_secret(), client_secret.expose_secret(), scopes, extensions)
    }

    /// Describes the client. The endpoint is verified with the system CAs and reached through
    /// `HTTPS_PROXY` if set.
    ///
    /// # Errors
    /// [`LoginError::TokenUrl`] or [`LoginError::Credential`].
    pub fn new(
        token_url: &str,
        client_id: SecretString,
        client_secret: SecretString,
    ) -> Result<Self, LoginError> {
        Ok(Self {
            token_url: Self::parse_token_url(token_url)?,
            client_id: credential("client ID", client_id)?,
            client_secret: credential("client secret", client_secret)?,
            scopes: Vec::new(),
            extensions: Vec::new(),
        })
    }

    /// Adds a scope to the token request.
    #[must_use]
    pub fn scope(mut self, scope: &str) -> Self {
        self.scopes.push(scope.to_owned());
        self
    }

    /// Adds a SASL extension for the broker, such as `logicalCluster=lkc-123`.
    pub fn extension(mut self, pair: &str) -> Result<Self, LoginError> {
        self.extensions.push(Self::parse_extension(pair)?);
        Ok(self)
    }

    /// Validates a token endpoint's URL.
    pub fn parse_token_url(token_url: &str) -> Result<Uri, LoginError> {
        let token_url = token_url.parse().ok().filter(|url: &Uri| {
            matches!(url.scheme_str(), Some("http" | "https"))
                && url.authority().is_some_and(|host| !host.as_str().contains('@'))
        });
        token_url.ok_or(LoginError::TokenUrl)
    }

    /// Splits a SASL extension into its name and value.
    pub fn parse_extension(pair: &str) -> Result<[String; 2], LoginError> {
        let valid = pair.split_once('=').filter(|(name, value)| {
            !matches!(*name, "" | "auth")
                && name.bytes().all(|byte| byte.is_ascii_alphabetic())
                && !value.is_empty()
                && value.bytes().all(|byte| byte.is_ascii_graphic())
        });
        let (name, value) = valid.ok_or(LoginError::Extension)?;
        Ok([name.to_owned(), value.to_owned()])
    }

    pub(super) async fn fetch(&self, now: SystemTime) -> Result<Token, String> {
        let response = send(self.request()).await;
        let response = response
            .map_err(|error| format!("the OAuth token endpoint is unavailable: {error}"))?;

        let status = response.status();
        let (value, lifetime) = parse_response(status, response.body()).map_err(|error| {
            let is_refused = matches!(status.as_u16(), 400 | 401 | 403);
            let step = if is_refused { Step::Login } else { Step::Protocol };
            let url = &self.token_url;
            format!("{error}: {}", library_http::diagnosis(Service::TokenIssuer, step, url, ""))
        })?;
        Ok(Token { value, issued: now, lifetime, extensions: self.extensions.clone() })
    }

    fn request(&self) -> Request<Bytes> {
        let mut form = form_urlencoded::Serializer::new(String::new());
        form.append_pair("grant_type", "client_credentials");
        if !self.scopes.is_empty() {
            form.append_pair("scope", &self.scopes.join(" "));
        }

        // Section 2.3.1 form-encodes both parts.
        // A literal tilde also suits servers that do not decode them.
        let basic = [&self.client_id, &self.client_secret].map(|part| {
            let encoded = form_urlencoded::byte_serialize(part.expose_secret().as_bytes());
            encoded.collect::<String>().replace("%7E", "~")
        });

        Request::post(&self.token_url)
            .header(header::AUTHORIZATION, format!("Basic {}", STANDARD.encode(basic.join(":"))))
            .header(header::CONTENT_TYPE, "application/x-www-form-urlencoded")
            .header(header::ACCEPT, "application/json")
            .header(header::USER_AGENT, "countersign")
            .body(form.finish().into())
            .expect("the URL is parsed and the headers are ASCII")
    }
}

/// The access token in the token endpoint's response, and its lifetime.
fn parse_response(status: StatusCode, body: &[u8]) -> Result<(SecretString, Duration), String> {
    let body: Value = serde_json::from_slice(body).unwrap_or_default();
    if !status.is_success() {
        let code = ERROR_CODES.iter().find(|code| body["error"] == **code);
        let code = code.map(|code| format!(" ({code})")).unwrap_or_default();
        return Err(format!("the OAuth token endpoint answered {status}{code}"));
    }

    let token = body["access_token"]
        .as_str()
        .filter(|token| !token.is_empty() && token.bytes().all(|byte| byte.is_ascii_graphic()))
        .ok_or("the OAuth token endpoint's response has no valid access_token")?;

    let seconds = match &body["expires_in"] {
        Value::Null => Some(DEFAULT_LIFETIME.as_secs()),
        Value::String(seconds) => seconds.parse().ok(),
        seconds => seconds.as_u64(),
    };
    let seconds = seconds
        .filter(|seconds| *seconds > 0)
        .ok_or("the OAuth token endpoint's expires_in is not a positive whole number")?;
    Ok((token.into(), Duration::from_secs(seconds).min(MAX_LIFETIME)))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn client(url: &str) -> Result<ClientCredentials, LoginError> {
        ClientCredentials::new(url, "a:b".into(), "c+d~".into())
    }

    #[test]
    fn encodes_credentials_and_scopes() {
        let request = client("https://localhost/token")
            .unwrap()
            .scope("api://kafka")
            .scope("write")
            .request();
        assert_eq!(request.body(), "grant_type=client_credentials&scope=api%3A%2F%2Fkafka+write");
        assert_eq!(
            request.headers()[header::AUTHORIZATION],
            format!("Basic {}", STANDARD.encode("a%3Ab:c%2Bd~"))
        );
    }

    #[test]
    fn rejects_malformed_urls_and_extensions() {
        for url in ["localhost", "ftp://localhost/", "https://a:b@localhost/"] {
            assert_eq!(client(url).err(), Some(LoginError::TokenUrl), "{url}");
        }
        for pair in ["name", "=v", "auth=v", "a_b=v", "a=", "a=\u{1}"] {
            let result = client("https://localhost/").unwrap().extension(pair);
            assert_eq!(result.err(), Some(LoginError::Extension), "{pair}");
        }
    }

    #[test]
    fn parses_lifetimes() {
        for (expires_in, expected) in [
            ("300", Some(300)),
            ("\"300\"", Some(300)),
            ("null", Some(60)),
            ("18446744073709551615", Some(86_400)),
            ("0", None),
            ("-1", None),
        ] {
            let body = format!(r#"{{"access_token":"t","expires_in":{expires_in}}}"#);
            let parsed = parse_response(StatusCode::OK, body.as_bytes()).ok();
            assert_eq!(parsed.map(|(_, lifetime)| lifetime.as_secs()), expected, "{body}");
        }
    }

    #[test]
    fn errors_do_not_quote_the_response() {
        for (status, body, ending) in [
            (
                401,
                r#"{"error":"invalid_client","error_description":"hunter2"}"#,
                "(invalid_client)",
            ),
            (400, r#"{"error":"hunter2"}"#, "400 Bad Request"),
            (200, "<html>hunter2", "access_token"),
            (200, r#"{"access_token":"hunter2\u0001"}"#, "access_token"),
        ] {
            let error =
                parse_response(StatusCode::from_u16(status).unwrap(), body.as_bytes()).unwrap_err();
            assert!(error.ends_with(ending) && !error.contains("hunter2"), "{error}");
        }
    }
}
