//! Identifies the person behind a token, so that nobody can approve their own action through a
//! second client. `sub` is not enough: it can depend on the kind of token, and a provider with
//! *pairwise* subjects gives each client its own.

use super::{Authenticator, Claims, Tokens, claim};
use application_core::operator::ports::identity::OperatorIdentity;
use domain_core::hashing::Sha256Digest;
use domain_core::identity::OperatorId;
use serde_json::{Value, json};

impl Tokens {
    /// The hashed claims by which two steps of an action are attributed to one person or to two.
    pub(super) async fn identity(&self, name: OperatorId, claims: &Claims) -> OperatorIdentity {
        let person = match &self.person_claim {
            Some(path) => claim(claims, path),
            // In Okta's access tokens `sub` is the login, and `uid` is the ID token's `sub`.
            None if claims.contains_key("cid") => claims.get("uid"),
            // Entra ID's object id is the same for every client.
            None => claims.get("oid"),
        };
        // Providers name the client in different claims, so all of them together identify it.
        let client = ["aud", "azp", "appid", "cid", "client_id"].map(|name| claims.get(name));

        // Entra ID's subjects are always pairwise.
        // A provider that cannot be asked is assumed to be like it.
        let pairwise = claims.contains_key("oid")
            || match &self.sso {
                Some(sso) => sso.has_only_pairwise_subjects().await != Ok(false),
                None => false,
            };

        OperatorIdentity {
            name,
            subject: claims.get("sub").and_then(hash),
            person: person.and_then(hash),
            claim: self.person_claim.clone().unwrap_or_default(),
            client: Sha256Digest::of(json!(client).to_string().as_bytes()),
            pairwise,
        }
    }
}

impl Authenticator {
    /// Sets the claim that identifies a person across clients.
    /// `None` selects the defaults for Entra ID and Okta.
    #[doc(hidden)]
    #[must_use]
    pub fn with_person_claim(mut self, claim: Option<&str>) -> Self {
        if let Self::Tokens(tokens) = &mut self {
            tokens.person_claim = claim.map(str::to_owned);
        }
        self
    }

    /// Why approvals across clients may be refused, if the provider's metadata suggests so.
    #[doc(hidden)]
    pub async fn approval_warning(&self) -> Option<&'static str> {
        let Self::Tokens(tokens) = self else {
            return None;
        };
        let pairwise = tokens.sso.as_ref()?.has_only_pairwise_subjects().await.ok()?;
        (pairwise && tokens.person_claim.is_none()).then_some(
            "the provider gives each client another `sub` for the same person, \
             so a two-person approval across the console and the CLI is refused unless both \
             tokens have `oid`; set this key to a claim that is the same for every client (Entra \
             ID: \"oid\", with the scope \"profile\")",
        )
    }
}

/// `None` for a claim that identifies nobody.
fn hash(claim: &Value) -> Option<Sha256Digest> {
    let text = match claim {
        Value::String(text) if !text.is_empty() => text.to_ascii_lowercase(),
        Value::Number(number) => number.to_string(),
        _ => return None,
    };
    Some(Sha256Digest::of(text.as_bytes()))
}
