//! The keys of `[nats]` that describe the connection, which operations and JetStream destinations
//! share.

use crate::config::values::Values;
use crate::config::{Secret, keys};
use anyhow::Context as _;
use outbound_messaging_nats::Settings;
use std::path::{Path, PathBuf};

/// How to reach NATS. Its paths are resolved, and its password is not read yet.
#[derive(Debug, Clone)]
pub(crate) struct NatsConnection {
    without_password: Settings,
    password: Option<Secret>,
}

impl NatsConnection {
    /// The connection of the profile in `file`.
    pub(in crate::config) fn of(values: Values<'_>, file: &Path) -> Self {
        let text = |key| values.find(key).map(str::to_owned);
        let path = |key| values.find(key).map(|path| beside(file, path));
        let without_password = Settings {
            servers: values.list(keys::NATS_SERVERS).to_vec(),
            credentials_file: path(keys::NATS_CREDENTIALS_FILE),
            nkey_file: path(keys::NATS_NKEY_FILE),
            user: text(keys::NATS_USER),
            password: None,
            ca_file: path(keys::NATS_CA_FILE),
            certificate_file: path(keys::NATS_CERTIFICATE_FILE),
            key_file: path(keys::NATS_KEY_FILE),
            tls_first: values.find(keys::NATS_TLS_FIRST) == Some("true"),
            domain: text(keys::NATS_DOMAIN),
            inbox_prefix: text(keys::NATS_INBOX_PREFIX),
        };
        Self { without_password, password: values.find(keys::NATS_PASSWORD).cloned() }
    }

    /// The client's settings, with the current value of `nats.password`.
    pub(crate) fn read(&self) -> anyhow::Result<Settings> {
        let password = self.password.as_ref().map(Secret::read).transpose();
        let password = password.context(keys::NATS_PASSWORD.name)?;
        Ok(Settings { password, ..self.without_password.clone() })
    }

    /// The credentials file and the NKey file, as far as they are set.
    pub(crate) fn credential_files(&self) -> impl Iterator<Item = &PathBuf> {
        let settings = &self.without_password;
        settings.credentials_file.iter().chain(&settings.nkey_file)
    }
}

/// Resolves a path against the directory of the profile in `file`.
pub(in crate::config) fn beside(file: &Path, path: &Path) -> PathBuf {
    file.parent().unwrap_or(Path::new("")).join(path)
}
