//! Builds a client's TLS configuration from CAs and a client certificate.

use crate::error::{BoxError, Error};
use hyper_rustls::ConfigBuilderExt as _;
use rustls::client::WantsClientCert;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject as _};
use rustls::{ClientConfig, ConfigBuilder, RootCertStore};
use std::panic::RefUnwindSafe;
use std::sync::Arc;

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
    pub(crate) fn parse(pem: Option<&str>) -> Result<Self, Error> {
        let Some(pem) = pem else {
            return Ok(Self::System);
        };
        let mut roots = RootCertStore::empty();
        match roots.add_parsable_certificates(certificates(pem)) {
            (0, _) => Err(Error::Certificates),
            _ => Ok(Self::Private(roots)),
        }
    }

    #[expect(
        deprecated,
        reason = "the alternative would link a third cryptography library"
    )]
    pub(crate) fn load(&self) -> Result<Builder, Error> {
        let provider = Arc::new(rustls::crypto::ring::default_provider());
        let builder = ClientConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .expect("ring supports the default TLS versions");
        match self {
            Self::System => builder
                .with_native_roots()
                .map_err(|error| Error::Roots(error.into())),
            Self::Private(roots) => Ok(builder.with_root_certificates(roots.clone())),
        }
    }
}

/// The PEM parser's own errors are dropped, because they can quote the key.
pub(crate) fn present(builder: Builder, chain: &str, key: &str) -> Result<ClientConfig, BoxError> {
    let chain = Vec::from_iter(certificates(chain));
    if chain.is_empty() {
        return Err("it must be one or more PEM certificates".into());
    }
    let key = PrivateKeyDer::from_pem_slice(key.as_bytes())
        .map_err(|_| "its key must be an unencrypted PEM private key")?;
    Ok(builder.with_client_auth_cert(chain, key)?)
}

fn certificates(pem: &str) -> impl Iterator<Item = CertificateDer<'static>> {
    CertificateDer::pem_slice_iter(pem.as_bytes()).map_while(Result::ok)
}
