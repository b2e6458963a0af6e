//! The public keys of whoever issues tokens: a JWKS file, or one URL that the profile names.
//!
//! Invariant: only this source is ever asked, whatever a token says. A source that is away costs no key that
//! was there, and nobody more than a few seconds.

use super::signature::algorithms;
use crate::remote;
use application_core::inbox::consume::chain;
use jsonwebtoken::DecodingKey;
use jsonwebtoken::jwk::{Jwk, JwkSet, PublicKeyUse};
use library_input::KEY_SET;
use std::path::PathBuf;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::time::{Instant, timeout};

/// Keys of an issuer far away are read again after this time.
const KEEP: Duration = Duration::from_secs(300);
/// A file is read again after this time, and a key that is not there looked for, whoever asks.
const LOOK_AGAIN: Duration = Duration::from_secs(10);
/// What the source may take to answer.
const READ_TIME: Duration = Duration::from_secs(5);

/// Where the keys are.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum KeySource {
    /// A file.
    File(PathBuf),
    /// An `https` URL.
    Url(String),
}

/// Keys, as they were last read.
#[derive(Debug)]
pub(super) struct Keys {
    source: KeySource,
    known: Mutex<Known>,
    /// Held by whoever reads the source. Whose key is known does not wait for that.
    reading: tokio::sync::Mutex<()>,
}

#[derive(Debug)]
struct Known {
    set: JwkSet,
    /// When the source was last read, or could not be.
    read: Option<Instant>,
}

impl Known {
    /// The key of this id, and whether it is time to read the source again.
    fn find(&self, id: &str, source: &KeySource) -> (Option<Jwk>, bool) {
        let key = self.set.find(id).cloned();
        let keep = match (&key, source) {
            (Some(_), KeySource::Url(_)) => KEEP,
            _ => LOOK_AGAIN,
        };
        (key, self.read.is_none_or(|at| at.elapsed() > keep))
    }
}

impl Keys {
    pub(super) fn new(source: KeySource) -> Self {
        let set = JwkSet { keys: Vec::new() };
        Self {
            source,
            known: Mutex::new(Known { set, read: None }),
            reading: tokio::sync::Mutex::default(),
        }
    }

    /// The key of this id.
    pub(super) async fn find(&self, id: &str) -> Option<Jwk> {
        if let (Some(key), false) = self.known().find(id, &self.source) {
            return Some(key);
        }
        let _reading = self.reading.lock().await;
        // Somebody else may have read it meanwhile.
        let (key, due) = self.known().find(id, &self.source);
        if !due {
            return key;
        }
        let set = self.load().await;
        let mut known = self.known();
        known.read = Some(Instant::now());
        match set {
            Ok(set) => known.set = set,
            Err(error) => tracing::warn!(
                code = "TOKEN_KEYS_AWAY",
                error,
                "cannot load the JWKS for operator tokens; only previously loaded keys are accepted until it is reachable"
            ),
        }
        known.set.find(id).cloned()
    }

    /// Loads the keys, and requires one that can verify a token.
    pub(super) async fn check(&self) -> Result<(), String> {
        let set = self.load().await.map_err(|error| {
            format!("cannot load the keys: {error}; set it to a JWKS file or the issuer's https `jwks_uri`")
        })?;
        let usable = |key: &Jwk| {
            key.common.key_id.is_some()
                && !algorithms(key).is_empty()
                && DecodingKey::from_jwk(key).is_ok()
        };
        match set.keys.iter().any(usable) {
            true => Ok(()),
            false => Err("no signing key has a `kid` and is for RS256, PS256, ES256 or EdDSA, so every token would be rejected".to_owned()),
        }
    }

    async fn load(&self) -> Result<JwkSet, String> {
        let set = timeout(READ_TIME, load(self.source.clone())).await;
        set.unwrap_or_else(|_| Err(format!("no response within {READ_TIME:?}")))
    }

    fn known(&self) -> MutexGuard<'_, Known> {
        self.known.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

async fn load(source: KeySource) -> Result<JwkSet, String> {
    let text = match source {
        KeySource::File(path) => {
            let shown = path.display().to_string();
            let text = tokio::task::spawn_blocking(|| KEY_SET.read_to_string(path)).await;
            text.unwrap_or_else(|error| Err(error.into()))
                .map_err(|error| format!("{shown}: {error}"))?
        }
        KeySource::Url(url) => remote::get(&url, KEY_SET.bytes())
            .await
            .map_err(|error| chain(&*error))?,
    };
    let mut set: JwkSet = serde_json::from_str(&text)
        .map_err(|error| format!("not a valid JWKS document: {error}"))?;
    // Issuers publish what is encrypted with beside what signs, and guard it less.
    set.keys.retain(|key| {
        let used = key.common.public_key_use.as_ref();
        used.is_none_or(|used| *used == PublicKeyUse::Signature)
    });
    Ok(set)
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::net::TcpListener;

    const SET: &str = r#"{"keys":[{"kty":"OKP","crv":"Ed25519","kid":"k1","x":"AA"}]}"#;

    impl Keys {
        /// As if the source had been read so long ago.
        fn age(&self, age: Duration) {
            self.known().read = Instant::now().checked_sub(age);
        }
    }

    #[tokio::test]
    async fn whose_key_is_known_does_not_wait_for_an_issuer_that_hangs() {
        let issuer = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}/keys", issuer.local_addr().unwrap());
        let keys = Keys::new(KeySource::Url(url));
        keys.known().set = serde_json::from_str(SET).unwrap();
        keys.age(LOOK_AGAIN * 2);
        tokio::select! {
            biased;
            _ = keys.find("another") => panic!("the issuer answered"),
            known = async {
                let _asked = issuer.accept().await.unwrap();
                timeout(Duration::from_secs(1), keys.find("k1")).await
            } => assert!(known.is_ok_and(|key| key.is_some())),
        }
    }

    #[tokio::test]
    async fn keys_that_were_never_there_are_not_looked_for_at_each_request() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("keys.json");
        let keys = Keys::new(KeySource::File(path.clone()));
        assert!(keys.find("k1").await.is_none());
        std::fs::write(&path, SET).unwrap();
        assert!(keys.find("k1").await.is_none());
        keys.age(LOOK_AGAIN * 2);
        assert!(keys.find("k1").await.is_some());
        // One that is taken out lets nobody in any more.
        std::fs::write(&path, r#"{"keys":[]}"#).unwrap();
        keys.age(LOOK_AGAIN * 2);
        assert!(keys.find("k1").await.is_none());
    }
}
