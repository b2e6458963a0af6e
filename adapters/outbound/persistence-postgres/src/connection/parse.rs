//! Parses libpq connection URLs, including host lists.
//!
//! Invariant: no connection is less protected than the [`TlsPolicy`] demands. sqlx is given only
//! the parameters it knows, because it logs the others with their values.

use super::authentication::Requirements;
use super::parameters::Parameters;
use super::tls::{Pem, Tls};
use super::{Endpoint, Hosts};
use crate::{TlsPolicy, UrlError};
use percent_encoding::percent_decode_str;
use sqlx::ConnectOptions as _;
use sqlx::postgres::{PgConnectOptions, PgSslMode};
use std::net::IpAddr;
use std::path::PathBuf;
use std::time::Duration;
use url::Url;

/// Parameters that sqlx interprets, besides `options`.
const FORWARDED: [&str; 7] =
    ["dbname", "user", "password", "sslrootcert", "sslcert", "sslkey", "statement-cache-capacity"];

/// One entry of the host list.
struct Address {
    /// A name, an IP address or a socket directory.
    host: String,
    hostaddr: Option<IpAddr>,
    port: u16,
}

/// Parses a URL into one endpoint per host, with a warning for each parameter that is not honoured.
pub(crate) fn parse(text: &str, policy: TlsPolicy) -> Result<Hosts, UrlError> {
    let requires_tls = policy != TlsPolicy::Optional;
    let (mut url, host_list) = split_host_list(text).ok_or(UrlError::Malformed)?;
    let mut parameters = Parameters::new(&url);
    let addresses = addresses(host_list, &mut parameters).ok_or(UrlError::Malformed)?;
    let mode = take_ssl_mode(text, &mut parameters)
        .map(|mode| mode.parse())
        .transpose()
        .map_err(|_| UrlError::Malformed)?;
    let demands_tls = mode.is_none() && take_older_demand_for_tls(&mut parameters);
    let crl = parameters.take("sslcrl").map(PathBuf::from);
    let requirements = take_requirements(&mut parameters)?;
    let application =
        parameters.take("application_name").or(parameters.take("fallback_application_name"));

    // Besides `options`, sqlx accepts each server setting as `options[NAME]=VALUE`.
    let mut forwarded = parameters.take_all(|name| {
        name == "options" || (name.starts_with("options[") && name.ends_with(']'))
    });
    for name in FORWARDED {
        forwarded.extend(parameters.take(name).map(|value| (name.to_owned(), value)));
    }

    let mut endpoints = Vec::new();
    for address in addresses {
        // sqlx reads the password file while it parses, so each host gets its own URL.
        url.query_pairs_mut()
            .clear()
            .extend_pairs(&forwarded)
            .append_pair("host", &address.host)
            .append_pair("port", &address.port.to_string());

        let options = PgConnectOptions::from_url(&url)
            .map_err(|_| UrlError::Malformed)?
            .application_name(application.as_deref().unwrap_or("countersign"))
            .disable_statement_logging();

        let mut tls = Tls::from_options(&options);
        tls.crl.clone_from(&crl);
        tls.mode = effective_mode(mode, demands_tls, policy, &address, &tls, &mut parameters);
        if requires_tls && !tls.is_required() && !address.is_local() {
            return Err(UrlError::Unprotected);
        }
        if requirements.channel_binding && !address.is_local() {
            tls.replace_channel_binding()?;
        }
        refuse_unmet_demands(&address, &tls, &parameters)?;

        if address.is_socket() && !matches!(mode, None | Some(PgSslMode::Disable)) {
            parameters.warn("sslmode", "is ignored for Unix sockets, which never use TLS");
        }

        report_unused_tls(&tls, &mut parameters);
        endpoints.push(Endpoint::new(options, address.hostaddr, tls, requirements.clone()));
    }

    Ok(hosts_of(endpoints, parameters))
}

/// The TLS mode for one host: the URL's `mode`, raised as far as the policy and the CA demand. A URL
/// without a mode `demands_tls` if it has an older parameter for that.
fn effective_mode(
    mode: Option<PgSslMode>,
    demands_tls: bool,
    policy: TlsPolicy,
    address: &Address,
    tls: &Tls,
    parameters: &mut Parameters,
) -> PgSslMode {
    let requires_tls = policy != TlsPolicy::Optional;
    match mode {
        _ if address.is_socket() => PgSslMode::Disable,
        None if requires_tls || tls.system_roots => PgSslMode::VerifyFull,
        None if demands_tls && !tls.is_required() => PgSslMode::Require,
        None => tls.mode,
        Some(PgSslMode::Require | PgSslMode::VerifyCa) if tls.system_roots => {
            parameters
                .warn("sslmode", "is raised to verify-full, which sslrootcert=system requires");
            PgSslMode::VerifyFull
        }
        // `require` would accept any certificate if the file is missing.
        Some(PgSslMode::Require) if requires_tls && tls.root.is_some() => PgSslMode::VerifyCa,
        // A public CA signs for anyone, so only the host name identifies the server.
        Some(PgSslMode::Require | PgSslMode::VerifyCa)
            if policy == TlsPolicy::Verified && tls.root.is_none() =>
        {
            PgSslMode::VerifyFull
        }
        Some(mode) => mode,
    }
}

/// Refuses a host that libpq would protect by a parameter that is not implemented here.
fn refuse_unmet_demands(
    address: &Address,
    tls: &Tls,
    parameters: &Parameters,
) -> Result<(), UrlError> {
    if parameters.peek("gssencmode") == "require" && !address.is_local() && !tls.verifies() {
        Err(UrlError::GssEncryption)
    } else if !parameters.peek("requirepeer").is_empty() && address.is_socket() {
        Err(UrlError::RequirePeer)
    } else if !parameters.peek("sslcrldir").is_empty() && tls.verifies() {
        Err(UrlError::RevocationDirectory)
    } else {
        Ok(())
    }
}

/// Applies the parameters that concern all hosts, and warns of those that remain unused.
fn hosts_of(endpoints: Vec<Endpoint>, mut parameters: Parameters) -> Hosts {
    let has_several_hosts = endpoints.len() > 1;
    let mut hosts = Hosts::new(endpoints);
    hosts.rejects_read_only = match parameters.take("target_session_attrs").as_deref() {
        None => has_several_hosts,
        Some("read-write") => true,
        Some("primary" | "any") => false,
        Some(_) => {
            let problem = "is ignored: Countersign needs the primary; use read-write or primary";
            parameters.warn("target_session_attrs", problem);
            has_several_hosts
        }
    };

    match parameters.take("connect_timeout").map(|value| value.parse()) {
        None => {}
        Some(Ok(seconds @ 1..)) => hosts.connect_timeout = Some(Duration::from_secs(seconds)),
        Some(_) => parameters
            .warn("connect_timeout", "is ignored: use a whole number of seconds, at least 1"),
    }

    match parameters.take("pgbouncer").as_deref() {
        None | Some("false") => {}
        Some("true") => hosts.statements.stop_reusing(),
        Some(_) => parameters.warn("pgbouncer", "is ignored: use true or false"),
    }

    hosts.warnings = parameters.into_warnings();
    hosts
}

/// Replaces the host list, which is not valid in a standard URL, with `localhost` and returns it
/// separately.
fn split_host_list(text: &str) -> Option<(Url, &str)> {
    let (_, rest) = text.split_once("://").filter(|(scheme, _)| is_postgresql(scheme))?;
    let (authority, tail) = rest.split_at(rest.find(['/', '?', '#']).unwrap_or(rest.len()));
    let (user, hosts) = authority.split_at(authority.rfind('@').map_or(0, |at| at + 1));
    let url = Url::parse(&format!("postgres://{user}localhost{tail}")).ok()?;
    Some((url, hosts.trim_end()))
}

/// Whether the text starts like a PostgreSQL URL.
pub fn has_postgresql_scheme(text: &str) -> bool {
    text.split_once("://").is_some_and(|(scheme, _)| is_postgresql(scheme))
}

/// Accepts the schemes of libpq, JDBC and Django's URL parsers, with or without SQLAlchemy's
/// `+driver`.
fn is_postgresql(scheme: &str) -> bool {
    let (name, driver) = scheme.split_once('+').unwrap_or((scheme, ""));
    let names = ["postgres", "postgresql", "jdbc:postgresql", "postgis", "pgsql", "psql"];
    names.contains(&name) && driver.chars().all(|c| c.is_ascii_alphanumeric() || c == '_')
}

/// Takes `sslmode`, or `ssl` as asyncpg and JDBC spell it. A libpq URL keeps its `ssl`, because there
/// `ssl=true` does not ask for a verified certificate.
fn take_ssl_mode(text: &str, parameters: &mut Parameters) -> Option<String> {
    let is_libpq = text.starts_with("postgres://") || text.starts_with("postgresql://");
    let mode = parameters.take("sslmode");
    if mode.is_some() || is_libpq {
        return mode;
    }

    let mode = parameters.take("ssl")?.to_ascii_lowercase();
    match mode.as_str() {
        "true" | "" => Some("verify-full".to_owned()),
        "false" => None,
        _ => Some(mode),
    }
}

/// Takes `ssl=true` and `requiressl=1`, which libpq reads as `sslmode=require`.
fn take_older_demand_for_tls(parameters: &mut Parameters) -> bool {
    let demands = [("ssl", "true"), ("requiressl", "1")];
    let demand = demands.into_iter().find(|(name, value)| parameters.peek(name) == *value);
    demand.and_then(|(name, _)| parameters.take(name)).is_some()
}

/// Takes `require_auth` and `channel_binding`, which default to libpq's environment variables.
fn take_requirements(parameters: &mut Parameters) -> Result<Requirements, UrlError> {
    let mut take = |name, variable| {
        parameters.take(name).or_else(|| std::env::var(variable).ok()).unwrap_or_default()
    };
    let require_auth = take("require_auth", "PGREQUIREAUTH");
    Requirements::parse(&require_auth, &take("channel_binding", "PGCHANNELBINDING"))
}

/// Combines the host list with `host`, `hostaddr` and `port`, which override it.
fn addresses(host_list: &str, parameters: &mut Parameters) -> Option<Vec<Address>> {
    let split = |list: String| list.split(',').map(str::to_owned).collect::<Vec<_>>();

    // Each entry is `HOST[:PORT]`, where the host may be an IPv6 address in brackets.
    let mut hosts = Vec::new();
    let mut ports = Vec::new();
    for entry in host_list.split(',') {
        let with_port = entry.rsplit_once(':').filter(|_| !entry.ends_with(']'));
        let (host, port) = with_port.unwrap_or((entry, ""));
        // This only validates the host.
        url::Host::parse_opaque(host).ok()?;
        let host = percent_decode_str(host.trim_matches(['[', ']']));
        hosts.push(host.decode_utf8().ok()?.into_owned());
        ports.push(port.to_owned());
    }

    let mut hosts = parameters.take("host").map_or(hosts, split);
    let mut ports = parameters.take("port").map_or(ports, split);
    let hostaddrs = parameters.take("hostaddr").map(split);
    let defaults = PgConnectOptions::new_without_pgpass();
    let default_host = std::env::var("PGHOSTADDR").unwrap_or_else(|_| defaults.get_host().into());

    // A URL without a host uses its addresses, or else the environment's default.
    if hosts == [""] {
        hosts = hostaddrs.clone().unwrap_or_else(|| split(default_host.clone()));
    }

    // The three lists must have equal lengths, but a single port applies to every host.
    let hostaddrs = hostaddrs.unwrap_or_else(|| vec![String::new(); hosts.len()]);
    if let [port] = &ports[..] {
        ports = vec![port.clone(); hosts.len()];
    }
    if ports.len() != hosts.len() || hostaddrs.len() != hosts.len() {
        return None;
    }

    let entries = hosts.into_iter().zip(hostaddrs).zip(ports);
    let addresses = entries.map(|((host, hostaddr), port)| {
        let port = if port.is_empty() { defaults.get_port() } else { port.parse().ok()? };
        let ip = (!hostaddr.is_empty()).then(|| hostaddr.parse()).transpose().ok()?;
        // A `hostaddr` stands in for a missing host name, and takes precedence over a socket.
        let host = match ip {
            Some(_) if host.is_empty() || host.starts_with('/') => hostaddr,
            None if host.is_empty() => default_host.clone(),
            _ => host,
        };
        Some(Address { host, hostaddr: ip, port })
    });
    addresses.collect()
}

/// Warns about each TLS parameter that has no effect in the host's mode.
fn report_unused_tls(tls: &Tls, parameters: &mut Parameters) {
    if matches!(tls.mode, PgSslMode::Allow) {
        parameters.warn("sslmode", "is treated as disable; use prefer or a stricter mode for TLS");
    }
    if !tls.is_required() && (tls.root.is_some() || tls.system_roots) {
        parameters.warn(
            "sslrootcert",
            "is ignored: it needs TCP and sslmode=require, verify-ca or verify-full",
        );
    } else if !tls.verifies() && matches!(tls.root, Some(Pem::File(_))) {
        parameters.warn("sslrootcert", "names a missing file, so the server is not verified; fix the path and use sslmode=verify-full");
    }

    if tls.crl.as_ref().is_some_and(|file| !tls.verifies() || !file.exists()) {
        parameters.warn(
            "sslcrl",
            "is ignored: the file is missing or sslmode does not verify the server",
        );
    }

    for (name, pem) in [("sslcert", &tls.certificate), ("sslkey", &tls.key)] {
        if pem.is_some() && !tls.is_tried() {
            parameters.warn(name, "is ignored: the connection does not use TLS");
        }
    }
}

impl Address {
    fn is_socket(&self) -> bool {
        self.host.starts_with('/')
    }

    /// Whether traffic to this address stays on the machine.
    fn is_local(&self) -> bool {
        match self.hostaddr.or(self.host.parse().ok()) {
            Some(ip) => ip.to_canonical().is_loopback(),
            None => self.is_socket() || self.host.eq_ignore_ascii_case("localhost"),
        }
    }
}
