//! The client's errors.

use std::time::Duration;

pub(crate) type BoxError = Box<dyn std::error::Error + Send + Sync>;

/// Why a client could not be built or a request got no complete response.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The system trust store is missing or empty.
    #[error("cannot load the system CA certificates; install them or set SSL_CERT_FILE")]
    Roots(#[source] BoxError),
    /// No connection was established, so the request was not sent.
    #[error("connection failed")]
    Connect(#[source] BoxError),
    /// The exchange failed after connecting. The server may have processed the request.
    #[error("the connection ended without a complete response")]
    Exchange(#[source] BoxError),
    /// The response body exceeds the caller's limit, in bytes.
    #[error("the response body exceeds {0} bytes")]
    TooLarge(usize),
    /// The caller's time limit passed. The server may have processed the request.
    #[error("no complete response within {0:?}")]
    Timeout(Duration),
    /// A private CA is not a PEM certificate.
    #[error("the CA must be one or more PEM certificates")]
    Certificates,
    /// The client certificate or its key is unreadable or invalid.
    #[error("cannot use the client certificate")]
    ClientCertificate(#[source] BoxError),
    /// A trial handshake succeeded, but the server may still reject requests, as nginx does.
    #[error("the server asked for a client certificate, and none is set")]
    CertificateRequested,
}
