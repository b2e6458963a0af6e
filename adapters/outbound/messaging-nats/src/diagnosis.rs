//! Finds the step at which an attempt to connect failed.
//!
//! While it reconnects, the client reports its errors only as text, which starts with their kind.

use async_nats::{ConnectError, ConnectErrorKind as Kind, Server, ServerAddr};
use domain_core::diagnosis::{Diagnosis, Service, Step};
use std::error::Error as _;

/// Classifies the text of a connection error. The text does not say which of the `servers` it is
/// about, so the diagnosis names them all.
pub(crate) fn diagnose(servers: &[ServerAddr], error: &str) -> Diagnosis {
    let addresses = Vec::from_iter(servers.iter().map(address)).join(" or ");
    let (kind, detail) = error.split_once(": ").unwrap_or((error, error));
    let has_kind = |other: Kind| kind == other.to_string();
    let mentions = |words: &[&str]| words.iter().any(|word| detail.contains(word));

    let (step, cause) = if has_kind(Kind::Dns) {
        (Step::NameLookup, detail)
    } else if has_kind(Kind::AuthorizationViolation) || has_kind(Kind::Authentication) {
        (Step::Login, kind)
    } else if has_kind(Kind::Tls)
        || mentions(&["certificate", "fatal alert", "corrupt message", "tls "])
    {
        // A TLS failure under another kind is recognized by its wording. Any text after `; ` is
        // advice about the client's own API, which an operator cannot follow.
        (Step::Tls, detail.split("; ").next().unwrap_or(detail))
    } else if has_kind(Kind::TimedOut) {
        (Step::Connection, "no NATS greeting arrived in time; is this the client port?")
    } else if mentions(&["expected INFO", "invalid server operation", "unable to parse", "nats: "])
    {
        // The server responded, but not as the NATS protocol expects.
        (Step::Protocol, detail)
    } else {
        (Step::Connection, detail)
    };
    Diagnosis::new(Service::Nats, step, &addresses, cause)
}

/// The failure that got furthest in the latest round of attempts, preferably a configured server's.
/// `pool` is the client's list of servers: the configured ones, and those that a server has
/// advertised. It does not record a failed name lookup.
pub(crate) fn diagnose_pool(pool: &[Server]) -> Option<Diagnosis> {
    let failures = pool.iter().filter_map(|server| {
        let failure = diagnose(std::slice::from_ref(&server.addr), server.last_error.as_ref()?);
        Some(failure.advertised(server.is_discovered))
    });
    // `Step` is ordered as the steps of a connection are, so the greatest got furthest.
    failures.max_by_key(|failure| (failure.step(), !failure.is_advertised()))
}

/// Makes the diagnosis the error's source. Its kind stays.
pub(crate) fn diagnosed(servers: &[ServerAddr], error: &ConnectError) -> ConnectError {
    ConnectError::with_source(error.kind(), diagnose(servers, &error.to_string()))
}

/// The text of an error from [`diagnosed`], or of any other.
pub(crate) fn describe(error: &ConnectError) -> String {
    let diagnosis = error.source().and_then(|source| source.downcast_ref::<Diagnosis>());
    diagnosis.map_or_else(|| error.to_string(), ToString::to_string)
}

fn address(server: &ServerAddr) -> String {
    match server.host() {
        host if host.contains(':') => format!("[{host}]:{}", server.port()),
        host => format!("{host}:{}", server.port()),
    }
}
