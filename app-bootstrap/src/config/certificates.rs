//! Finds the client certificates of a profile.

use super::nats::connection::beside;
use super::{Profile, Value, keys};
use secrecy::ExposeSecret as _;

/// The current PEM texts of a certificate chain and of its key, if both can be read.
pub(crate) type Pair = Option<(String, String)>;

impl Profile {
    /// Each profile key that names a client certificate, with its pair.
    pub(crate) fn client_certificates(&self) -> impl Iterator<Item = (&str, Pair)> {
        let given = self.settings.iter().filter(|setting| setting.value.is_some());
        given.filter_map(|setting| {
            let name = setting.name.as_str();

            // Find the setting with the certificate's private key. Other settings are skipped.
            let key = match &setting.value {
                Some(Value::Secret(_)) => format!("{}.key", name.strip_suffix(".certificate")?),
                _ if name == keys::NATS_CERTIFICATE_FILE.name => {
                    keys::NATS_KEY_FILE.name.to_owned()
                }
                _ => return None,
            };
            Some((name, self.read_pem(name).zip(self.read_pem(&key))))
        })
    }

    fn read_pem(&self, name: &str) -> Option<String> {
        match self.settings.iter().find(|setting| setting.name == name)?.value.as_ref()? {
            Value::Secret(secret) => Some(secret.read().ok()?.expose_secret().to_owned()),
            Value::Path(path) => {
                library_input::CERTIFICATES.read_to_string(beside(&self.file, path)).ok()
            }
            _ => None,
        }
    }
}
