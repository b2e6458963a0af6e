//! Loads and caches the token issuer's public keys, from the JWKS file or URL in the profile.
//!
//! Invariant: keys come only from the configured source, never from a location in a token. If the
//! source is unavailable, cached keys remain valid and requests are delayed by a few seconds at
//! most.

use super::signature::algorithms;
use crate::remote;
use application_core::health::{About, Finding, HealthMonitor};
use application_core::inbox::consume::chain;
use domain_core::severity::code;
use jsonwebtoken::DecodingKey;
use jsonwebtoken::jwk::{Jwk, JwkSet, PublicKeyUse};
use library_input::KEY_SET;
use std::path::PathBuf;
use std::sync::{Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;
use tokio::time::{Instant, timeout};

/// How long keys from a URL are cached.
const CACHE_TTL: Duration = Duration::from_secs(300);
/// How long keys from a file are cached, and the minimum interval between reloads for an unknown
/// key id.
const RELOAD_INTERVAL: Duration = Duration::from_secs(10);
/// The timeout for loading the keys.
const LOAD_TIMEOUT: Duration = Duration::from_secs(5);

/// The location of the JWKS.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum KeySource {
    /// A file.
    File(PathBuf),
    /// An `https` URL.
    Url(String),
}

/// The key cache.
#[derive(Debug)]
pub(super) struct Keys {
    source: KeySource,
    cache: Mutex<Cache>,
    /// Held during a reload. A request with a fresh cached key does not wait for it.
    reloading: tokio::sync::Mutex<()>,
    /// Receives the result of each reload.
    pub(super) health: Weak<HealthMonitor>,
}

#[derive(Debug)]
struct Cache {
    set: JwkSet,
    /// The time of the last load, successful or not.
    loaded_at: Option<Instant>,
}

/// The result of looking a key id up in the cache.
struct Lookup {
    key: Option<Jwk>,
    is_reload_due: bool,
}

impl Cache {
    fn find(&self, id: &str, source: &KeySource) -> Lookup {
        let key = self.set.find(id).cloned();
        let ttl = match (&key, source) {
            (Some(_), KeySource::Url(_)) => CACHE_TTL,
            _ => RELOAD_INTERVAL,
        };
        Lookup { key, is_reload_due: self.loaded_at.is_none_or(|at| at.elapsed() > ttl) }
    }
}

impl Keys {
    pub(super) fn new(source: KeySource) -> Self {
        let set = JwkSet { keys: Vec::new() };
        Self {
            source,
            cache: Mutex::new(Cache { set, loaded_at: None }),
            reloading: tokio::sync::Mutex::default(),
            health: Weak::new(),
        }
    }

    /// Returns the key with this id, after reloading the keys if that is due.
    pub(super) async fn find(&self, id: &str) -> Option<Jwk> {
        if let Lookup { key: Some(key), is_reload_due: false } = self.cache().find(id, &self.source)
        {
            return Some(key);
        }

        let _reloading = self.reloading.lock().await;
        // Another request may have reloaded the keys while this one waited for the lock.
        let Lookup { key, is_reload_due } = self.cache().find(id, &self.source);
        if !is_reload_due {
            return key;
        }

        let set = self.load().await;
        // A failure becomes a health finding that stops nothing, and a success clears it.
        if let Some(health) = self.health.upgrade() {
            let finding = set.as_ref().err().map(|error| Finding {
                code: code::TOKEN_KEYS_AWAY,
                about: About::Whole("operator API"),
                stops: &[],
                text: format!(
                    "cannot load operators.keys: {error}. A later request with a token tries again"
                ),
            });
            health.set_findings("token keys", Vec::from_iter(finding));
        }

        let mut cache = self.cache();
        cache.loaded_at = Some(Instant::now());
        match set {
            Ok(set) => cache.set = set,
            Err(error) => tracing::warn!(
                code = code::TOKEN_KEYS_AWAY,
                error,
                "cannot load the JWKS for operator tokens; only previously loaded keys are accepted until it is reachable"
            ),
        }
        cache.set.find(id).cloned()
    }

    /// Loads the keys, and requires one that can verify a token.
    pub(super) async fn check(&self) -> Result<(), String> {
        let set = self.load().await.map_err(|error| {
            format!(
                "cannot load the keys: {error}; \
                     set it to a JWKS file or the issuer's https `jwks_uri`"
            )
        })?;
        let usable = |key: &Jwk| {
            key.common.key_id.is_some()
                && !algorithms(key).is_empty()
                && DecodingKey::from_jwk(key).is_ok()
        };

        if set.keys.iter().any(usable) {
            Ok(())
        } else {
            Err("no signing key has a `kid` and is for RS256, PS256, \
                 ES256 or EdDSA, so every token would be rejected"
                .to_owned())
        }
    }

    async fn load(&self) -> Result<JwkSet, String> {
        // The extra second lets a request time out first, with its own diagnosis. This timeout is
        // for a file that blocks.
        let set = timeout(LOAD_TIMEOUT + Duration::from_secs(1), load(self.source.clone())).await;
        set.unwrap_or_else(|_| Err(format!("no response within {LOAD_TIMEOUT:?}")))
    }

    fn cache(&self) -> MutexGuard<'_, Cache> {
        self.cache.lock().unwrap_or_else(PoisonError::into_inner)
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
        KeySource::Url(url) => remote::get(&url, KEY_SET.bytes(), LOAD_TIMEOUT)
            .await
            .map_err(|error| chain(&*error))?,
    };
    let mut set: JwkSet = serde_json::from_str(&text)
        .map_err(|error| format!("not a valid JWKS document: {error}"))?;

    // A JWKS may also list encryption keys, which are less well protected and must not verify
    // tokens.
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
        /// Backdates the last load.
        fn age(&self, age: Duration) {
            self.cache().loaded_at = Instant::now().checked_sub(age);
        }
    }

    #[tokio::test]
    async fn a_cached_key_does_not_wait_for_a_hanging_issuer() {
        let issuer = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}/keys", issuer.local_addr().unwrap());
        let keys = Keys::new(KeySource::Url(url));
        keys.cache().set = serde_json::from_str(SET).unwrap();
        keys.age(RELOAD_INTERVAL * 2);

        // An unknown key id starts a reload, which hangs. The cached key is found meanwhile.
        tokio::select! {
            biased;
            _ = keys.find("another") => panic!("the issuer answered"),
            found = async {
                let _connection = issuer.accept().await.unwrap();
                timeout(Duration::from_secs(1), keys.find("k1")).await
            } => assert!(found.is_ok_and(|key| key.is_some())),
        }
    }

    #[tokio::test]
    async fn reloads_at_most_once_per_interval() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("keys.json");
        let keys = Keys::new(KeySource::File(path.clone()));
        assert!(keys.find("k1").await.is_none());

        // A new key is found only once the reload interval has passed.
        std::fs::write(&path, SET).unwrap();
        assert!(keys.find("k1").await.is_none());
        keys.age(RELOAD_INTERVAL * 2);
        assert!(keys.find("k1").await.is_some());

        // A key that is removed from the file is no longer accepted.
        std::fs::write(&path, r#"{"keys":[]}"#).unwrap();
        keys.age(RELOAD_INTERVAL * 2);
        assert!(keys.find("k1").await.is_none());
    }
}
