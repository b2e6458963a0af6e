//! Identifies the console session that a token stands for.

use super::{Authenticator, Claims};
use domain_core::hashing::Sha256Digest;
use jsonwebtoken::dangerous::insecure_decode;
use std::time::Duration;

/// In a cookie, separates the one token of a development process from the session's own id.
pub(super) const SEPARATOR: char = '~';
/// How long an ended session is remembered if its token lives longer, or never expires.
const MAX_REMEMBERED: Duration = Duration::from_hours(24 * 3_650);

/// A token's identity, and the time until it expires.
pub(crate) struct Session {
    pub(crate) id: Sha256Digest,
    pub(crate) remaining: Duration,
}

impl Authenticator {
    /// The token for the cookie. A development process has only one, which must outlast a sign-out,
    /// so each of its sessions gets a variant.
    pub(crate) fn session_token(&self, token: &str) -> String {
        match self {
            Self::Tokens(_) => token.to_owned(),
            Self::OneTime(..) => format!("{token}{SEPARATOR}{}", uuid::Uuid::new_v4().simple()),
        }
    }

    /// The session of a verified token.
    pub(crate) fn session(&self, token: &str) -> Session {
        if self.is_for_development() {
            return Session { id: Sha256Digest::of(token.as_bytes()), remaining: MAX_REMEMBERED };
        }

        // Anyone can turn an ECDSA signature into another valid one, so it is no part of the id.
        let (signed, _) = token.rsplit_once('.').unwrap_or_default();
        let claims = insecure_decode::<Claims>(token).ok();
        let expiry = claims.and_then(|token| token.claims.get("exp")?.as_f64()).unwrap_or_default();
        // The current time is in whole seconds, so the token is still accepted in its last second.
        let seconds = expiry - jsonwebtoken::get_current_timestamp() as f64 + 1.0;
        let remaining = Duration::from_secs_f64(seconds.clamp(0.0, MAX_REMEMBERED.as_secs_f64()));
        Session { id: Sha256Digest::of(signed.as_bytes()), remaining }
    }
}
