//! Middleware that reads a verified token's claims: it records who takes each step of an action
//! that needs two people, and names the limiting roles in a `BEYOND_ROLE` error.

use super::{Authenticator, Claims, Tokens, claim, named};
use crate::api::{ApiError, Code};
use crate::guard::Guard;
use application_core::operator::{Operators, Principal, Reach};
use axum::extract::{Request, State};
use axum::http::Method;
use axum::middleware::Next;
use axum::response::Response;
use jsonwebtoken::dangerous::insecure_decode;
use std::fmt::Write as _;
use std::sync::Arc;

/// The ends of the paths that request, approve or start a two-person action.
const TWO_PERSON_PATHS: [&str; 3] = ["/steps", "/erasures", "/replays"];
/// Added to a refused approval if the provider gives each client another (*pairwise*) subject.
const ACROSS_CLIENTS: &str = " If another person has taken the earlier step, your tokens do not prove it: repeat both steps \
                              through the same client, or set `operators.person-claim`.";

/// A token that this guard has verified for the current request.
#[derive(Clone)]
pub(crate) struct VerifiedToken {
    pub(crate) guard: Arc<Guard>,
    pub(crate) token: Arc<str>,
}

impl VerifiedToken {
    /// The issuer's settings and the token's claims; `None` for a development token. The signature
    /// has been checked already, so it is not checked again.
    fn claims(&self) -> Option<(&Tokens, Claims)> {
        let Authenticator::Tokens(tokens) = &self.guard.authenticator else {
            return None;
        };
        Some((tokens, insecure_decode::<Claims>(&*self.token).ok()?.claims))
    }
}

/// Saves the operator's identity before a step of a two-person action, which then compares it with
/// the earlier step's.
pub(crate) async fn record_identity(
    State(operators): State<Operators>,
    request: Request,
    next: Next,
) -> Result<Response, ApiError> {
    let is_step = request.method() == Method::POST
        && TWO_PERSON_PATHS.iter().any(|end| request.uri().path().ends_with(end));
    let token = request.extensions().get::<VerifiedToken>().filter(|_| is_step).cloned();
    let name = request.extensions().get::<Principal>().map(|principal| principal.name.clone());
    let (Some((tokens, claims)), Some(name)) =
        (token.as_ref().and_then(VerifiedToken::claims), name)
    else {
        return Ok(next.run(request).await);
    };

    let identity = tokens.identity(name, &claims).await;
    operators.store.record_identity(&identity).await?;
    let mut response = next.run(request).await;
    if identity.pairwise
        && let Some(detail) = error_detail(&mut response, Code::NO_APPROVAL)
    {
        detail.push_str(ACROSS_CLIENTS);
    }
    Ok(response)
}

/// Adds the roles that limit the principal to a `BEYOND_ROLE` error, which rejects a request for
/// destinations or tenants outside those limits.
pub(crate) async fn name_limiting_roles(request: Request, next: Next) -> Response {
    let token = request.extensions().get::<VerifiedToken>().cloned();
    let mut response = next.run(request).await;
    if let Some(detail) = error_detail(&mut response, Code::BEYOND_ROLE)
        && let Some((tokens, claims)) = token.as_ref().and_then(VerifiedToken::claims)
    {
        let granted = named(claim(&claims, &tokens.issuer.roles_claim));
        for (name, role) in &tokens.issuer.roles {
            let limit = match (&role.destinations, &role.tenants) {
                (Reach::All, Reach::All) => continue,
                (_, Reach::All) => "destinations",
                (Reach::All, _) => "tenants",
                _ => "destinations and tenants",
            };

            if granted.contains(&name.as_str()) {
                let _ = write!(
                    detail,
                    " Your role `{name}` limits you to some {limit}, whatever your other roles allow."
                );
            }
        }
    }
    response
}

/// The message of the response's error, if that has this code.
fn error_detail(response: &mut Response, code: Code) -> Option<&mut String> {
    let problem = &mut *response.extensions_mut().get_mut::<ApiError>()?.problem;
    (problem.code == code.as_str()).then_some(&mut problem.detail)
}
