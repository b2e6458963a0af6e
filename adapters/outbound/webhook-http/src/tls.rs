//! TLS for webhooks: a private CA, a client certificate and a handshake probe.

use crate::HttpWebhook;
use application_core::Cause;
use library_http::{Client, Service};
use secrecy::{ExposeSecret as _, SecretString};
use std::time::Duration;

const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);

/// Why a TLS handshake with a receiver failed.
#[derive(Debug, thiserror::Error)]
pub enum HandshakeError {
    /// One side rejected the other.
    #[error("{0}")]
    Rejected(String),
    /// The receiver did not answer.
    #[error("{0}")]
    Unreachable(String),
    /// The named host requested a client certificate, but completed the handshake without one.
    #[error(
        "{0} asked for a client certificate, and none is set, so it may reject every request; if it requires one, set the subscription's `certificate` and `key`"
    )]
    CertificateRequested(String),
}

impl HttpWebhook {
    /// Like [`Self::new`]. `ca` replaces the system's CAs, and `identity` is a client certificate
    /// chain with its key. All are PEM.
    ///
    /// # Errors
    /// Those of [`Self::new`], or a certificate or the key is unusable.
    pub fn with_tls(
        url: &str,
        secret: &SecretString,
        ca: Option<&str>,
        identity: Option<(SecretString, SecretString)>,
    ) -> Result<Self, Cause> {
        let client = match identity {
            Some((certificate, key)) => Some(Client::presenting(ca, move || {
                Ok((certificate.expose_secret().to_owned(), key.expose_secret().to_owned()))
            })),
            None => ca.map(Client::trusting),
        };
        Ok(Self::with_client(url, secret, client.transpose()?)?)
    }

    /// Tries the TLS handshake of an https URL, without sending a request.
    pub async fn handshake(&self) -> Result<(), HandshakeError> {
        if self.url.scheme_str() != Some("https") {
            return Ok(());
        }

        let result = self.client.handshake(&self.url, HANDSHAKE_TIMEOUT).await;
        result.map_err(|error| {
            let diagnosis = error.diagnose(Service::Webhook, &self.url);
            match error {
                library_http::Error::CertificateRequested => {
                    HandshakeError::CertificateRequested(self.host())
                }
                _ if error.is_tls() => HandshakeError::Rejected(diagnosis.to_string()),
                _ => {
                    HandshakeError::Unreachable(format!("TLS was not checked, because {diagnosis}"))
                }
            }
        })
    }
}
