//! Detects changed settings and secrets by their digests, and tracks whether a reload accepted or
//! rejected them.
//!
//! Invariant: only digests of secrets are kept. A change counts once two polls in a row see it, so
//! that a half-written file is not used.

use crate::config::{Secret, Setting, Value};
use domain_core::hashing::Sha256Digest;
use domain_core::severity::code;
use secrecy::ExposeSecret as _;
use std::time::Duration;

pub(super) const POLL_INTERVAL: Duration = Duration::from_secs(5);

/// The digests of settings that are tested and replaced together.
pub(super) struct Changes {
    in_use: Sha256Digest,
    last_poll: Sha256Digest,
    /// The last value that was rejected.
    /// It is retried, because the server may only be unavailable, but logged once.
    rejected: Option<Sha256Digest>,
}

/// How the value that a poll found compares with the one in use.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Change {
    /// It is the one in use.
    None,
    /// It differs, and the previous poll found another value.
    New,
    /// It differs, and the previous poll found it too.
    Stable,
}

impl Changes {
    /// Call it before the first secret is used, so that no change is missed.
    pub(super) fn new(in_use: Sha256Digest) -> Self {
        Self { in_use, last_poll: in_use, rejected: None }
    }

    pub(super) fn poll(&mut self, digest: Sha256Digest) -> Change {
        let previous = std::mem::replace(&mut self.last_poll, digest);
        if digest == self.in_use {
            self.rejected = None;
            Change::None
        } else if digest == previous {
            Change::Stable
        } else {
            Change::New
        }
    }

    /// The value of the last poll is in use now.
    pub(super) fn accept(&mut self) {
        (self.in_use, self.rejected) = (self.last_poll, None);
    }

    /// Whether a value was rejected, and has been neither replaced by a working one nor reverted.
    pub(super) fn is_rejected(&self) -> bool {
        self.rejected.is_some()
    }

    /// The value of the last poll does not work. Logs that once, or again if `repeat` is set.
    pub(super) fn reject(&mut self, part: &str, error: &anyhow::Error, repeat: bool) {
        let previously_rejected = self.rejected.replace(self.last_poll);
        if previously_rejected != Some(self.last_poll) || repeat {
            tracing::warn!(
                code = code::SECRETS_REFUSED,
                part,
                "the changed secrets or settings do not work, so the previous ones stay in use: {error:#}"
            );
        }
    }
}

/// A digest of settings, of the secrets that they refer to, and of `more`.
pub(super) fn digest<'a>(settings: impl Iterator<Item = &'a Setting>, more: &[u8]) -> Sha256Digest {
    let line = |setting: &Setting| match setting.value.as_ref()? {
        Value::Secret(secret) => Some(format!("{}={secret}={}", setting.name, content(secret))),
        value => Some(format!("{}={value:?}", setting.name)),
    };
    let mut lines: Vec<_> = settings.filter_map(line).collect();
    lines.sort();
    Sha256Digest::of(&[lines.join("\n").as_bytes(), more].concat())
}

/// The digest of a secret, or nothing if it cannot be read.
pub(super) fn content(secret: &Secret) -> String {
    secret.read().map_or_else(
        |_| String::new(),
        |text| Sha256Digest::of(text.expose_secret().as_bytes()).to_hex(),
    )
}
