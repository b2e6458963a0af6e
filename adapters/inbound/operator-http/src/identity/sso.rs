//! The OpenID Connect authorization code flow with PKCE, towards the identity provider.
//!
//! Invariant: nothing about a sign-in is kept in this process, so another process, or this one
//! after a restart, can finish it. An error quotes the provider only through [`describe_error`],
//! which removes secrets.

use crate::remote;
use application_core::inbox::consume::chain;
use axum::http::Uri;
use futures_util::future::BoxFuture;
use oauth2::basic::{
    BasicErrorResponse, BasicRevocationErrorResponse, BasicTokenIntrospectionResponse,
    BasicTokenType,
};
use oauth2::{
    AsyncHttpClient, AuthType, AuthUrl, AuthorizationCode, ClientId, ClientSecret, CsrfToken,
    EndpointNotSet, EndpointSet, ExtraTokenFields, HttpRequest, HttpResponse, PkceCodeChallenge,
    PkceCodeVerifier, RedirectUrl, RequestTokenError, Scope, StandardRevocableToken,
    StandardTokenResponse, TokenUrl,
};
use secrecy::{ExposeSecret, SecretString};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::fmt;
use std::time::Duration;
use tokio::sync::Mutex;
use tokio::time::Instant;
use url::Url;
use url::form_urlencoded::byte_serialize;

/// How long the provider's metadata is reused, and how long a failure to load it is.
const METADATA_TTL: Duration = Duration::from_secs(300);
const FAILURE_TTL: Duration = Duration::from_secs(10);
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);
const RESPONSE_BYTES: usize = 1024 * 1024;
/// The random bytes in the `state` parameter.
const STATE_BYTES: u32 = 24;
const REDACTED: &str = "[redacted]";
/// A longer word in a provider's error may be a token, and is redacted.
const MAX_WORD_BYTES: usize = 66;
/// The length at which a provider's error is cut.
const MAX_ERROR_CHARS: usize = 400;

/// Reads a secret's current value, so that it can be rotated without a restart.
type ReadSecret = Box<dyn Fn() -> Result<SecretString, String> + Send + Sync>;

/// The console's registration at the identity provider.
pub struct SsoClient {
    /// The client ID, which is the audience of its ID tokens.
    pub id: String,
    /// `None` for a public client.
    pub secret: Option<ReadSecret>,
    /// The URL of `/console/callback`, as browsers reach it.
    pub redirect_url: Url,
    /// The scopes to request besides `openid`.
    pub scopes: Vec<String>,
}

impl fmt::Debug for SsoClient {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SsoClient").field("id", &self.id).finish_non_exhaustive()
    }
}

/// A sign-in that has begun. The browser keeps it.
pub(crate) struct Attempt {
    /// The `state` parameter, which is also the ID token's nonce.
    pub(crate) state: String,
    /// The PKCE code verifier.
    pub(crate) verifier: String,
}

#[derive(Debug)]
pub(crate) struct Sso {
    issuer: String,
    pub(super) client: SsoClient,
    /// The last result of discovery, and when it expires.
    metadata: Mutex<Option<(Result<Metadata, String>, Instant)>>,
}

/// The members of the provider's discovery document that are used here.
#[derive(Debug, Clone, Deserialize)]
struct Metadata {
    issuer: String,
    authorization_endpoint: AuthUrl,
    token_endpoint: TokenUrl,
    #[serde(default)]
    token_endpoint_auth_methods_supported: Vec<String>,
    #[serde(default)]
    subject_types_supported: Vec<String>,
}

#[derive(Debug, Serialize, Deserialize)]
struct IdToken {
    id_token: Option<String>,
}

impl ExtraTokenFields for IdToken {}

/// A client whose token responses have an ID token. `Endpoint` says whether its authorization and
/// token URLs are set.
type Client<Endpoint> = oauth2::Client<
    BasicErrorResponse,
    StandardTokenResponse<IdToken, BasicTokenType>,
    BasicTokenIntrospectionResponse,
    StandardRevocableToken,
    BasicRevocationErrorResponse,
    Endpoint,
    EndpointNotSet,
    EndpointNotSet,
    EndpointNotSet,
    Endpoint,
>;

/// Sends the `oauth2` crate's requests with the shared client, which follows no redirects.
struct Http;

impl<'c> AsyncHttpClient<'c> for Http {
    type Error = library_http::Diagnosis;
    type Future = BoxFuture<'c, Result<HttpResponse, Self::Error>>;

    fn call(&'c self, request: HttpRequest) -> Self::Future {
        Box::pin(async move {
            let response = remote::ask_issuer(request, RESPONSE_BYTES, RESPONSE_TIMEOUT).await?;
            Ok(response.map(|body| without_expiry(&body)))
        })
    }
}

/// Entra ID's v1 endpoint sends `expires_in` as a string, which the `oauth2` crate rejects.
/// The ID token has its own expiry.
fn without_expiry(body: &[u8]) -> Vec<u8> {
    let Ok(Value::Object(mut members)) = serde_json::from_slice::<Value>(body) else {
        return body.to_vec();
    };
    members.remove("expires_in");
    Value::Object(members).to_string().into_bytes()
}

/// A provider's `error` and `error_description` as one bounded line, without `secrets` or words
/// that may be tokens.
pub(crate) fn describe_error(error: &str, description: Option<&str>, secrets: &[&str]) -> String {
    let mut text = format!("`{error:.64}` {}", description.unwrap_or_default());
    for secret in secrets.iter().filter(|secret| !secret.is_empty()) {
        let encoded: String = byte_serialize(secret.as_bytes()).collect();
        text = text.replace(secret, REDACTED).replace(&encoded, REDACTED);
    }
    let words = text
        .split_whitespace()
        .map(|word| if word.len() > MAX_WORD_BYTES { REDACTED } else { word });
    let line = words.collect::<Vec<_>>().join(" ");
    line.chars().filter(|character| !character.is_control()).take(MAX_ERROR_CHARS).collect()
}

impl Sso {
    pub(super) fn new(issuer: String, client: SsoClient) -> Self {
        Self { issuer, client, metadata: Mutex::default() }
    }

    /// Whether browsers reach the console over HTTPS.
    pub(crate) fn is_https(&self) -> bool {
        self.client.redirect_url.scheme() == "https"
    }

    /// Reads the client secret and the provider's metadata.
    pub(super) async fn check(&self) -> Result<(), String> {
        self.oauth(self.secret()?.as_ref()).await.map(drop)
    }

    /// Whether the provider gives each client another `sub` for one person.
    pub(super) async fn has_only_pairwise_subjects(&self) -> Result<bool, String> {
        Ok(self.metadata().await?.subject_types_supported == ["pairwise"])
    }

    /// The URL at which the operator signs in.
    pub(crate) async fn begin(&self) -> Result<(Url, Attempt), String> {
        let oauth = self.oauth(self.secret()?.as_ref()).await?;
        let (challenge, verifier) = PkceCodeChallenge::new_random_sha256();
        let state = CsrfToken::new_random_len(STATE_BYTES).into_secret();
        let scopes = self.client.scopes.iter().filter(|scope| *scope != "openid");
        let (url, _) = oauth
            .authorize_url(|| CsrfToken::new(state.clone()))
            .add_scope(Scope::new("openid".to_owned()))
            .add_scopes(scopes.cloned().map(Scope::new))
            .add_extra_param("nonce", state.clone())
            .set_pkce_challenge(challenge)
            .url();

        let verifier = verifier.into_secret();
        Ok((url, Attempt { state, verifier }))
    }

    /// Exchanges an authorization code for an ID token, which is not verified yet.
    pub(super) async fn exchange(&self, code: &str, attempt: &Attempt) -> Result<String, String> {
        let secret = self.secret()?;
        let oauth = self.oauth(secret.as_ref()).await?;
        let secrets = [code, secret.as_ref().map_or("", ExposeSecret::expose_secret)];

        let response = oauth
            .exchange_code(AuthorizationCode::new(code.to_owned()))
            .set_pkce_verifier(PkceCodeVerifier::new(attempt.verifier.clone()))
            .request_async(&Http)
            .await;
        let response = response.map_err(|error| match error {
            RequestTokenError::ServerResponse(error) => format!(
                "the token endpoint answered {}; \
                 check the client ID, secret and redirect URL in operators.sso",
                describe_error(
                    error.error().as_ref(),
                    error.error_description().map(String::as_str),
                    &secrets
                )
            ),
            RequestTokenError::Request(error) => {
                format!("cannot reach the token endpoint: {}", chain(&error))
            }
            _ => "the token endpoint's response is not an OAuth response".to_owned(),
        })?;
        let token = response.extra_fields().id_token.clone();

        token.ok_or_else(|| {
            "the provider returned no ID token; allow the client the scope `openid`".to_owned()
        })
    }

    fn secret(&self) -> Result<Option<SecretString>, String> {
        self.client.secret.as_ref().map(|read| read()).transpose()
    }

    async fn oauth(&self, secret: Option<&SecretString>) -> Result<Client<EndpointSet>, String> {
        let metadata = self.metadata().await?;
        let methods = &metadata.token_endpoint_auth_methods_supported;
        let supports = |method: &str| methods.iter().any(|supported| supported == method);
        let method = if supports("client_secret_post") && !supports("client_secret_basic") {
            AuthType::RequestBody
        } else {
            AuthType::BasicAuth
        };

        let client = Client::<EndpointNotSet>::new(ClientId::new(self.client.id.clone()))
            .set_auth_type(method)
            .set_redirect_uri(RedirectUrl::from_url(self.client.redirect_url.clone()))
            .set_auth_uri(metadata.authorization_endpoint)
            .set_token_uri(metadata.token_endpoint);

        Ok(match secret {
            Some(secret) => {
                client.set_client_secret(ClientSecret::new(secret.expose_secret().to_owned()))
            }
            None => client,
        })
    }

    async fn metadata(&self) -> Result<Metadata, String> {
        let mut cached = self.metadata.lock().await;
        if let Some((result, expires)) = &*cached
            && Instant::now() < *expires
        {
            return result.clone();
        }

        let url = format!("{}/.well-known/openid-configuration", self.issuer.trim_end_matches('/'));
        let result = match remote::get(&url, RESPONSE_BYTES, RESPONSE_TIMEOUT).await {
            Ok(text) => Metadata::parse(&text, &self.issuer),
            Err(error) => Err(chain(&*error)),
        };
        let result = result.map_err(|error| {
            format!("cannot use the discovery document of operators.issuer: {error}")
        });
        let ttl = if result.is_ok() { METADATA_TTL } else { FAILURE_TTL };
        *cached = Some((result.clone(), Instant::now() + ttl));
        result
    }
}

impl Metadata {
    fn parse(text: &str, issuer: &str) -> Result<Self, String> {
        let metadata: Self = serde_json::from_str(text)
            .map_err(|error| format!("not an OpenID Connect discovery document: {error}"))?;
        if metadata.issuer != issuer {
            return Err(format!(
                "its issuer is {:?}; set operators.issuer to exactly that",
                metadata.issuer
            ));
        }

        let is_private = |url: &Url| {
            url.scheme() == "https"
                || url.as_str().parse::<Uri>().is_ok_and(|uri| library_http::is_loopback(&uri))
        };
        if is_private(metadata.authorization_endpoint.url())
            && is_private(metadata.token_endpoint.url())
        {
            Ok(metadata)
        } else {
            Err("its authorization and token endpoints must be https URLs".to_owned())
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn quotes_an_error_description_without_secrets_or_line_breaks() {
        // It has the secret in plain and URL-encoded form, and a word as long as a token.
        let description =
            format!("AADSTS1: p@ss word\r\nor p%40ss+word in {} is wrong", "e".repeat(90));
        assert_eq!(
            describe_error("invalid_client", Some(&description), &["p@ss word", ""]),
            "`invalid_client` AADSTS1: [redacted] or [redacted] in [redacted] is wrong"
        );
        assert_eq!(describe_error("e", Some(&"a ".repeat(900)), &[]).len(), MAX_ERROR_CHARS);
    }

    #[test]
    fn rejects_metadata_of_another_issuer_or_without_tls() {
        // The error for a document with this issuer and token endpoint; empty if it is accepted.
        let parse = |issuer: &str, token: &str| {
            let document = json!({ "issuer": issuer, "authorization_endpoint": "https://id.test/auth", "token_endpoint": token });
            Metadata::parse(&document.to_string(), "https://id.test").err().unwrap_or_default()
        };
        assert_eq!(parse("https://id.test", "https://id.test/token"), "");
        assert!(
            parse("https://id.test/", "https://id.test/token").contains("set operators.issuer")
        );
        assert!(parse("https://id.test", "http://id.test/token").contains("must be https"));
        assert!(parse("https://id.test", "token").contains("not an OpenID Connect"));
    }
}
