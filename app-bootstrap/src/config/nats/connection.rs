//! The keys of `[nats]` that describe the connection, which operations and JetStream destinations
//! share.

use crate::config::values::Values;
use crate::config::{Secret, keys};
use anyhow::Context as _;
use outbound_messaging_nats::Settings;
use std::path::{Path, PathBuf};

/// The connection settings of the profile in `file`, with the current value of `nats.password`.
pub(in crate::config) fn settings(file: &Path, values: Values<'_>) -> anyhow::Result<Settings> {
    let text = |key| values.find(key).map(str::to_owned);
    let path = |key| values.find(key).map(|path| beside(file, path));
    let password = values.find(keys::NATS_PASSWORD).map(Secret::read);

    Ok(Settings {
        servers: values.list(keys::NATS_SERVERS).to_vec(),
        credentials_file: path(keys::NATS_CREDENTIALS_FILE),
        nkey_file: path(keys::NATS_NKEY_FILE),
        user: text(keys::NATS_USER),
        password: password.transpose().context(keys::NATS_PASSWORD.name)?,
        ca_file: path(keys::NATS_CA_FILE),
        certificate_file: path(keys::NATS_CERTIFICATE_FILE),
        key_file: path(keys::NATS_KEY_FILE),
        tls_first: values.find(keys::NATS_TLS_FIRST) == Some("true"),
        domain: text(keys::NATS_DOMAIN),
        inbox_prefix: text(keys::NATS_INBOX_PREFIX),
    })
}

/// Resolves a path against the directory of the profile in `file`.
pub(in crate::config) fn beside(file: &Path, path: &Path) -> PathBuf {
    file.parent().unwrap_or(Path::new("")).join(path)
}
