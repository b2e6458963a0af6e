//! Reads a database URL from its secret, and explains the common mistakes in one.

use crate::config::{Profile, Secret, keys};
use anyhow::Context as _;
use secrecy::{ExposeSecret as _, SecretString};

/// The profile key of the relay's URL.
pub(crate) const DATABASE: &str = keys::DATABASE.name;
/// The profile key of the URL for operator actions.
pub(crate) const OPERATOR_DATABASE: &str = keys::OPERATORS_DATABASE.name;

/// A database URL that has not been read yet.
#[derive(Clone, Copy)]
pub(crate) struct DatabaseUrl<'a> {
    /// The profile key or command-line option that it came from. Errors show it in place of the
    /// URL.
    pub(crate) key: &'static str,
    pub(crate) secret: &'a Secret,
}

impl<'a> DatabaseUrl<'a> {
    /// The URL of the relay and the subscriptions.
    pub(crate) fn of_relay(profile: &'a Profile) -> Self {
        Self { key: DATABASE, secret: &profile.database }
    }

    /// The URL for operator actions, which is the relay's unless the profile has another.
    pub(crate) fn of_operators(profile: &'a Profile) -> Self {
        match &profile.operators_database {
            Some(secret) => Self { key: OPERATOR_DATABASE, secret },
            None => Self::of_relay(profile),
        }
    }

    /// The secret's current value.
    pub(super) fn read(self) -> anyhow::Result<SecretString> {
        let url = self.secret.read().context(self.key)?;
        match find_mistake(url.expose_secret()) {
            Some(mistake) => Err(mistake).context(self.key),
            None => Ok(url),
        }
    }
}

/// A common mistake in a PostgreSQL URL. The parser's error would blame its ports and parameters.
#[derive(Debug, thiserror::Error)]
enum NotAUrl {
    #[error(
        "the URL is in quotes; remove them (Docker's --env-file keeps quotes as a part of the value)"
    )]
    Quoted,
    #[error("variables are not expanded here; write \"secret://env/NAME\" to read one")]
    Variable,
    #[error(
        "not a URL such as postgres://USER:PASSWORD@HOST:5432/DATABASE; it must start with postgres://"
    )]
    Scheme,
    #[error("a `#` in the password ends the URL; write it as %23")]
    NumberSign,
}

fn find_mistake(url: &str) -> Option<NotAUrl> {
    match url.chars().next() {
        Some('"' | '\'' | '`' | '“' | '‘') => Some(NotAUrl::Quoted),
        Some('$') => Some(NotAUrl::Variable),
        _ if !outbound_persistence_postgres::has_postgresql_scheme(url) => Some(NotAUrl::Scheme),
        _ if has_number_sign_in_credentials(url) => Some(NotAUrl::NumberSign),
        _ => None,
    }
}

/// Whether a `#` cuts the credentials short, so that the user would be taken for the host.
fn has_number_sign_in_credentials(url: &str) -> bool {
    let (_, rest) = url.split_once("://").unwrap_or_default();
    rest.split_once('#')
        .is_some_and(|(before, after)| !before.contains(['/', '?']) && after.contains('@'))
}
