//! Finds the client certificates of a profile.

use super::nats::connection::beside;
use super::{Profile, Value, keys};
use secrecy::ExposeSecret as _;

impl Profile {
    /// Each key that names a client certificate, with the current PEM text if it can be read.
    pub(crate) fn client_certificates(&self) -> impl Iterator<Item = (&str, Option<String>)> {
        self.settings.iter().filter_map(|setting| {
            let pem = match setting.value.as_ref()? {
                Value::Secret(secret) if setting.name.ends_with(".certificate") => {
                    secret.read().ok().map(|pem| pem.expose_secret().to_owned())
                }
                Value::Path(path) if setting.name == keys::NATS_CERTIFICATE_FILE.name => {
                    library_input::CERTIFICATES.read_to_string(beside(&self.file, path)).ok()
                }
                _ => return None,
            };
            Some((setting.name.as_str(), pem))
        })
    }
}
