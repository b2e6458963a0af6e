//! TLS to the brokers, with a SASL login, a client certificate or both.
//!
//! Invariant: the broker's certificate and host name are always verified, and SASL exists only
//! inside TLS.

use crate::login::{LoginError, credential};
use crate::security::{Authorities, certificates, instant};
use crate::token::{ClientCredentials, MskIam, Provider, TokenSource};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use domain_core::hashing::Sha256Digest;
use domain_core::instant::DatabaseInstant;
use openssl::pkey::PKey;
use openssl::x509::X509;
use rdkafka::config::ClientConfig;
use secrecy::{ExposeSecret as _, SecretString};
use std::sync::Arc;
use x509_cert::Certificate;
use x509_cert::der::DecodePem as _;

/// The bytes that fill a line of 64 characters in Base64.
const PEM_LINE_BYTES: usize = 48;

/// The trusted CAs and the client's identity.
#[derive(Debug, Clone)]
pub struct Tls {
    pub(crate) cas: Authorities,
    certificate: Option<ClientCertificate>,
    sasl: Option<Sasl>,
}

/// A certificate chain and its private key, for mutual TLS.
#[derive(Debug, Clone)]
pub struct ClientCertificate {
    chain: SecretString,
    key: SecretString,
}

/// A SASL mechanism with its credentials. Clones share one token cache.
#[derive(Debug, Clone)]
pub struct Sasl(Method);

#[derive(Debug, Clone)]
enum Method {
    Password { mechanism: &'static str, username: SecretString, password: SecretString },
    Token(Arc<TokenSource>),
}

impl Tls {
    /// Trusts only these CAs.
    pub fn with_cas(cas: Authorities) -> Self {
        Self { cas, certificate: None, sasl: None }
    }

    /// Trusts the operating system's CAs, or those in `SSL_CERT_FILE` and `SSL_CERT_DIR` when
    /// either is set.
    pub fn with_system_cas() -> Result<Self, LoginError> {
        // The vendored OpenSSL does not know the system's trust store, and librdkafka's own probe
        // ignores both variables and is silent when it finds nothing.
        let mut pem = String::new();
        for certificate in rustls_native_certs::load_native_certs().certs {
            pem.push_str("-----BEGIN CERTIFICATE-----\n");
            for line in certificate.chunks(PEM_LINE_BYTES) {
                STANDARD.encode_string(line, &mut pem);
                pem.push('\n');
            }
            pem.push_str("-----END CERTIFICATE-----\n");
        }

        if pem.is_empty() {
            return Err(LoginError::NoSystemCas);
        }

        Ok(Self::with_cas(Authorities {
            pem: pem.into(),
            expire_at: DatabaseInstant::from_epoch_micros(i64::MAX),
        }))
    }

    /// A digest of the trusted CAs, which shows whether they have changed.
    #[doc(hidden)]
    pub fn cas_digest(&self) -> Sha256Digest {
        Sha256Digest::of(self.cas.pem.expose_secret().as_bytes())
    }

    /// Presents a client certificate in the handshake.
    #[must_use]
    pub fn client_certificate(mut self, certificate: ClientCertificate) -> Self {
        self.certificate = Some(certificate);
        self
    }

    /// Logs in with SASL after the handshake.
    #[must_use]
    pub fn sasl(mut self, sasl: Sasl) -> Self {
        self.sasl = Some(sasl);
        self
    }

    pub(crate) fn token_source(&self) -> Option<&Arc<TokenSource>> {
        match &self.sasl {
            Some(Sasl(Method::Token(source))) => Some(source),
            _ => None,
        }
    }

    pub(crate) fn configure<'c>(&self, config: &'c mut ClientConfig) -> &'c mut ClientConfig {
        config
            .set("enable.ssl.certificate.verification", "true")
            .set("ssl.endpoint.identification.algorithm", "https")
            .set("ssl.ca.pem", self.cas.pem.expose_secret());

        if let Some(ClientCertificate { chain, key }) = &self.certificate {
            config
                .set("ssl.certificate.pem", chain.expose_secret())
                .set("ssl.key.pem", key.expose_secret());
        }

        match &self.sasl {
            None => config.set("security.protocol", "ssl"),
            Some(Sasl(Method::Password { mechanism, username, password })) => config
                .set("security.protocol", "sasl_ssl")
                .set("sasl.mechanism", *mechanism)
                .set("sasl.username", username.expose_secret())
                .set("sasl.password", password.expose_secret()),
            Some(Sasl(Method::Token(_))) => config
                .set("security.protocol", "sasl_ssl")
                .set("sasl.mechanism", "OAUTHBEARER")
                // The property behind `rd_kafka_conf_enable_sasl_queue`.
                .set("enable_sasl_queue", "true"),
        }
    }
}

impl ClientCertificate {
    /// The validity period of the first certificate in a PEM text in Unix seconds, and its end in
    /// RFC 3339.
    #[doc(hidden)]
    pub fn validity(pem: &str) -> Option<(std::ops::Range<u64>, String)> {
        let (_, first) = library_input::pem::certificates(pem).next()?;
        let validity = *Certificate::from_pem(first).ok()?.tbs_certificate().validity();
        let [start, end] =
            [validity.not_before, validity.not_after].map(|time| time.to_unix_duration().as_secs());
        Some((start..end, validity.not_after.to_string()))
    }

    /// The certificate in a PEM chain that belongs to a PEM key.
    #[doc(hidden)]
    pub fn belonging_to(chain: &str, key: &str) -> Option<String> {
        // Without a passphrase, OpenSSL would prompt for one on the terminal.
        let key = library_input::pem::private_key(key);
        let key = PKey::private_key_from_pem_passphrase(key.as_bytes(), b"").ok()?;

        library_input::pem::certificates(chain).map(|(_, block)| block).find(|block| {
            let public_key =
                X509::from_pem(block.as_bytes()).and_then(|parsed| parsed.public_key());
            public_key.is_ok_and(|public_key| public_key.public_eq(&key))
        })
    }

    /// Parses a PEM chain, the client's certificate first, and takes its PEM key. Whether the two
    /// match is checked when a client is created.
    ///
    /// # Errors
    /// [`LoginError::Certificate`], [`LoginError::CertificateValidity`] or [`LoginError::Key`].
    pub fn parse(chain: &str, key: SecretString, now: DatabaseInstant) -> Result<Self, LoginError> {
        let blocks = certificates(chain).unwrap_or_default();
        let leaf = blocks.first().and_then(|pem| Certificate::from_pem(pem).ok());
        let validity = *leaf.ok_or(LoginError::Certificate)?.tbs_certificate().validity();
        if now.plus(Authorities::CLOCK_BOUND) < instant(&validity.not_before)
            || instant(&validity.not_after) < now
        {
            return Err(LoginError::CertificateValidity {
                from: validity.not_before.to_string(),
                until: validity.not_after.to_string(),
            });
        }

        let pem = key.expose_secret();
        let encrypted = pem.contains("BEGIN ENCRYPTED") || pem.contains(",ENCRYPTED");
        if encrypted || !pem.contains("PRIVATE KEY-----") {
            return Err(LoginError::Key);
        }
        Ok(Self { chain: blocks.concat().into(), key: library_input::pem::private_key(pem).into() })
    }
}

impl Sasl {
    /// `PLAIN`.
    pub fn plain(username: SecretString, password: SecretString) -> Result<Self, LoginError> {
        Self::password("PLAIN", username, password)
    }

    /// `SCRAM-SHA-256`.
    pub fn scram_sha_256(
        username: SecretString,
        password: SecretString,
    ) -> Result<Self, LoginError> {
        Self::password("SCRAM-SHA-256", username, password)
    }

    /// `SCRAM-SHA-512`.
    pub fn scram_sha_512(
        username: SecretString,
        password: SecretString,
    ) -> Result<Self, LoginError> {
        Self::password("SCRAM-SHA-512", username, password)
    }

    /// `OAUTHBEARER` with tokens from an OAuth 2.0 token endpoint.
    pub fn oauth(credentials: ClientCredentials) -> Self {
        Self(Method::Token(TokenSource::new(Provider::OAuth(credentials))))
    }

    /// `OAUTHBEARER` with tokens signed for Amazon MSK's IAM access control.
    pub fn msk_iam(iam: MskIam) -> Self {
        Self(Method::Token(TokenSource::new(Provider::Msk(iam))))
    }

    fn password(
        mechanism: &'static str,
        username: SecretString,
        password: SecretString,
    ) -> Result<Self, LoginError> {
        Ok(Self(Method::Password {
            mechanism,
            username: credential("username", username)?,
            password: credential("password", password)?,
        }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::login::MAX_CREDENTIAL_BYTES;
    use rdkafka::producer::BaseProducer;

    #[test]
    fn librdkafka_loads_the_system_trust_store() {
        let tls = Tls::with_system_cas().unwrap();
        let client = tls.configure(&mut ClientConfig::new()).create::<BaseProducer>();
        assert_eq!(client.err(), None);
    }

    #[test]
    fn rejects_unusable_client_certificates() {
        let pair = rcgen::generate_simple_self_signed(["client".to_owned()]).unwrap();
        let (chain, key) = (pair.cert.pem(), pair.signing_key.serialize_pem());
        let error = |chain: &str, key: &str, year: i64| {
            let now = DatabaseInstant::from_epoch_micros((year - 1970) * 31_557_600_000_000);
            ClientCertificate::parse(chain, key.into(), now).err()
        };
        assert_eq!(error(&chain, &key, 2030), None);
        assert_eq!(error(&key, &key, 2030), Some(LoginError::Certificate));
        assert_eq!(error(&chain, &chain, 2030), Some(LoginError::Key));

        let encrypted = key.replace("PRIVATE KEY", "ENCRYPTED PRIVATE KEY");
        assert_eq!(error(&chain, &encrypted, 2030), Some(LoginError::Key));
        // rcgen's default validity is 1975 to 4096.
        for year in [1971, 5000] {
            assert!(matches!(
                error(&chain, &key, year),
                Some(LoginError::CertificateValidity { .. })
            ));
        }
    }

    #[test]
    fn bounds_and_redacts_passwords() {
        let plain = |password: &str| Sasl::plain("user".into(), password.into());
        let long = plain(&"hunter2".repeat(600)).unwrap();
        assert!(!format!("{long:?}").contains("hunter2"));
        for password in ["", "a\0b", &"p".repeat(MAX_CREDENTIAL_BYTES + 1)] {
            assert_eq!(plain(password).err(), Some(LoginError::Credential("password")));
        }
    }
}
