//! Transport security and credentials for broker connections.
//!
//! Invariant: credentials can be configured only together with TLS. Secrets stay in redacted types,
//! are validated before connecting, and never appear in errors.

use crate::tls::{Sasl, Tls};
use domain_core::instant::DatabaseInstant;
use rdkafka::config::ClientConfig;
use secrecy::{ExposeSecret as _, SecretString};
use std::time::Duration;
use x509_cert::Certificate;
use x509_cert::der::DecodePem as _;

/// The security protocol of a broker connection.
#[derive(Debug, Clone)]
pub enum Security {
    /// No encryption or authentication, for local development.
    Plaintext,
    /// TLS with a verified host name: SCRAM-SHA-512 from [`Credentials::new`], or any login from
    /// [`Security::tls`].
    Scram(Credentials),
}

impl Security {
    /// TLS with any SASL mechanism, a client certificate or both.
    pub fn tls(tls: Tls) -> Self {
        // A variant of its own would break exhaustive matches in released programs.
        Self::Scram(Credentials(tls))
    }

    pub(crate) fn configure(&self, config: &mut ClientConfig) {
        match self {
            Self::Plaintext => config.set("security.protocol", "plaintext"),
            Self::Scram(Credentials(tls)) => tls.configure(config),
        };
    }
}

/// A login, and the CAs that the brokers are verified against.
#[derive(Debug, Clone)]
pub struct Credentials(pub(crate) Tls);

impl Credentials {
    /// Creates SCRAM-SHA-512 credentials.
    /// The username and password must each be 1 to 1,024 bytes without control characters.
    pub fn new(
        username: SecretString,
        password: SecretString,
        authorities: Authorities,
    ) -> Result<Self, MaterialError> {
        for (what, secret) in [("username", &username), ("password", &password)] {
            let text = secret.expose_secret();
            // A NUL would truncate the value, and a line break is almost certainly a mistake.
            if !(1..=1_024).contains(&text.len()) || text.chars().any(char::is_control) {
                return Err(MaterialError::Credential(what));
            }
        }
        let sasl =
            Sasl::scram_sha_512(username, password).expect("its limits are wider than those above");
        Ok(Self(Tls::with_cas(authorities).sasl(sasl)))
    }

    /// The trusted CAs.
    pub fn authorities(&self) -> &Authorities {
        &self.0.cas
    }
}

/// The certificate authorities that a broker's certificate must come from.
#[derive(Debug, Clone)]
pub struct Authorities {
    pub(crate) pem: SecretString,
    /// When the first currently valid certificate expires. The system's CAs never do.
    pub expire_at: DatabaseInstant,
}

/// Why a secret cannot be used.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum MaterialError {
    /// The named credential is empty, too long or contains a control character.
    #[error("the {0} must be 1 to 1024 bytes without control characters")]
    Credential(&'static str),
    /// The bundle has no certificates, or has other PEM content such as a private key.
    #[error("the CA bundle must contain only PEM certificates")]
    NotCertificates,
    /// The certificate with this number cannot be parsed.
    #[error("cannot parse certificate {0} of the CA bundle")]
    Malformed(usize),
    /// No certificate is currently valid.
    #[error(
        "no CA certificate is currently valid (the last one is valid from {from} to {until}); renew the CA bundle or check the clock"
    )]
    NotValid {
        /// The last certificate's `notBefore`.
        from: String,
        /// The last certificate's `notAfter`.
        until: String,
    },
}

impl Authorities {
    /// How far the local clock may lag behind the certificate issuer's.
    pub(crate) const CLOCK_BOUND: Duration = Duration::from_mins(5);

    /// Parses a PEM bundle. At least one certificate must be valid now; others need not be, as
    /// during a CA rotation.
    ///
    /// # Errors
    /// [`MaterialError`], which counts certificates from 1.
    pub fn parse(pem: &str, now: DatabaseInstant) -> Result<Self, MaterialError> {
        let blocks = certificates(pem).ok_or(MaterialError::NotCertificates)?;
        let mut expire_at = None;
        // For the error message, if no certificate is valid.
        let mut last_validity = None;
        for (index, block) in blocks.iter().enumerate() {
            let certificate =
                Certificate::from_pem(block).map_err(|_| MaterialError::Malformed(index + 1))?;
            let validity = *certificate.tbs_certificate().validity();
            let from = instant(&validity.not_before);
            let until = instant(&validity.not_after);
            if from <= now.plus(Self::CLOCK_BOUND) && now <= until {
                expire_at =
                    Some(expire_at.map_or(until, |first: DatabaseInstant| first.min(until)));
            }
            last_validity = Some(validity);
        }

        match (expire_at, last_validity) {
            (Some(expire_at), _) => Ok(Self {
                // Drops any text around the certificates.
                pem: SecretString::from(blocks.concat()),
                expire_at,
            }),
            (None, Some(validity)) => Err(MaterialError::NotValid {
                from: validity.not_before.to_string(),
                until: validity.not_after.to_string(),
            }),
            (None, None) => Err(MaterialError::NotCertificates),
        }
    }
}

pub(crate) fn instant(time: &x509_cert::time::Time) -> DatabaseInstant {
    let micros = time.to_unix_duration().as_micros();
    DatabaseInstant::from_epoch_micros(i64::try_from(micros).unwrap_or(i64::MAX))
}

/// The texts of the blocks, or `None` unless each is a whole certificate.
pub(crate) fn certificates(text: &str) -> Option<Vec<String>> {
    let blocks = library_input::pem::blocks(text).into_iter();
    blocks
        .map(|block| (block.is_complete && block.label == "CERTIFICATE").then_some(block.text))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use rcgen::{CertificateParams, KeyPair};
    use time::OffsetDateTime;

    const NOW: i64 = 1_800_000_000;
    const DAY: i64 = 86_400;

    /// A certificate that is valid from one second to another, relative to now.
    fn certificate(from: i64, until: i64) -> String {
        let mut parameters = CertificateParams::new(vec!["localhost".to_owned()]).expect("a name");
        let instant = |offset| OffsetDateTime::from_unix_timestamp(NOW + offset).expect("a time");
        (parameters.not_before, parameters.not_after) = (instant(from), instant(until));
        let key = KeyPair::generate().expect("a key");
        parameters.self_signed(&key).expect("a certificate").pem()
    }

    fn parse(pem: &str) -> Result<Authorities, MaterialError> {
        Authorities::parse(pem, DatabaseInstant::from_epoch_micros(NOW * 1_000_000))
    }

    #[test]
    fn accepts_a_bundle_with_one_valid_ca_and_drops_other_text() {
        let (expired, valid) = (certificate(-9 * DAY, -DAY), certificate(-DAY, 2 * DAY));
        let body: String = valid.lines().filter(|line| !line.starts_with('-')).collect();
        let odd = format!(
            "subject=/CN=somebody\r\n-----BEGIN CERTIFICATE-----\r\n{body}\r\n-----END CERTIFICATE-----\r\nend"
        );
        for pem in [format!("{expired}{valid}"), odd] {
            let parsed = parse(&pem).expect("valid");
            assert_eq!(parsed.expire_at.epoch_micros(), (NOW + 2 * DAY) * 1_000_000);
            let kept = parsed.pem.expose_secret().replace('\r', "");
            assert!(kept.ends_with(&valid.replace('\r', "")), "{kept}");
        }
    }

    #[test]
    fn reports_why_a_ca_bundle_is_unusable() {
        let valid = certificate(-DAY, DAY);
        let key = KeyPair::generate().expect("a key").serialize_pem();
        let broken = "-----BEGIN CERTIFICATE-----\nMIIB*\n-----END CERTIFICATE-----\n";
        for (pem, expected) in [
            (String::new(), MaterialError::NotCertificates),
            (valid.replace("-----END", "END"), MaterialError::NotCertificates),
            (format!("{valid}{key}"), MaterialError::NotCertificates),
            (format!("{valid}{broken}"), MaterialError::Malformed(2)),
        ] {
            assert_eq!(parse(&pem).map(|_| ()), Err(expected), "{pem}");
        }

        let expired = parse(&certificate(-9 * DAY, -1)).map(|_| ()).expect_err("over");
        assert!(expired.to_string().contains("to 2027-01-15T07:59:59Z)"), "{expired}");
    }

    #[test]
    fn credentials_are_bounded_and_never_shown() {
        let build = |name: &str, password: &str| {
            Credentials::new(
                name.into(),
                password.into(),
                parse(&certificate(-DAY, DAY)).expect("valid"),
            )
        };
        let rejection = |name, password| build(name, password).map(|_| ()).expect_err("refused");
        assert_eq!(rejection("", "hunter2"), MaterialError::Credential("username"));
        assert_eq!(rejection("user", "hunter2\n"), MaterialError::Credential("password"));
        assert_eq!(rejection("user", &"p".repeat(1_025)), MaterialError::Credential("password"));

        let shown = format!("{:?}", Security::Scram(build("a-user", "hunter2").expect("fine")));
        for secret in ["a-user", "hunter2", "BEGIN"] {
            assert!(!shown.contains(secret), "{shown}");
        }
    }
}
