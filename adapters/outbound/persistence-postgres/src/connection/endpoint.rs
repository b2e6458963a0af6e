//! One host of a URL, and the sqlx options that reach it.
//!
//! Where sqlx cannot honour the URL's address or security settings, it connects through a *tunnel*:
//! a Unix socket in this process, whose bytes this crate forwards to the *upstream* server.

use super::authentication::Requirements;
use super::tls::{Pem, Tls};
use super::tunnel::{Tunnel, Upstream};
use library_input::CERTIFICATES;
use sqlx::ConnectOptions as _;
use sqlx::postgres::{PgConnectOptions, PgSslMode};
use std::net::IpAddr;
use std::sync::{Arc, Mutex, PoisonError};
use std::{fmt, io};

/// A server or pooler, with the credentials and TLS settings for it. Displays as its address.
pub(crate) struct Endpoint {
    pub(crate) options: PgConnectOptions,
    /// Present if sqlx cannot dial the host or apply the settings itself.
    upstream: Option<Arc<Upstream>>,
    /// The cached result of [`Self::route`].
    route: Mutex<Option<Arc<Route>>>,
}

/// Options to connect with, valid as long as this value lives.
pub(super) struct Route {
    pub(super) options: PgConnectOptions,
    tunnel: Option<Tunnel>,
}

impl Endpoint {
    /// Dials `hostaddr` if it is given, and otherwise the host of `options`.
    pub(super) fn new(
        options: PgConnectOptions,
        hostaddr: Option<IpAddr>,
        tls: Tls,
        login: Requirements,
    ) -> Self {
        // PgBouncer rejects this startup parameter, and the server's default has been lossless
        // since PostgreSQL 12.
        let options = options.extra_float_digits(None).ssl_mode(tls.mode);
        let port = options.get_port();
        let directory = options.get_socket().and_then(|directory| directory.to_str());
        let host = directory.unwrap_or(options.get_host().trim_matches(['[', ']'])).to_owned();
        if options.get_socket().is_some() || host.starts_with('/') {
            let upstream =
                login.restrict().then_some(Upstream { host, hostaddr, port, tls, login });
            return Self { options, upstream: upstream.map(Arc::new), route: Mutex::default() };
        }

        let ip = hostaddr.or(host.parse().ok());

        // sqlx reads PGHOSTADDR into all options, where only another IP address can replace it.
        let is_misdirected = ip.is_none() && setting(&options, "hostaddr").is_some();
        // sqlx trusts its built-in CAs besides `sslrootcert`. A revocation list, and a `hostaddr`
        // beside the name to verify, are also handled by the tunnel.
        let needs_own_tls = setting(&options, "sslrootcert").is_some()
            || tls.crl.is_some()
            || hostaddr.is_some()
            // sqlx panics in this mode if the program enables two rustls providers.
            || matches!(tls.mode, PgSslMode::VerifyCa);
        // The client's certificate or key may be in a file that sqlx cannot be left to read.
        let identity = [&tls.certificate, &tls.key];
        let needs_own_reader = identity.into_iter().flatten().any(Pem::needs_own_reader);
        let needs_tunnel = is_misdirected
            || login.restrict()
            || (tls.is_required() && needs_own_tls)
            || (tls.is_tried() && needs_own_reader);

        Self {
            options: match ip {
                Some(ip) => options.host(&ip.to_string()).hostaddr(ip),
                None => options,
            },
            upstream: needs_tunnel.then(|| Arc::new(Upstream { host, hostaddr, port, tls, login })),
            route: Mutex::default(),
        }
    }

    /// Opens the tunnel on first use, because that needs a runtime.
    pub(super) fn route(&self) -> io::Result<Arc<Route>> {
        let mut cached = self.route.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(route) = &*cached
            && route.tunnel.as_ref().is_none_or(Tunnel::is_open)
        {
            return Ok(Arc::clone(route));
        }

        let tunnel = self.upstream.clone().map(Tunnel::open).transpose()?;
        let options = match &tunnel {
            Some(tunnel) => tunnel.redirect(self.options.clone()),
            None => self.options.clone(),
        };
        Ok(Arc::clone(cached.insert(Arc::new(Route { options, tunnel }))))
    }
}

impl fmt::Display for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let host = self.options.get_host();
        let port = self.options.get_port();
        match self.options.get_socket() {
            Some(directory) => write!(f, "{}/.s.PGSQL.{port}", directory.display()),
            None if host.contains(':') => write!(f, "[{host}]:{port}"),
            None => write!(f, "{host}:{port}"),
        }
    }
}

/// A certificate or key file that sqlx would read without a limit.
#[derive(Debug, thiserror::Error)]
#[error("the {parameter} file {reason}")]
pub(crate) struct OversizedFile {
    parameter: String,
    reason: io::Error,
}

/// A copy of `options` that reads the certificate files again. sqlx caches their contents until a
/// TLS setting is assigned.
pub(super) fn with_current_certificates(
    options: &PgConnectOptions,
) -> sqlx::Result<PgConnectOptions> {
    let mode = options.get_ssl_mode();
    if !matches!(mode, PgSslMode::Disable | PgSslMode::Allow) {
        check_file_sizes(options).map_err(|error| sqlx::Error::Tls(error.into()))?;
    }
    Ok(options.clone().ssl_mode(mode))
}

fn check_file_sizes(options: &PgConnectOptions) -> Result<(), OversizedFile> {
    for (name, value) in settings(options).query_pairs() {
        if let ("sslcert" | "sslkey", Some(path)) = (&*name, value.strip_prefix("file: ")) {
            CERTIFICATES
                .check(path.as_ref())
                .map_err(|reason| OversizedFile { parameter: name.into_owned(), reason })?;
        }
    }
    Ok(())
}

/// Reads a setting for which sqlx has no getter.
pub(super) fn setting(options: &PgConnectOptions, name: &str) -> Option<String> {
    settings(options)
        .query_pairs()
        .find(|(key, _)| key == name)
        .map(|(_, value)| value.into_owned())
}

/// The options as a URL, whose query has their settings.
fn settings(options: &PgConnectOptions) -> url::Url {
    // `to_url_lossy` panics on a host or user that is not valid in a URL.
    options.clone().socket("/").username("user").to_url_lossy()
}
