//! The validity of the client certificates that are in use.

use super::names::{CERTIFICATE_EXPIRY, CERTIFICATE_GAUGES, CERTIFICATE_LIFETIME, NAME};
use super::{Metrics, lock};
use std::ops::Range;

impl Metrics {
    /// Replaces the certificates.
    /// Each has its profile key, and its validity period in Unix seconds.
    pub fn set_certificates<'a>(
        &self,
        certificates: impl IntoIterator<Item = (&'a str, Range<u64>)>,
    ) {
        let _registry = lock(&self.registry);
        self.clear(&CERTIFICATE_GAUGES);
        for (key, Range { start, end }) in certificates {
            self.set(CERTIFICATE_EXPIRY, [(NAME, key)], end);
            self.set(CERTIFICATE_LIFETIME, [(NAME, key)], end.saturating_sub(start));
        }
    }
}
