//! Verifies a server's certificate by libpq's rules.
//!
//! This uses OpenSSL, as libpq does, because rustls rejects certificates that are common with
//! PostgreSQL: self-signed ones used as their own root, X.509 version 1, and a host name only in
//! the common name.
//!
//! Invariant: a `sslrootcert` file is the only source of trust. Files are read for each connection.

use crate::UrlError;
use application_core::Cause;
use library_input::pem::{self, Block};
use openssl::error::ErrorStack;
use openssl::nid::Nid;
use openssl::pkey::PKey;
use openssl::ssl::{
    Ssl, SslContext, SslContextBuilder, SslFiletype, SslMethod, SslMode, SslVerifyMode, SslVersion,
};
use openssl::x509::store::X509Lookup;
use openssl::x509::verify::X509VerifyFlags;
use openssl::x509::{X509, X509VerifyResult};
use sqlx::postgres::{PgConnectOptions, PgSslMode};
use std::net::IpAddr;
use std::path::PathBuf;
use std::pin::Pin;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio_openssl::SslStream;

/// The protocol's `SSLRequest` message: its length and the code 80877103.
const SSL_REQUEST: [u8; 8] = [0, 0, 0, 8, 0x04, 0xd2, 0x16, 0x2f];

pub(super) const UNTRUSTED_REMEDY: &str = "check the host name, and name the server's CA with sslrootcert. \
    If your provider has no certificate that can be verified, use sslmode=require, \
    and in a production profile also set postgres.server-certificate = \"unverified\"";

const UNBOUND_REMEDY: &str = "it is verified in place of channel_binding=require (or \
    PGCHANNELBINDING), so check the host name, and name the server's CA or its self-signed \
    certificate with sslrootcert, or remove that parameter";

/// A connection to the server, with or without TLS.
pub(super) trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Stream for T {}

/// The TLS parameters of one host.
#[derive(Clone)]
pub(super) struct Tls {
    pub(super) mode: PgSslMode,
    /// The trusted CAs; the system's if absent.
    pub(super) root: Option<Pem>,
    /// Whether `sslrootcert=system` was given.
    pub(super) system_roots: bool,
    pub(super) crl: Option<PathBuf>,
    pub(super) certificate: Option<Pem>,
    pub(super) key: Option<Pem>,
    /// The advice if the server's certificate is rejected.
    remedy: &'static str,
}

/// A source of PEM text.
#[derive(Clone, PartialEq, Eq)]
pub(super) enum Pem {
    File(PathBuf),
    Inline(String),
}

impl Tls {
    pub(super) fn from_options(options: &PgConnectOptions) -> Self {
        let pem = |name| {
            let value = super::endpoint::setting(options, name)?;
            Some(match value.strip_prefix("file: ") {
                // An empty value means "not set" to libpq.
                Some("") => return None,
                Some(path) => Pem::File(path.into()),
                None => Pem::Inline(value),
            })
        };
        let root = pem("sslrootcert");
        let system_roots = root == Some(Pem::File("system".into()));

        Self {
            mode: options.get_ssl_mode(),
            root: root.filter(|_| !system_roots),
            system_roots,
            crl: None,
            certificate: pem("sslcert"),
            key: pem("sslkey"),
            remedy: UNTRUSTED_REMEDY,
        }
    }

    /// Raises the mode so that the certificate identifies the server, as channel binding would.
    pub(super) fn replace_channel_binding(&mut self) -> Result<(), UrlError> {
        self.remedy = UNBOUND_REMEDY;
        self.mode = match self.mode {
            PgSslMode::Disable => return Err(UrlError::Unbound),
            PgSslMode::VerifyFull => PgSslMode::VerifyFull,
            _ if self.root.is_some() => PgSslMode::VerifyCa,
            // A public CA signs for anyone, so only the host name identifies the server.
            _ => PgSslMode::VerifyFull,
        };
        Ok(())
    }

    /// The current PEM text of `sslcert`.
    pub(super) fn client_certificate(&self) -> Option<String> {
        self.certificate.as_ref()?.read("sslcert").ok()
    }

    /// The current PEM text of `sslkey`.
    pub(super) fn client_key(&self) -> Option<String> {
        self.key.as_ref()?.read("sslkey").ok()
    }

    /// Whether TLS is used if the server offers it.
    pub(super) fn is_tried(&self) -> bool {
        !matches!(self.mode, PgSslMode::Disable | PgSslMode::Allow)
    }

    /// Whether a server without TLS is rejected.
    pub(super) fn is_required(&self) -> bool {
        matches!(self.mode, PgSslMode::Require | PgSslMode::VerifyCa | PgSslMode::VerifyFull)
    }

    /// Whether the certificate chain is verified. `require` does so if the root file exists.
    pub(super) fn verifies(&self) -> bool {
        match (self.mode, &self.root) {
            (PgSslMode::VerifyCa | PgSslMode::VerifyFull, _) => true,
            (PgSslMode::Require, Some(Pem::File(path))) => path.exists(),
            (PgSslMode::Require, root) => root.is_some() || self.system_roots,
            _ => false,
        }
    }

    /// Upgrades a new connection to TLS, unless the mode allows plaintext and either side declines.
    pub(super) async fn negotiate(
        &self,
        mut socket: TcpStream,
        host: &str,
    ) -> Result<Box<dyn Stream>, Cause> {
        if !self.is_tried() {
            return Ok(Box::new(socket));
        }

        socket.write_all(&SSL_REQUEST).await?;
        match socket.read_u8().await? {
            b'S' => Ok(Box::new(self.handshake(socket, host).await?)),
            b'N' if !self.is_required() => Ok(Box::new(socket)),
            _ => Err("server does not support TLS; \
                      enable ssl on it, or use sslmode=disable for a local proxy"
                .into()),
        }
    }

    async fn handshake(
        &self,
        socket: TcpStream,
        host: &str,
    ) -> Result<SslStream<TcpStream>, Cause> {
        let tls = self.clone();
        let context = tokio::task::spawn_blocking(move || tls.context()).await??;

        let checks_name =
            matches!(self.mode, PgSslMode::VerifyFull) || (self.system_roots && self.verifies());
        let ip = host.parse::<IpAddr>().ok();
        let mut ssl = Ssl::new(&context).map_err(failed("create a connection"))?;
        if ip.is_none() {
            ssl.set_hostname(host)
                .map_err(failed("send the host name, which may have up to 255 bytes"))?;
        }

        let rejected = |reason: &str| {
            let roots = if self.root.is_some() { "sslrootcert" } else { "the system CAs" };
            format!(
                "the server's certificate failed verification against {roots}: {reason}; {}",
                self.remedy
            )
        };

        let mut stream = SslStream::new(ssl, socket).map_err(failed("create a connection"))?;
        if let Err(error) = Pin::new(&mut stream).connect().await {
            let result = stream.ssl().verify_result();
            return Err(if result != X509VerifyResult::OK && self.verifies() {
                rejected(result.error_string()).into()
            } else {
                format!("TLS handshake failed: {error}").into()
            });
        }

        let peer = stream.ssl().peer_certificate();
        if checks_name && !peer.is_some_and(|peer| names_host(&peer, host, ip)) {
            let kind = if ip.is_some() { "IP address" } else { "hostname" };
            return Err(rejected(&format!("{kind} mismatch")).into());
        }
        Ok(stream)
    }

    /// Not built with `SslConnector`, which loads OpenSSL's default CAs.
    fn context(&self) -> Result<SslContext, Cause> {
        let mut context = SslContext::builder(SslMethod::tls_client()).map_err(failed("start"))?;
        context
            .set_min_proto_version(Some(SslVersion::TLS1_2))
            .map_err(failed("require TLS 1.2"))?;
        context.set_mode(SslMode::ACCEPT_MOVING_WRITE_BUFFER | SslMode::ENABLE_PARTIAL_WRITE);
        context.set_read_ahead(true);
        if self.verifies() {
            context.set_verify(SslVerifyMode::PEER);
            self.load_trust(&mut context)?;
        }

        match (&self.certificate, &self.key) {
            (None, None) => {}
            (Some(certificate), Some(key)) => {
                let mut chain = certificate.certificates("sslcert", pem::chain)?;
                context.set_certificate(&chain.remove(0)).map_err(failed("use sslcert"))?;
                for intermediate in chain {
                    context
                        .add_extra_chain_cert(intermediate)
                        .map_err(failed("use the chain in sslcert"))?;
                }

                // Without a passphrase, OpenSSL would prompt for one on the terminal.
                let key = pem::private_key(&key.read("sslkey")?);
                let key = PKey::private_key_from_pem_passphrase(key.as_bytes(), b"")
                    .map_err(|_| "sslkey is not an unencrypted PEM private key")?;
                context
                    .set_private_key(&key)
                    .and_then(|()| context.check_private_key())
                    .map_err(|_| "sslkey does not match sslcert")?;
            }
            _ => return Err("sslcert and sslkey must be given together".into()),
        }
        Ok(context.build())
    }

    fn load_trust(&self, context: &mut SslContextBuilder) -> Result<(), Cause> {
        let roots = match &self.root {
            Some(root) => root.certificates("sslrootcert", pem::blocks)?,
            None => {
                let system = rustls_native_certs::load_native_certs().certs;
                system.iter().filter_map(|der| X509::from_der(der).ok()).collect()
            }
        };

        let store = context.cert_store_mut();
        for root in roots {
            store.add_cert(root).map_err(failed("trust a root certificate"))?;
        }

        if let Some(file) = self.crl.as_ref().filter(|file| file.exists()) {
            library_input::REVOCATION_LIST
                .check(file)
                .map_err(|error| format!("the sslcrl file {error}"))?;
            store
                .add_lookup(X509Lookup::file())
                .map_err(failed("load sslcrl"))?
                .load_crl_file(file, SslFiletype::PEM)
                .map_err(
                    |_| "sslcrl is not a readable PEM revocation list; save it as PEM in UTF-8",
                )?;

            store
                .set_flags(X509VerifyFlags::CRL_CHECK | X509VerifyFlags::CRL_CHECK_ALL)
                .map_err(failed("use sslcrl"))?;
        }
        Ok(())
    }
}

impl Pem {
    /// Whether sqlx would miss one of its blocks.
    pub(super) fn needs_own_reader(&self) -> bool {
        match self {
            Self::Inline(text) => pem::needs_separating(text),
            Self::File(path) => pem::needs_own_reader(path),
        }
    }

    /// Errors omit the path, in case a key was pasted in its place.
    fn read(&self, parameter: &str) -> Result<String, Cause> {
        match self {
            Self::Inline(text) => Ok(text.clone()),
            Self::File(path) => library_input::CERTIFICATES
                .read_to_string(path)
                .map_err(|error| format!("cannot read the {parameter} file: {error}").into()),
        }
    }

    /// At least one certificate from the blocks that `select` finds.
    fn certificates(
        &self,
        parameter: &str,
        select: fn(&str) -> Vec<Block>,
    ) -> Result<Vec<X509>, Cause> {
        let mut certificates = Vec::new();
        for block in select(&self.read(parameter)?).into_iter().filter(Block::is_certificate) {
            match X509::stack_from_pem(block.text.as_bytes()) {
                Ok(parsed) => certificates.extend(parsed),
                // libpq does not see such a block at all.
                Err(_) if !block.is_plain => {}
                Err(_) => {
                    let reason = format!(
                        "PEM block {} of {parameter} is not a readable certificate; \
                         replace or remove it",
                        block.number
                    );
                    return Err(reason.into());
                }
            }
        }

        if certificates.is_empty() {
            Err(format!(
                "{parameter} does not contain PEM certificates; check that this is the right file"
            )
            .into())
        } else {
            Ok(certificates)
        }
    }
}

/// Names the step that failed, because OpenSSL's own error can be empty.
#[derive(Debug, thiserror::Error)]
#[error("TLS setup failed: OpenSSL could not {step} ({cause})")]
struct SetupError {
    step: &'static str,
    cause: ErrorStack,
}

fn failed(step: &'static str) -> impl FnOnce(ErrorStack) -> SetupError {
    move |cause| SetupError { step, cause }
}

/// libpq's rule: any alternative name may match, and the common name counts only if there is none
/// of the host's own type. OpenSSL's check refuses names that libpq accepts, such as Cloud SQL's
/// `PROJECT:INSTANCE` or an IP address as a DNS name.
fn names_host(certificate: &X509, host: &str, ip: Option<IpAddr>) -> bool {
    let octets = ip.map(|ip| match ip {
        IpAddr::V4(ip) => ip.octets().to_vec(),
        IpAddr::V6(ip) => ip.octets().to_vec(),
    });

    let mut has_own_type = false;
    for name in certificate.subject_alt_names().into_iter().flatten() {
        if let Some(pattern) = name.dnsname() {
            has_own_type |= ip.is_none();
            if matches_name(pattern.as_bytes(), host) {
                return true;
            }
        } else if let (Some(address), Some(octets)) = (name.ipaddress(), &octets) {
            has_own_type = true;
            if address == octets {
                return true;
            }
        }
    }

    let mut common_names = certificate.subject_name().entries_by_nid(Nid::COMMONNAME);
    let common_name = common_names.next().filter(|_| !has_own_type);
    common_name.is_some_and(|name| matches_name(name.data().as_slice(), host))
}

/// A leading `*.` stands for exactly one label.
/// Unlike libpq, this also accepts a final dot that only the host has.
fn matches_name(pattern: &[u8], host: &str) -> bool {
    let matches = |host: &str| match (pattern.strip_prefix(b"*."), host.split_once('.')) {
        (Some(domain @ [_, ..]), Some((label, rest))) => {
            !label.is_empty() && domain.eq_ignore_ascii_case(rest.as_bytes())
        }
        _ => pattern.eq_ignore_ascii_case(host.as_bytes()),
    };
    matches(host) || matches(host.trim_end_matches('.'))
}
