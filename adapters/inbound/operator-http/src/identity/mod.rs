//! Authentication: a JWT from the deployment's issuer, or the token that a development process
//! generated.
//!
//! Invariant: a request without a valid token has no principal.
//! The log says why a token was rejected; the API does not.

mod keys;
mod person;
mod rejection;
mod session;
mod signature;
mod sso;
#[cfg(test)]
mod tests;
mod verified;

pub use keys::KeySource;
pub(crate) use rejection::{Reason, Rejection, RejectionLog};
pub(crate) use session::Session;
pub use sso::SsoClient;
pub(crate) use sso::{Attempt, Sso, describe_error};
pub(crate) use verified::{VerifiedToken, name_limiting_roles, record_identity};

use application_core::health::HealthMonitor;
use application_core::operator::{Principal, Role};
use axum::http::HeaderName;
use domain_core::hashing::Sha256Digest;
use domain_core::identity::OperatorId;
use jsonwebtoken::dangerous::insecure_decode;
use keys::Keys;
use rejection::excerpt;
use serde_json::{Map, Value};
use std::collections::BTreeMap;
use std::sync::Arc;

/// How far the issuer's clock may be ahead. There is no leeway for expiry.
const CLOCK_SKEW_SECONDS: f64 = 60.0;
/// Audit name prefixes reserved for local users and Countersign's processes.
/// A token cannot claim them.
const RESERVED_PREFIXES: [&str; 2] = ["local:", "serve:"];
/// The size limit of a token. Lists of groups make tokens of 10 KB and more.
pub(crate) const TOKEN_BYTES: usize = 32 * 1024;
/// The size limit of an [`OperatorId`].
const NAME_BYTES: usize = 128;
/// The hexadecimal digits of the hash that ends a shortened name.
const NAME_HASH_DIGITS: usize = 32;

type Claims = Map<String, Value>;

/// A token issuer, and the roles that its tokens can grant.
#[derive(Debug, Clone)]
pub struct Issuer {
    /// The `iss` claim.
    pub name: String,
    /// The required `aud` claim.
    pub audience: String,
    /// The claim that lists roles: its name, or a dotted path such as `realm_access.roles`.
    pub roles_claim: String,
    /// The source of its signing keys.
    pub keys: KeySource,
    /// The roles, by their name in the claim. Other names are ignored.
    pub roles: BTreeMap<String, Role>,
}

/// How operators sign in, besides presenting a bearer token.
#[derive(Debug, Default)]
pub struct SignIn {
    /// The claim that names the operator, if it is not `sub`.
    pub name_claim: Option<String>,
    /// The header in which an SSO proxy forwards the token.
    pub token_header: Option<String>,
    /// The client with which the console signs operators in at the issuer.
    pub sso: Option<SsoClient>,
}

/// Whether a valid token must also grant a permission.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Roles {
    Required,
    Optional,
}

/// Maps a bearer token to a principal.
#[derive(Debug)]
pub enum Authenticator {
    /// Accepts JWTs from an issuer.
    Tokens(Tokens),
    /// Accepts one fixed token, for development.
    OneTime(Sha256Digest, Principal),
}

/// An issuer's tokens.
#[derive(Debug)]
pub struct Tokens {
    issuer: Issuer,
    keys: Keys,
    name_claim: String,
    person_claim: Option<String>,
    token_header: Option<HeaderName>,
    sso: Option<Sso>,
}

impl Authenticator {
    /// Accepts JWTs signed by this issuer.
    pub fn trusting(issuer: Issuer) -> Self {
        Self::with_sign_in(issuer, SignIn::default())
    }

    /// The same, with further ways to sign in.
    #[doc(hidden)]
    pub fn with_sign_in(issuer: Issuer, sign_in: SignIn) -> Self {
        Self::Tokens(Tokens {
            keys: Keys::new(issuer.keys.clone()),
            name_claim: sign_in.name_claim.unwrap_or_else(|| "sub".to_owned()),
            person_claim: None,
            token_header: sign_in.token_header.and_then(|name| name.parse().ok()),
            sso: sign_in.sso.map(|client| Sso::new(issuer.name.clone(), client)),
            issuer,
        })
    }

    /// Reports unavailable keys as a finding.
    #[doc(hidden)]
    #[must_use]
    pub fn reporting_to(mut self, health: &Arc<HealthMonitor>) -> Self {
        if let Self::Tokens(tokens) = &mut self {
            tokens.keys.health = Arc::downgrade(health);
        }
        self
    }

    /// Loads the issuer's keys and any SSO metadata.
    /// Returns each checked profile key with its result.
    #[doc(hidden)]
    pub async fn preflight(&self) -> Vec<(&'static str, Result<(), String>)> {
        let Self::Tokens(tokens) = self else {
            return Vec::new();
        };
        let mut results = vec![("operators.keys", tokens.keys.check().await)];
        if let Some(sso) = &tokens.sso {
            results.push(("operators.sso", sso.check().await));
        }
        results
    }

    /// Single sign-on, if it is configured.
    pub(crate) fn sso(&self) -> Option<&Sso> {
        match self {
            Self::Tokens(tokens) => tokens.sso.as_ref(),
            Self::OneTime(..) => None,
        }
    }

    /// Exchanges an authorization code for an ID token that belongs to this attempt and grants a
    /// role.
    pub(crate) async fn finish_sso(
        &self,
        code: &str,
        attempt: &Attempt,
    ) -> Result<String, Rejection> {
        let failed = |detail: &str| Reason::SsoFailed.because(detail);
        let (Self::Tokens(tokens), Some(sso)) = (self, self.sso()) else {
            return Err(failed("operators.sso is not configured in this process"));
        };
        let token = sso.exchange(code, attempt).await.map_err(|error| failed(&error))?;
        let claims = tokens.claims(&token, &[&sso.client.id]).await?;
        if claims.get("nonce").and_then(Value::as_str) != Some(attempt.state.as_str()) {
            return Err(failed("the ID token's `nonce` is not that of this sign-in"));
        }
        tokens.principal(&claims, Roles::Required).map(|_| token)
    }

    /// The header in which an SSO proxy forwards the token.
    pub(crate) fn token_header(&self) -> Option<&HeaderName> {
        match self {
            Self::Tokens(tokens) => tokens.token_header.as_ref(),
            Self::OneTime(..) => None,
        }
    }

    /// Accepts only this token, for development.
    pub fn for_one(token: &str, principal: Principal) -> Self {
        Self::OneTime(Sha256Digest::of(token.as_bytes()), principal)
    }

    /// Whether this is a development process, which knows no issuer.
    pub(crate) fn is_for_development(&self) -> bool {
        matches!(self, Self::OneTime(..))
    }

    /// The token's principal, or `None` if the token is invalid.
    pub async fn recognize(&self, token: &str) -> Option<Principal> {
        self.verify(token, Roles::Optional).await.ok()
    }

    /// The token's principal.
    pub(crate) async fn verify(
        &self,
        token: &str,
        requirement: Roles,
    ) -> Result<Principal, Rejection> {
        // In a cookie, the development token that the process printed is followed by a session id.
        let (printed, _session) = token.split_once(session::SEPARATOR).unwrap_or((token, ""));
        match self {
            // Comparing hashes keeps the timing from revealing the token.
            Self::OneTime(hash, principal) if Sha256Digest::of(printed.as_bytes()) == *hash => {
                if requirement == Roles::Required && principal.permissions.is_empty() {
                    Err(Reason::MissingRoles.because("the token grants no permission"))
                } else {
                    Ok(principal.clone())
                }
            }
            Self::OneTime(..) => Err(Reason::Malformed
                .because("it is not the token that this process printed at startup")),
            Self::Tokens(tokens) => {
                let mut audiences = vec![tokens.issuer.audience.as_str()];
                audiences.extend(tokens.sso.as_ref().map(|sso| sso.client.id.as_str()));
                tokens.principal(&tokens.claims(token, &audiences).await?, requirement)
            }
        }
    }
}

impl Tokens {
    /// The claims of a token whose signature, issuer, audience and lifetime are valid.
    async fn claims(&self, token: &str, audiences: &[&str]) -> Result<Claims, Rejection> {
        if token.len() > TOKEN_BYTES {
            return Err(Reason::TooLong.because(format!(
                "the token has {} bytes and the limit is {TOKEN_BYTES}; have the issuer include fewer claims",
                token.len()
            )));
        }

        // Until the signature is checked, the claims only explain a rejection.
        let unverified = insecure_decode::<Claims>(token).map_err(|_| {
            Reason::Malformed
                .because("the token is not a signed JWT; opaque access tokens are not supported")
        })?;

        let shown = |name: &str| excerpt(unverified.claims.get(name));
        let wrong_issuer = || {
            Reason::WrongIssuer.because(format!(
                "`iss` is {}, but operators.issuer is {:?}",
                shown("iss"),
                self.issuer.name
            ))
        };

        // Unlike `aud`, `iss` is never an array (RFC 7519, section 4.1.1).
        let is_our_issuer =
            unverified.claims.get("iss").and_then(Value::as_str) == Some(&self.issuer.name);

        let key = match &unverified.header.kid {
            Some(id) => self.keys.find(id).await,
            None => None,
        };
        let Some(key) = key else {
            // Another issuer's token has an unknown key too, but the issuer is the cause.
            if !is_our_issuer {
                return Err(wrong_issuer());
            }
            let id = excerpt(unverified.header.kid.clone().map(Value::from).as_ref());
            return Err(Reason::UnknownKey.because(format!(
                "the token's `kid` is {id}, which names no signing key in operators.keys"
            )));
        };

        let algorithm = unverified.header.alg;
        if !signature::is_supported(&unverified.header) {
            return Err(Reason::Malformed
                .because("the token's `crit` or `b64` header requires an unsupported extension"));
        }
        if !signature::verify(token, algorithm, &key) {
            return Err(Reason::BadSignature.because(format!(
                "the {algorithm:?} signature does not match its key in operators.keys"
            )));
        }

        let claims = &unverified.claims;
        check_lifetime(claims)?;
        if !is_our_issuer {
            return Err(wrong_issuer());
        }

        if !names_any(claims.get("aud"), audiences) && !is_cognito_token_for(claims, audiences) {
            return Err(Reason::WrongAudience.because(format!(
                "`aud` is {}, but must include one of {audiences:?}",
                shown("aud")
            )));
        }
        Ok(unverified.claims)
    }

    fn principal(&self, claims: &Claims, requirement: Roles) -> Result<Principal, Rejection> {
        let subject = claim(claims, &self.name_claim);
        let Some(name) = subject.and_then(operator_name) else {
            return Err(Reason::InvalidSubject.because(format!(
                "`{}` is {}, but must be text without control characters that does not begin with {RESERVED_PREFIXES:?}",
                self.name_claim,
                excerpt(subject)
            )));
        };

        // Users can often set an unverified address themselves, and would then approve under
        // another name.
        let unverified =
            claims.get("email_verified").is_some_and(|flag| *flag == false || *flag == "false");
        if self.name_claim == "email" && unverified {
            return Err(Reason::InvalidSubject
                .because(format!("the issuer has not verified the address {name}")));
        }

        let granted = claim(claims, &self.issuer.roles_claim);
        let roles = named(granted);
        let roles = roles.iter().filter_map(|role| self.issuer.roles.get(*role));
        let principal = Principal::with_roles(name, roles);

        if requirement == Roles::Required && principal.permissions.is_empty() {
            return Err(Reason::MissingRoles.because(self.why_no_role(claims, &principal.name)));
        }
        Ok(principal)
    }

    /// Explains, for the log, why the claims grant `operator` no role.
    fn why_no_role(&self, claims: &Claims, operator: &OperatorId) -> String {
        let roles_claim = &self.issuer.roles_claim;
        // `_claim_names` lists the claims that must be fetched from elsewhere.
        let is_left_out =
            claims.get("_claim_names").and_then(|names| names.get(roles_claim)).is_some();
        if is_left_out {
            return format!(
                "the provider left `{roles_claim}` out of the token of {operator}, as Entra ID does for over 200 groups; use app roles, or send only the groups assigned to the application"
            );
        }
        format!(
            "`{roles_claim}` of {operator} is {}, but must include one of {:?}; see operators.roles-claim",
            excerpt(claim(claims, roles_claim)),
            self.issuer.roles.keys()
        )
    }
}

/// Whether these are the claims of an Amazon Cognito access token, which has `client_id` in place
/// of `aud`.
fn is_cognito_token_for(claims: &Claims, audiences: &[&str]) -> bool {
    let text = |name: &str| claims.get(name).and_then(Value::as_str);
    !claims.contains_key("aud")
        && text("token_use") == Some("access")
        && text("client_id").is_some_and(|client| audiences.contains(&client))
}

/// Rejects a token that has expired or is not valid yet.
fn check_lifetime(claims: &Claims) -> Result<(), Rejection> {
    let shown = |name: &str| excerpt(claims.get(name));
    let now = jsonwebtoken::get_current_timestamp() as f64;
    let time = |name: &str| {
        let seconds = claims.get(name).and_then(Value::as_f64);
        seconds.filter(|seconds| (0.0..u64::MAX as f64).contains(seconds)).ok_or_else(|| {
            Reason::Malformed
                .because(format!("`{name}` is {}, but must be a time in seconds", shown(name)))
        })
    };
    if time("exp")? < now {
        return Err(Reason::Expired.because(format!("`exp` is {}, which has passed", shown("exp"))));
    }

    if claims.contains_key("nbf") && time("nbf")? > now + CLOCK_SKEW_SECONDS {
        return Err(Reason::NotYetValid.because(format!(
            "`nbf` is {}, which is in the future; check the clocks",
            shown("nbf")
        )));
    }
    Ok(())
}

/// Whether a claim is one of these names, or a list of strings with one of them.
fn names_any(claim: Option<&Value>, names: &[&str]) -> bool {
    let is_named = |value: &Value| value.as_str().is_some_and(|name| names.contains(&name));
    match claim {
        Some(Value::Array(list)) => list.iter().all(Value::is_string) && list.iter().any(is_named),
        claim => claim.is_some_and(is_named),
    }
}

/// The audit log's name for a subject. It holds 128 bytes of visible ASCII, while OpenID Connect
/// allows 255 and spaces, so other bytes are percent-encoded and a long name ends in a hash.
fn operator_name(subject: &Value) -> Option<OperatorId> {
    let subject = match subject {
        Value::String(text) => text.clone(),
        Value::Number(number) => number.to_string(),
        _ => return None,
    };

    let lowercase = subject.to_ascii_lowercase();
    if subject.trim().is_empty()
        || subject.contains(char::is_control)
        || RESERVED_PREFIXES.iter().any(|own| lowercase.starts_with(own))
    {
        return None;
    }

    let mut name = String::new();
    for byte in subject.bytes() {
        if byte.is_ascii_graphic() {
            name.push(byte.into());
        } else {
            name += &format!("%{byte:02X}");
        }
    }

    if name.len() > NAME_BYTES {
        // The two-person rule ignores case, so the hash must too.
        let digest = Sha256Digest::of(lowercase.as_bytes());
        let suffix = format!("~{}", &digest.to_hex()[..NAME_HASH_DIGITS]);
        name.truncate(NAME_BYTES - suffix.len());
        name += &suffix;
    }
    OperatorId::parse(name).ok()
}

/// Finds a claim by name or dotted path.
/// Names may contain dots; at each level the longest matching name wins.
fn claim<'a>(claims: &'a Map<String, Value>, path: &str) -> Option<&'a Value> {
    claims.get(path).or_else(|| {
        path.rmatch_indices('.')
            .find_map(|(dot, _)| claim(claims.get(&path[..dot])?.as_object()?, &path[dot + 1..]))
    })
}

/// The names in a claim, which is an array or a space-separated string like `scope`.
fn named(claim: Option<&Value>) -> Vec<&str> {
    match claim {
        Some(Value::String(text)) => text.split(' ').collect(),
        Some(Value::Array(names)) => names.iter().filter_map(Value::as_str).collect(),
        _ => Vec::new(),
    }
}
