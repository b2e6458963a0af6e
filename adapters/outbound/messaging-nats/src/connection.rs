//! Connection settings: servers, credentials and TLS.
//!
//! Invariant: credentials are removed from a URL before the client sees it, and no error or `Debug`
//! output contains one.

use crate::Error;
use crate::credentials::{SeedFile, Signer};
use crate::diagnosis::{diagnose, diagnose_pool, diagnosed};
use crate::files::{invalid, read, unreadable};
use crate::permissions::ServerErrors;
use crate::publish::{Failure, TIMEOUT};
use async_nats::connection::State;
use async_nats::{ClientError, ConnectErrorKind, ConnectOptions, Event, ServerAddr};
use domain_core::diagnosis::Diagnosis;
use library_input::CERTIFICATES;
use percent_encoding::percent_decode_str;
use secrecy::{ExposeSecret as _, SecretString};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;
use std::{fmt, io};
use tokio::sync::watch;
use tokio::time::timeout;

/// The client replaces a connection after three unanswered pings.
const PING_INTERVAL: Duration = Duration::from_secs(5);

/// How to reach and authenticate to NATS. Use at most one of a credentials file, an NKey and a
/// password.
#[derive(Clone, Default)]
pub struct Settings {
    /// `nats://` or `tls://` URLs of one cluster.
    /// A URL may contain a percent-encoded `user:password@` or `token@`.
    pub servers: Vec<String>,
    /// A credentials file with a user JWT and seed. It is read again if a reconnection is refused.
    pub credentials_file: Option<PathBuf>,
    /// A file with a user's NKey seed. It is read again if a reconnection is refused.
    pub nkey_file: Option<PathBuf>,
    /// The user name; requires `password`.
    pub user: Option<String>,
    /// The user's password.
    pub password: Option<SecretString>,
    /// PEM file with the CAs to trust instead of the system's. Setting it requires TLS.
    pub ca_file: Option<PathBuf>,
    /// PEM file with a client certificate; requires `key_file`.
    pub certificate_file: Option<PathBuf>,
    /// PEM file with the client certificate's private key.
    pub key_file: Option<PathBuf>,
    /// Starts TLS before the server's greeting, for servers with `handshake_first`.
    pub tls_first: bool,
    /// The JetStream domain, if it differs from the server's.
    pub domain: Option<String>,
    /// The prefix of reply subjects; `_INBOX` by default.
    pub inbox_prefix: Option<String>,
}

/// A connection to NATS that reconnects automatically. Clones share it.
#[derive(Clone)]
pub struct Connection {
    pub(crate) client: async_nats::Client,
    /// The prefix of JetStream API subjects.
    pub(crate) api: String,
    /// The oldest server version that may be used, if one is set.
    pub(crate) minimum_version: Option<Arc<str>>,
    pub(crate) domain: Option<String>,
    /// Errors that the server has sent asynchronously, such as permission violations.
    pub(crate) errors: ServerErrors,
    /// Whether a stream other than the intended one has acknowledged a publish.
    pub(crate) has_other_streams: Arc<AtomicBool>,
    /// The outcome of the latest attempt to connect; `None` until the first has ended.
    attempt: watch::Receiver<Option<Result<(), Diagnosis>>>,
}

impl Connection {
    /// Connects to one of the servers.
    ///
    /// # Errors
    /// [`Error::Credentials`] for invalid settings, and [`Error::Connect`] if no server accepts the
    /// connection.
    pub async fn open(settings: &Settings) -> Result<Self, Error> {
        Self::connect(settings, |options| options).await
    }

    /// Returns at once and connects when a server becomes available.
    ///
    /// # Errors
    /// [`Error::Credentials`] for invalid settings.
    pub async fn open_in_background(settings: &Settings) -> Result<Self, Error> {
        Self::connect(settings, ConnectOptions::retry_on_initial_connect).await
    }

    /// Whether a server is connected now.
    pub fn is_connected(&self) -> bool {
        self.client.connection_state() == State::Connected
    }

    /// Waits for the first attempt to connect, and fails during an outage. The client would
    /// otherwise queue a message and send it long after its deadline.
    pub(crate) async fn require_connected(&self) -> Result<(), Failure> {
        match self.client.connection_state() {
            State::Connected => return self.check_version().map_err(Failure::Refused),
            State::Disconnected => {}
            State::Pending => {
                let mut attempt = self.attempt.clone();
                let first = timeout(TIMEOUT, attempt.wait_for(Option::is_some)).await;
                if matches!(first, Ok(Ok(outcome)) if *outcome == Some(Ok(()))) {
                    return self.check_version().map_err(Failure::Refused);
                }
            }
        }

        Err(self.outage())
    }

    /// Says why no server is connected.
    pub(crate) fn outage(&self) -> Failure {
        Failure::Disconnected(self.attempt.borrow().clone().and_then(Result::err))
    }

    async fn connect(
        settings: &Settings,
        customize: fn(ConnectOptions) -> ConnectOptions,
    ) -> Result<Self, Error> {
        let (servers, options, signer) = settings.client().map_err(Error::Credentials)?;
        let options = customize(options).name("countersign").ping_interval(PING_INTERVAL);
        let (outcome, attempt) = watch::channel(None);

        // Only this callback, which precedes each round of attempts, sees each server's error.
        let failed = outcome.clone();
        let options = options.reconnect_to_server_callback(move |pool, _| {
            if let Some(diagnosis) = diagnose_pool(&pool) {
                failed.send_replace(Some(Err(diagnosis)));
            }
            // `None` leaves the choice of the next server to the client.
            std::future::ready(None)
        });

        let errors = ServerErrors::default();
        let reported = errors.clone();
        let listed = servers.clone();

        let options = options.event_callback(move |event| {
            match event {
                Event::Connected => {
                    tracing::info!("connected to NATS");
                    signer.iter().for_each(Signer::connected);
                    outcome.send_replace(Some(Ok(())));
                }
                Event::ClientError(ClientError::Other(cause))
                    if cause == ConnectErrorKind::Dns.to_string() =>
                {
                    outcome.send_replace(Some(Err(diagnose(&listed, &cause))));
                }
                Event::Disconnected => tracing::warn!("disconnected from NATS; reconnecting"),
                Event::SlowConsumer(_) => {
                    tracing::warn!(
                        "dropped a NATS message because its subscription's buffer is full"
                    );
                }
                Event::ServerError(error) => reported.record(&error),
                _ => {}
            }
            std::future::ready(())
        });

        let client = options.connect(servers.clone()).await;
        Ok(Self {
            client: client.map_err(|error| Error::Connect(diagnosed(&servers, &error)))?,
            api: match &settings.domain {
                Some(domain) => format!("$JS.{domain}.API"),
                None => "$JS.API".to_owned(),
            },
            minimum_version: None,
            domain: settings.domain.clone(),
            errors,
            has_other_streams: Arc::default(),
            attempt,
        })
    }
}

impl Settings {
    /// The servers, the client's options, and the signer that those use for a file with a seed.
    fn client(&self) -> io::Result<(Vec<ServerAddr>, ConnectOptions, Option<Signer>)> {
        let mut servers = Vec::new();
        // User and password, or a token alone.
        let mut logins = Vec::new();
        for url in &self.servers {
            let (server, login) = split_credentials(url)?;
            servers.push(server);
            logins.extend(login);
        }

        if servers.is_empty() {
            return Err(invalid("no server is set; add a URL such as nats://127.0.0.1:4222"));
        }

        match (&self.user, &self.password) {
            (Some(user), Some(password)) => {
                logins.push((user.clone(), Some(password.expose_secret().to_owned())));
            }
            (None, None) => {}
            _ => return Err(invalid("the user and the password must be set together")),
        }

        logins.dedup();
        let files = [&self.credentials_file, &self.nkey_file];
        if logins.len() + files.into_iter().flatten().count() > 1 {
            return Err(invalid(
                "several credentials are set; use only one of a credentials file, an NKey, a user and password, \
                 or credentials in the URL",
            ));
        }

        let credentials = self.credentials_file.clone().map(SeedFile::Credentials);
        let seed_file = credentials.or_else(|| self.nkey_file.clone().map(SeedFile::Nkey));
        let signer = seed_file.map(Signer::open).transpose()?;

        let mut options = signer.as_ref().map_or_else(ConnectOptions::new, Signer::options);
        options = match logins.pop() {
            Some((user, Some(password))) => options.user_and_password(user, password),
            Some((token, None)) => options.token(token),
            None => options,
        };

        if let Some(prefix) = &self.inbox_prefix {
            if !prefix.split('.').all(nats_core::subject::is_token) {
                return Err(invalid(
                    "the inbox prefix must be a subject without wildcards, such as _INBOX.planner",
                ));
            }
            options = options.custom_inbox_prefix(prefix);
        }
        Ok((servers, self.with_tls(options)?, signer))
    }

    /// The texts of the CA, certificate and key files, if the client's own parser would miss a
    /// block in one. A connection does not read such files again, so its owner replaces it when
    /// they change.
    #[doc(hidden)]
    pub fn preloaded_tls_files(&self) -> Option<[Option<String>; 3]> {
        let files = [&self.ca_file, &self.certificate_file, &self.key_file];
        let is_needed =
            files.into_iter().flatten().any(|file| library_input::pem::needs_own_reader(file));
        is_needed.then(|| files.map(|file| CERTIFICATES.read_to_string(file.as_ref()?).ok()))
    }

    /// Checks the TLS files, and adds them to the options.
    fn with_tls(&self, mut options: ConnectOptions) -> io::Result<ConnectOptions> {
        // The client reads these on every reconnect, where a wrong path would look like an outage.
        let files = [&self.ca_file, &self.certificate_file, &self.key_file];
        for file in files.into_iter().flatten() {
            CERTIFICATES.check(file).map_err(|error| unreadable(file, &error))?;
            if library_input::pem::blocks(&read(file, CERTIFICATES)?).is_empty() {
                return Err(invalid(format!("{} is not a PEM file", file.display())));
            }
        }

        if let Some(file) = &self.ca_file {
            options = options.add_root_certificates(file.clone());
        }

        options = match (&self.certificate_file, &self.key_file) {
            (Some(certificate), Some(key)) => {
                options.add_client_certificate(certificate.clone(), key.clone())
            }
            (None, None) => options,
            _ => {
                return Err(invalid("the client certificate and its key must be set together"));
            }
        };

        if let Some([ca, certificate, key]) = self.preloaded_tls_files() {
            // A CA file that has just become unreadable must not stand for the system's CAs.
            let ca = self.ca_file.as_ref().map(|_| ca.unwrap_or_default());
            let config =
                library_http::tls_config(ca.as_deref(), certificate.as_deref().zip(key.as_deref()));
            options =
                options.tls_client_config(config.map_err(|error| invalid(error.to_string()))?);
        }
        Ok(if self.tls_first { options.tls_first() } else { options })
    }
}

/// A user and password, or a token.
type Login = (String, Option<String>);

/// Separates a URL's credentials from its address. The client would ignore them, and log them.
fn split_credentials(url: &str) -> io::Result<(ServerAddr, Option<Login>)> {
    let (scheme, rest) = url.trim().split_once("://").unwrap_or(("nats", url.trim()));
    let (login, address) = match rest.rsplit_once('@') {
        Some((login, address)) => (Some(login), address),
        None => (None, rest),
    };

    let known = ["nats", "tls"].contains(&scheme.to_ascii_lowercase().as_str());
    let server = format!("{scheme}://{address}").parse().ok().filter(|_| known);
    let server = server.ok_or_else(|| {
        invalid("a server URL is invalid; expected nats://HOST:PORT or tls://HOST:PORT")
    })?;
    let decoded = |text: &str| percent_decode_str(text).decode_utf8_lossy().into_owned();
    let login = login.map(|login| match login.split_once(':') {
        Some((user, password)) => (decoded(user), Some(decoded(password))),
        None => (decoded(login), None),
    });
    Ok((server, login))
}

/// The URL without its credentials.
pub(crate) fn redacted(url: &str) -> &str {
    url.rsplit_once('@').map_or(url, |(_, address)| address)
}

impl fmt::Debug for Settings {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let servers: Vec<_> = self.servers.iter().map(|url| redacted(url)).collect();
        f.debug_struct("Settings").field("servers", &servers).finish_non_exhaustive()
    }
}

impl fmt::Debug for Connection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Connection").field("api", &self.api).finish_non_exhaustive()
    }
}
