//! Runs `countersign bundle provision`: compares a bundle's streams and consumers with NATS, and
//! creates missing ones. A *bundle* is a directory of AsyncAPI contracts, which either own a stream
//! or consumer, or only describe one that is created elsewhere.

use crate::{Connection, Error, Provisioner, Settings, State, Wanted};
use clap::Args;
use secrecy::{ExposeSecret as _, SecretString};
use std::io;
use std::path::PathBuf;

/// The server, and whether to create missing resources on it.
#[derive(Debug, Args)]
#[command(group = clap::ArgGroup::new("mode").required(true))]
pub struct ProvisionArgs {
    /// Report differences without changing the server
    #[arg(long, group = "mode")]
    plan: bool,
    /// Create missing streams and consumers that the contracts own; never update or delete any
    #[arg(long, group = "mode")]
    apply: bool,
    /// NATS server, such as nats://127.0.0.1:4222 or tls://nats.example.com:4222; may contain
    /// user:password@ or token@
    #[arg(long, value_name = "URL")]
    server: SecretString,
    /// NATS credentials file with a user JWT and seed
    #[arg(long, value_name = "FILE")]
    credentials: Option<PathBuf>,
    /// File with a user's NKey seed
    #[arg(long, value_name = "FILE")]
    nkey: Option<PathBuf>,
    /// User name
    #[arg(long, requires = "password_file")]
    user: Option<String>,
    /// File with the user's password
    #[arg(long, value_name = "FILE", requires = "user")]
    password_file: Option<PathBuf>,
    /// PEM file with the CAs to trust instead of the system's; requires TLS
    #[arg(long, value_name = "FILE")]
    tls_ca: Option<PathBuf>,
    /// PEM file with a client certificate
    #[arg(long, value_name = "FILE", requires = "tls_key")]
    tls_cert: Option<PathBuf>,
    /// PEM file with the client certificate's private key
    #[arg(long, value_name = "FILE", requires = "tls_cert")]
    tls_key: Option<PathBuf>,
    /// Start TLS before the server's greeting, for servers with handshake_first
    #[arg(long)]
    tls_first: bool,
    /// JetStream domain, if it differs from the server's
    #[arg(long)]
    domain: Option<String>,
}

/// The result of provisioning.
#[derive(Debug, Default)]
pub struct Outcome {
    /// Whether a resource is missing or differs from its contract.
    pub differs: bool,
    /// The connection error, or one error per resource whose state is unknown.
    pub errors: Vec<Error>,
}

impl ProvisionArgs {
    /// Compares or creates each resource and prints its state.
    /// A failed request does not stop the others.
    /// It changes nothing on a server older than `minimum_version`.
    ///
    /// # Errors
    /// The first error of `print`.
    pub async fn run(
        self,
        minimum_version: &str,
        resources: impl IntoIterator<Item = Wanted>,
        print: impl Fn(String) -> io::Result<()>,
    ) -> io::Result<Outcome> {
        let mut outcome = Outcome::default();
        let connection = match self.connect().await {
            Ok(connection) => connection.with_minimum_version(minimum_version),
            Err(error) => {
                outcome.errors.push(error);
                return Ok(outcome);
            }
        };
        if let Err(difference) = connection.check_version() {
            outcome.differs = true;
            return print(difference).map(|()| outcome);
        }

        let provisioner = Provisioner::new(connection);
        for wanted in resources {
            let state = if self.apply {
                provisioner.apply(&wanted).await
            } else {
                provisioner.compare(&wanted).await
            };

            match state {
                Ok(state) => {
                    outcome.differs |= !matches!(state, State::Equal | State::Created);
                    let state = describe(&state, wanted.owned, self.apply);
                    print(format!("{wanted}: {state}"))?;
                }
                Err(error) => outcome.errors.push(error),
            }
        }
        Ok(outcome)
    }

    async fn connect(&self) -> Result<Connection, Error> {
        let password = self
            .password_file
            .as_deref()
            .map(|file| crate::files::read(file, library_input::SECRET))
            .transpose()
            .map_err(Error::Credentials)?;

        let settings = Settings {
            servers: vec![self.server.expose_secret().to_owned()],
            credentials_file: self.credentials.clone(),
            nkey_file: self.nkey.clone(),
            user: self.user.clone(),
            password: password.map(|text| text.trim_end_matches(['\r', '\n']).into()),
            ca_file: self.tls_ca.clone(),
            certificate_file: self.tls_cert.clone(),
            key_file: self.tls_key.clone(),
            tls_first: self.tls_first,
            domain: self.domain.clone(),
            inbox_prefix: None,
        };
        Connection::open(&settings).await
    }
}

/// A resource's state in words. `owned` says whether a contract owns it, and `applied` whether
/// `--apply` has tried to create it.
fn describe(state: &State, owned: bool, applied: bool) -> String {
    match state {
        State::Equal => "matches the contract".to_owned(),
        State::Created => "created".to_owned(),
        State::Missing if !owned => "missing; its external owner must create it".to_owned(),
        State::Missing if applied => "not created, because its stream is missing".to_owned(),
        State::Missing => "missing; --apply creates it".to_owned(),
        State::Different(differences) => {
            let differences: Vec<_> = differences.iter().map(ToString::to_string).collect();
            differences.join("; ")
        }
    }
}
