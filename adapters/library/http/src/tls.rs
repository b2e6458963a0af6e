//! Builds a client's TLS configuration from CAs and a client certificate.

use crate::error::{BoxError, Error};
use hyper_rustls::ConfigBuilderExt as _;
use library_input::pem;
use rustls::client::{ResolvesClientCert, WantsClientCert};
use rustls::pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject as _};
use rustls::{ClientConfig, ConfigBuilder, RootCertStore, SignatureScheme, sign::CertifiedKey};
use std::panic::RefUnwindSafe;
use std::sync::{Arc, OnceLock};

type Builder = ConfigBuilder<ClientConfig, WantsClientCert>;

/// Reads the current TLS configuration.
pub(crate) trait TlsSource:
    Fn() -> Result<ClientConfig, Error> + Send + Sync + RefUnwindSafe + 'static
{
}

impl<F: Fn() -> Result<ClientConfig, Error> + Send + Sync + RefUnwindSafe + 'static> TlsSource
    for F
{
}

/// The CAs that verify a server.
pub(crate) enum Roots {
    System,
    Private(RootCertStore),
}

impl Roots {
    /// The CAs in `pem`, or the system's without it.
    pub(crate) fn parse(pem: Option<&str>) -> Result<Self, Error> {
        let Some(pem) = pem else {
            return Ok(Self::System);
        };
        let mut roots = RootCertStore::empty();
        for (number, block) in pem::certificates(pem) {
            if decode(&block).is_none_or(|certificate| roots.add(certificate).is_err()) {
                warn_of_block(number, "CA");
            }
        }
        if roots.is_empty() { Err(Error::Certificates) } else { Ok(Self::Private(roots)) }
    }

    #[expect(deprecated, reason = "the alternative would link a third cryptography library")]
    pub(crate) fn load(&self) -> Result<Builder, Error> {
        let provider = Arc::new(rustls::crypto::ring::default_provider());
        let builder = ClientConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .expect("ring supports the default TLS versions");
        match self {
            Self::System => builder.with_native_roots().map_err(|error| Error::Roots(error.into())),
            Self::Private(roots) => Ok(builder.with_root_certificates(roots.clone())),
        }
    }
}

/// Completes a configuration with a client certificate chain and its key, both in PEM.
/// The PEM parser's own errors are dropped, because they can quote the key.
pub(crate) fn present(builder: Builder, chain: &str, key: &str) -> Result<ClientConfig, BoxError> {
    let chain = Vec::from_iter(pem::chain(chain).iter().filter_map(|block| {
        let certificate = decode(&block.text);
        if certificate.is_none() {
            warn_of_block(block.number, "client certificate");
        }
        certificate
    }));
    if chain.is_empty() {
        return Err("it must be one or more PEM certificates".into());
    }

    let key = PrivateKeyDer::from_pem_slice(pem::private_key(key).as_bytes())
        .map_err(|_| "its key must be an unencrypted PEM private key")?;
    builder.with_client_auth_cert(chain, key).map_err(|error| explain("the client", error.into()))
}

/// A configuration for another protocol's client. `identity` is a certificate chain with its key.
/// All are PEM.
///
/// # Errors
/// A certificate or the key is unusable.
pub fn tls_config(ca: Option<&str>, identity: Option<(&str, &str)>) -> Result<ClientConfig, Error> {
    let builder = Roots::parse(ca)?.load()?;
    match identity {
        Some((chain, key)) => present(builder, chain, key).map_err(Error::ClientCertificate),
        None => Ok(builder.with_no_client_auth()),
    }
}

fn decode(block: &str) -> Option<CertificateDer<'static>> {
    CertificateDer::from_pem_slice(block.as_bytes()).ok()
}

/// Logs that a PEM block is unreadable. The other blocks may be all that a deployment needs, so
/// this is no error.
fn warn_of_block(number: usize, file: &str) {
    tracing::warn!(
        "PEM block {number} of a {file} file is not a readable certificate and is ignored; replace or remove it"
    );
}

/// A certificate that OpenSSL accepts and rustls does not.
#[derive(Debug, thiserror::Error)]
#[error("{whose} certificate is {fault}; reissue it as version 3 with basicConstraints=CA:FALSE")]
pub(crate) struct UnsupportedCertificate {
    whose: &'static str,
    fault: &'static str,
}

/// Replaces the errors for which rustls has no message.
/// It does not export their type, so they are matched by name.
pub(crate) fn explain(whose: &'static str, error: BoxError) -> BoxError {
    let fault = match format!("{error:?}") {
        name if name.contains("CaUsedAsEndEntity") => "a CA certificate",
        name if name.contains("UnsupportedCertVersion") => "not X.509 version 3",
        _ => return error,
    };
    Box::new(UnsupportedCertificate { whose, fault })
}

/// Presents no client certificate, and is set once a server has asked for one.
#[derive(Debug, Default)]
pub(crate) struct CertificateRequest(pub(crate) OnceLock<()>);

impl ResolvesClientCert for CertificateRequest {
    fn resolve(&self, _: &[&[u8]], _: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        self.0.get_or_init(|| ());
        None
    }

    fn has_certs(&self) -> bool {
        false
    }
}
