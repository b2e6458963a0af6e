//! Who asks: a token of the deployment's own issuer, or the one that a development process drew for itself.
//!
//! Invariant: a request without a valid token is nobody's, and the answer never says what was wrong with it.

mod keys;
mod signature;
#[cfg(test)]
mod tests;

pub use keys::KeySource;

use application_core::operator::{Principal, Role};
use domain_core::hashing::Sha256Digest;
use domain_core::identity::OperatorId;
use jsonwebtoken::{DecodingKey, Validation, decode, decode_header};
use keys::Keys;
use serde_json::{Map, Value};
use std::collections::BTreeMap;

/// Clocks of issuers may be ahead by so many seconds. What has expired has expired.
const AHEAD: u64 = 60;
/// What the audit's names of this program's own begin with: the local user, and processes. No issuer gives them.
const OWN: [&str; 2] = ["local:", "serve:"];
/// Bytes of the longest token.
const TOKEN_BYTES: usize = 8 * 1024;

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
}

impl Authenticator {
    /// Accepts JWTs signed by this issuer.
    pub fn trusting(issuer: Issuer) -> Self {
        signature::install();
        let keys = Keys::new(issuer.keys.clone());
        Self::Tokens(Tokens { issuer, keys })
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
        if token.len() > TOKEN_BYTES {
            return None;
        }
        match self {
            // Hashes are compared, so that the time it takes tells nothing of the token.
            Self::OneTime(hash, principal) => {
                (Sha256Digest::of(token.as_bytes()) == *hash).then(|| principal.clone())
            }
            Self::Tokens(tokens) => tokens.recognize(token).await,
        }
    }
}

impl Tokens {
    async fn recognize(&self, token: &str) -> Option<Principal> {
        let header = decode_header(token).ok()?;
        let key = self.keys.find(&header.kid?).await?;
        let algorithm = signature::algorithms(&key)
            .into_iter()
            .find(|algorithm| *algorithm == header.alg)?;
        let mut asked = Validation::new(algorithm);
        asked.set_issuer(&[&self.issuer.name]);
        asked.set_audience(&[&self.issuer.audience]);
        asked.set_required_spec_claims(&["iss", "aud", "exp", "sub"]);
        asked.validate_nbf = true;
        // Leeway is for `nbf` alone: the second takes it back for `exp`.
        asked.leeway = AHEAD;
        asked.reject_tokens_expiring_in_less_than = AHEAD;
        let key = DecodingKey::from_jwk(&key).ok()?;
        let claims = decode::<Map<String, Value>>(token, &key, &asked)
            .ok()?
            .claims;
        let name = OperatorId::parse(claims.get("sub")?.as_str()?).ok()?;
        let own = |own: &str| {
            let start = name.as_str().get(..own.len());
            start.is_some_and(|start| start.eq_ignore_ascii_case(own))
        };
        if OWN.into_iter().any(own) {
            return None;
        }
        let roles = named(claim(&claims, &self.issuer.roles_claim));
        let roles = roles.iter().filter_map(|role| self.issuer.roles.get(*role));
        Some(Principal::with_roles(name, roles))
    }
}

/// Finds a claim by name or dotted path. Names may contain dots; at each level the longest matching name wins.
fn claim<'a>(claims: &'a Map<String, Value>, path: &str) -> Option<&'a Value> {
    claims.get(path).or_else(|| {
        path.rmatch_indices('.')
            .find_map(|(dot, _)| claim(claims.get(&path[..dot])?.as_object()?, &path[dot + 1..]))
    })
}

/// The names in a claim: a list, or one text with spaces between them as `scope` has it.
fn named(claim: Option<&Value>) -> Vec<&str> {
    match claim {
        Some(Value::String(text)) => text.split(' ').collect(),
        Some(Value::Array(names)) => names.iter().filter_map(Value::as_str).collect(),
        _ => Vec::new(),
    }
}
