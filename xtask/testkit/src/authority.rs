//! Certificates of one test run.
//!
//! Invariant: every private key is generated here, and is used for one run only.

use crate::shared::Shared;
use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose,
};
use time::{Duration, OffsetDateTime};

/// A CA that signs brokers' certificates.
pub struct Authority {
    issuer: Issuer<'static, KeyPair>,
    /// Its own certificate.
    pub pem: String,
}

/// A validity period from yesterday until next month.
fn period() -> (OffsetDateTime, OffsetDateTime) {
    let since = std::time::UNIX_EPOCH.elapsed().expect("after 1970");
    let seconds = i64::try_from(since.as_secs()).expect("a representable time");
    let now = OffsetDateTime::from_unix_timestamp(seconds).expect("a representable time");
    (now - Duration::days(1), now + Duration::days(30))
}

fn ca_parameters(name: &str) -> CertificateParams {
    let mut parameters = CertificateParams::default();
    parameters.distinguished_name.push(DnType::CommonName, name.to_owned());
    parameters.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    parameters.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    (parameters.not_before, parameters.not_after) = period();
    parameters
}

impl Authority {
    pub fn create(name: &str) -> Self {
        let key = KeyPair::generate().expect("key");
        let certificate = ca_parameters(name).self_signed(&key).expect("certificate");
        Self { issuer: Issuer::new(ca_parameters(name), key), pem: certificate.pem() }
    }

    /// The CA of a shared fixture, created on the first call.
    /// Its certificate is the fixture's file `ca.pem`.
    pub fn shared(fixture: &Shared) -> Self {
        const NAME: &str = "shared CA";
        if !fixture.path("ca.pem").exists() {
            let created = Self::create(NAME);
            fixture.write("ca.key", &created.issuer.key().serialize_pem());
            fixture.write("ca.pem", &created.pem);
        }
        let key = KeyPair::from_pem(&fixture.read("ca.key")).expect("key");
        Self { issuer: Issuer::new(ca_parameters(NAME), key), pem: fixture.read("ca.pem") }
    }

    /// A broker's key and certificate in one PEM file, valid for `localhost` but not for an IP
    /// address.
    pub fn broker(&self) -> String {
        let (certificate, key) = self.issue("broker", ExtendedKeyUsagePurpose::ServerAuth);
        format!("{key}{certificate}{}", self.pem)
    }

    /// Issues a PEM certificate and key for `localhost`.
    pub fn issue(&self, name: &str, usage: ExtendedKeyUsagePurpose) -> (String, String) {
        let mut parameters =
            CertificateParams::new(vec!["localhost".to_owned()]).expect("a host name");
        parameters.distinguished_name.push(DnType::CommonName, name.to_owned());
        parameters.extended_key_usages = vec![usage];
        (parameters.not_before, parameters.not_after) = period();
        let key = KeyPair::generate().expect("key");
        let certificate = parameters.signed_by(&key, &self.issuer).expect("certificate");
        (certificate.pem(), key.serialize_pem())
    }

    /// Like [`Self::broker`], with a certificate that expired an hour ago.
    pub fn expired_broker(&self) -> String {
        self.dated_broker(Duration::ZERO)
    }

    /// Like [`Self::broker`], with a certificate that becomes valid tomorrow.
    pub fn future_broker(&self) -> String {
        self.dated_broker(Duration::days(2))
    }

    /// Valid for 23 hours, from `delay` after this time yesterday.
    fn dated_broker(&self, delay: Duration) -> String {
        let mut parameters =
            CertificateParams::new(vec!["localhost".to_owned()]).expect("a host name");
        parameters.distinguished_name.push(DnType::CommonName, "broker");
        parameters.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
        let (yesterday, _) = period();
        parameters.not_before = yesterday + delay;
        parameters.not_after = yesterday + delay + Duration::hours(23);
        let key = KeyPair::generate().expect("key");
        let certificate = parameters.signed_by(&key, &self.issuer).expect("certificate");
        format!("{}{}{}", key.serialize_pem(), certificate.pem(), self.pem)
    }
}
