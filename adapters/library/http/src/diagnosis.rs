//! Finds the step at which a request failed.

use crate::error::Error;
use domain_core::diagnosis::{Diagnosis, Service, Step};
use hyper::Uri;

/// hyper-util does not export its error types, so this one is recognized by its message.
const LOOKUP_FAILED: &str = "dns error";
/// Its other messages that only name a step.
const CONNECT_FAILED: [&str; 3] =
    ["client error (Connect)", "client error (SendRequest)", "tcp connect error"];

/// A diagnosis with the URL's host and port, and no other part of it.
pub fn diagnosis(service: Service, step: Step, url: &Uri, cause: &str) -> Diagnosis {
    let default_port = if url.scheme_str() == Some("https") { 443 } else { 80 };
    let (host, port) = (url.host().unwrap_or_default(), url.port_u16().unwrap_or(default_port));
    Diagnosis::new(service, step, &format!("{host}:{port}"), cause)
}

impl Error {
    /// Explains why a request to `url` got no usable response.
    pub fn diagnose(&self, service: Service, url: &Uri) -> Diagnosis {
        let first = match self {
            Self::Connect(cause) => &**cause,
            other => other as &dyn std::error::Error,
        };
        let causes = std::iter::successors(Some(first), |error| error.source());
        let mut causes = Vec::from_iter(causes.map(ToString::to_string));

        let step = match self {
            _ if self.is_tls() => Step::Tls,
            Self::Connect(_) if causes.iter().any(|cause| cause == LOOKUP_FAILED) => {
                Step::NameLookup
            }
            Self::Connect(_) if causes.iter().any(|cause| cause == "tls handshake eof") => {
                Step::Tls
            }
            Self::Connect(_) => Step::Connection,
            Self::Exchange(_) | Self::TooLarge(_) | Self::Timeout(_) => Step::Protocol,
            Self::Roots(_)
            | Self::Certificates
            | Self::ClientCertificate(_)
            | Self::CertificateRequested => Step::Tls,
        };

        causes.retain(|cause| cause != LOOKUP_FAILED && !CONNECT_FAILED.contains(&cause.as_str()));
        diagnosis(service, step, url, &causes.join(": "))
    }
}
