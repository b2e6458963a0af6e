//! Validation and errors that all login methods share.

use secrecy::{ExposeSecret as _, SecretString};

/// Some services use a whole key file or an access token as the password.
pub(crate) const MAX_CREDENTIAL_BYTES: usize = 16_384;

/// Why a login cannot be used. No variant contains a secret.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum LoginError {
    /// The named credential is empty, too long or contains a control character.
    #[error("the {0} must be 1 to {MAX_CREDENTIAL_BYTES} bytes without control characters")]
    Credential(&'static str),
    /// The system trust store is missing or empty.
    #[error(
        "found no system CA certificates; install them, set SSL_CERT_FILE, or configure the brokers' CA"
    )]
    NoSystemCas,
    /// The client certificate cannot be parsed.
    #[error("the client certificate must contain only PEM certificates, the client's own first")]
    Certificate,
    /// The client certificate has expired or is not valid yet.
    #[error(
        "the client certificate is valid only from {from} to {until}; renew it or check the clock"
    )]
    CertificateValidity {
        /// Its `notBefore`.
        from: String,
        /// Its `notAfter`.
        until: String,
    },
    /// The key is encrypted or is not PEM.
    #[error(
        "the client key must be an unencrypted PEM private key; convert it with `openssl pkey`"
    )]
    Key,
    /// The token endpoint is not an HTTP URL.
    #[error(
        "the token URL must look like https://login.example.com/token, without a user or password"
    )]
    TokenUrl,
    /// A SASL extension breaks RFC 7628, section 3.1.
    #[error(
        "a SASL extension must be NAME=VALUE, with a name of letters other than `auth` and a visible ASCII value"
    )]
    Extension,
    /// The AWS region is malformed.
    #[error("the AWS region must look like eu-west-1")]
    Region,
}

/// Returns `secret` if it is a valid credential. `name` identifies it in the error.
pub(crate) fn credential(
    name: &'static str,
    secret: SecretString,
) -> Result<SecretString, LoginError> {
    let text = secret.expose_secret();
    if !(1..=MAX_CREDENTIAL_BYTES).contains(&text.len()) || text.chars().any(char::is_control) {
        return Err(LoginError::Credential(name));
    }
    Ok(secret)
}
